package io.github.jetonstore.keycloak;

import java.util.Map;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.protocol.oidc.utils.OAuth2Code;

/**
 * Keeps the authorization codes of an ended client session invalid when single sign-on starts a new
 * client session. Keycloak would accept them again, because it binds them only to the user session
 * and the OAuth client.
 */
final class Redemption {
  private Redemption() {}

  /**
   * Checks an authorization code that is being redeemed, and returns its stored fields ({@code
   * notes}). If the code was issued for an earlier client session that has ended, its expiry is set
   * to 0, so that Keycloak rejects it.
   */
  static Map<String, String> prepare(KeycloakSession session, Map<String, String> notes) {
    RealmModel realm = session.getContext().getRealm();
    JetonStore store = JetonProviderFactory.store(session);
    OAuth2Code code = OAuth2Code.deserializeCode(notes);
    String sid = code.getUserSessionId();
    Document<UserSessionData> online = store.cached(Logins.ONLINE, realm, sid);
    UserSessionData login = online == null ? null : online.value();
    UserSessionData.Client clientData =
        login == null ? null : login.clients.get(code.getClientUUID());
    int issuedAt = code.getExpiration() - realm.getAccessCodeLifespan();
    if (clientData != null
        && issuedAt < Math.min(clientData.started(login), login.safeRestartTime())) {
      // Report the code as expired rather than missing. Keycloak would treat a missing code as a
      // replay, and end the new client session.
      notes.put(OAuth2Code.EXPIRATION_NOTE, "0");
    }
    return notes;
  }
}

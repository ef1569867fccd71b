package io.github.jetonstore.keycloak;

import java.util.Map;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.protocol.oidc.utils.OAuth2Code;

/**
 * Keycloak binds codes and tokens only to a session and an OAuth client. This keeps those of an
 * ended part from working again when single sign-on gives the client a new part.
 */
final class Redemption {
  private Redemption() {}

  /** Returns the notes of a code that is being redeemed: as an expired one's, if its part ended. */
  static Map<String, String> prepare(KeycloakSession session, Map<String, String> notes) {
    RealmModel realm = session.getContext().getRealm();
    JetonStore store = JetonProviderFactory.store(session);
    OAuth2Code code = OAuth2Code.deserializeCode(notes);
    String sid = code.getUserSessionId();
    if (store.follow(Logins.OFFLINE, realm, sid) != null
        && session.sessions().getOfflineUserSession(realm, sid) instanceof UserSession offline) {
      offline.login().outwaitEndedTokens();
    }
    Document<UserSessionData> online = store.known(Logins.ONLINE, realm, sid);
    UserSessionData login = online == null ? null : online.value();
    UserSessionData.Client part = login == null ? null : login.clients.get(code.getClientUUID());
    int issuedAt = code.getExpiration() - realm.getAccessCodeLifespan();
    if (part != null && issuedAt < Math.min(part.started(login), login.endedTokensReturnUntil())) {
      // A missing code would count as presented again, and end the new part.
      notes.put(OAuth2Code.EXPIRATION_NOTE, "0");
    }
    return notes;
  }
}

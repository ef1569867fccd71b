package io.github.jetonstore.keycloak;

import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.OAuth2DeviceCodeModel;
import org.keycloak.models.RealmModel;
import org.keycloak.protocol.oidc.grants.device.DeviceGrantType;
import org.keycloak.protocol.oidc.utils.OAuth2Code;

/**
 * Keeps the authorization codes and device codes of an ended client session invalid when single
 * sign-on starts a new client session. Keycloak would accept them again, because it binds them only
 * to the user session and the OAuth client.
 */
final class Redemption {
  /** The note of a device code with the time at which the user approved it, in Unix seconds. */
  private static final String APPROVED_AT_NOTE = "jeton_approved_at";

  private static final Set<String> DEVICE_APPROVAL_HANDLERS =
      Set.of(DeviceGrantType.class.getName() + ".approveOAuth2DeviceAuthorization");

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
    if (clientData != null && predatesClientSession(issuedAt, login, clientData)) {
      // Report the code as expired rather than missing. Keycloak would treat a missing code as a
      // replay, and end the new client session.
      notes.put(OAuth2Code.EXPIRATION_NOTE, "0");
    }
    return notes;
  }

  /** Returns the notes to store, with the current time if the user is approving a device code. */
  static Map<String, String> withApprovalTime(Map<String, String> notes) {
    if (!Route.isCalledFrom(DEVICE_APPROVAL_HANDLERS)) {
      return notes;
    }
    Map<String, String> approved = new HashMap<>(notes);
    approved.put(APPROVED_AT_NOTE, String.valueOf(Entity.now()));
    return approved;
  }

  /**
   * Returns whether a single-use object is an approved device code whose client session has ended
   * or is suspended. Keycloak itself refuses a device code without a user session.
   */
  static boolean isRevokedDeviceCode(
      KeycloakSession session, String key, Map<String, String> notes) {
    if (!notes.containsKey(APPROVED_AT_NOTE)) {
      return false;
    }
    RealmModel realm = session.getContext().getRealm();
    OAuth2DeviceCodeModel code = OAuth2DeviceCodeModel.fromCache(realm, key, notes);
    ClientModel client = code == null ? null : realm.getClientByClientId(code.getClientId());
    if (client == null
        || !(session.sessions().getUserSession(realm, code.getUserSessionId())
            instanceof UserSession owner)) {
      return false;
    }

    UserSessionData login = owner.login().document().lastValue();
    UserSessionData.Client clientData = login.clients.get(client.getId());
    boolean isSuspended = clientData != null && owner.login().client(client.getId()) == null;
    return isSuspended
        || predatesClientSession(Integer.parseInt(notes.get(APPROVED_AT_NOTE)), login, clientData);
  }

  /**
   * Returns whether a code from this time belongs to a client session that has ended. {@code
   * current} is the OAuth client's present session, or null.
   */
  private static boolean predatesClientSession(
      int issuedAt, UserSessionData login, UserSessionData.Client current) {
    return issuedAt < login.safeRestartTime()
        && (current == null || issuedAt < current.started(login));
  }
}

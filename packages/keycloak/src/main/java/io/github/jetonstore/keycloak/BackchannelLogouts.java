package io.github.jetonstore.keycloak;

import io.github.jetonstore.Family;
import jakarta.ws.rs.core.Response;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import org.jboss.logging.Logger;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.models.UserSessionModel;
import org.keycloak.protocol.oidc.OIDCAdvancedConfigWrapper;
import org.keycloak.protocol.oidc.OIDCLoginProtocol;
import org.keycloak.services.managers.ResourceAdminManager;
import org.keycloak.services.util.ResolveRelative;
import org.keycloak.utils.StringUtil;

/**
 * Sends back-channel logouts for logins that were revoked in Jeton rather than in Keycloak. Every
 * server sees the revocation, but only the first server to store a claim record for the family
 * sends the logout. As in Keycloak, a failed logout is not retried.
 */
final class BackchannelLogouts {
  private static final Logger LOG = Logger.getLogger(BackchannelLogouts.class);
  private static final String CLAIM_KIND = "keycloak:notified";

  /**
   * The lifetime of the record with which one Keycloak server reserves the sending of a family's
   * back-channel logout. It equals the time for which Jeton still lists an ended family.
   */
  private static final long CLAIM_TTL_S = 24 * 60 * 60;

  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final Executor background;
  private final Semaphore senders = new Semaphore(8);

  BackchannelLogouts(KeycloakSessionFactory keycloak, SealedRecords records, Executor background) {
    this.keycloak = keycloak;
    this.records = records;
    this.background = background;
  }

  /**
   * Returns the issuer URL, to be stored as the family's payload. A logout token must name the
   * issuer, but the login's record may already be deleted when the token is built.
   */
  static byte[] payload(UserSessionData.Client clientSession) {
    return clientSession
        .notes
        .getOrDefault(OIDCLoginProtocol.ISSUER, "")
        .getBytes(StandardCharsets.UTF_8);
  }

  /**
   * Sends a family's logout in the background, and then runs {@code cleanup} in the same thread.
   */
  void sendAsync(Family family, Runnable cleanup) {
    senders.acquireUninterruptibly();
    background.execute(
        () -> {
          try {
            String realmId = family.attributes().get(LoginMirrors.REALM);
            Jobs.inRealm(keycloak, realmId, (job, realm) -> send(job, realm, family));
            cleanup.run();
          } catch (RuntimeException e) {
            LOG.warnf(
                "The back-channel logout or cleanup of the family %s has failed: %s",
                family.id(), e);
          } finally {
            senders.release();
          }
        });
  }

  /** Sends the logout token. Returns null if there is nothing to send. */
  private Response send(KeycloakSession job, RealmModel realm, Family family) {
    ClientModel client = ClientNames.find(realm, family.client());
    String url =
        client == null || !client.isEnabled()
            ? null
            : OIDCAdvancedConfigWrapper.fromClientModel(client).getBackchannelLogoutUrl();
    UserModel user =
        StringUtil.isBlank(url) ? null : job.users().getUserById(realm, family.subject());
    if (user == null
        || !SingleUseObjects.create(records, records.key(CLAIM_KIND, family.id()), CLAIM_TTL_S)) {
      return null;
    }

    byte[] payload = records.tenant().families().get(family.id()).orElseThrow().payload();
    String issuer = new String(payload, StandardCharsets.UTF_8);
    String sid = family.attributes().get(LoginMirrors.SID);
    // Keycloak builds a logout token from a session, so recreate the ended session in memory.
    UserSessionModel login =
        job.sessions()
            .createUserSession(
                sid,
                realm,
                user,
                null,
                null,
                null,
                false,
                null,
                null,
                UserSessionModel.SessionPersistenceState.TRANSIENT);
    AuthenticatedClientSessionModel clientSession =
        job.sessions().createClientSession(realm, client, login);
    clientSession.setNote(OIDCLoginProtocol.ISSUER, issuer);
    String base = issuer.replaceFirst("realms/[^/]*$", "");

    // Resolve the URL here, and send the logout from a subclass. Keycloak's public method needs a
    // current HTTP request to resolve the URL, and a background job has none.
    String address = ResolveRelative.resolveRelativeUri(base, base, client.getRootUrl(), url);
    return new ResourceAdminManager(job) {
      Response send() {
        return sendBackChannelLogoutRequestToClientUri(client, clientSession, address);
      }
    }.send();
  }
}

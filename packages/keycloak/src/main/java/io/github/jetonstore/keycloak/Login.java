package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.Tenant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.keycloak.common.util.Time;
import org.keycloak.models.ClientModel;
import org.keycloak.models.ModelException;
import org.keycloak.models.RealmModel;

/** A user session within one request, without its expired or revoked client sessions. */
final class Login {
  private static final int CLAIMS_MAX = 256;

  /**
   * If a family was renewed within this many seconds, the operation CheckAccess suffices to detect
   * whether it was revoked. A family that has been idle for longer is read directly, because
   * CheckAccess only knows of a revocation for 24 hours.
   */
  private static final long REVOCATION_RETENTION_S = 12 * 60 * 60;

  private final JetonStore store;
  private final RealmModel realm;
  private final Document<UserSessionData> document;
  private final LoginMirrors mirrors;

  /** The OAuth clients by Keycloak's ids, except suspended and removed clients. */
  private final Map<String, ClientModel> clients = new HashMap<>();

  /**
   * The login's OAuth clients that are suspended. They are visible only to requests that can't
   * grant access, such as a logout.
   */
  private final Map<String, ClientModel> suspendedClients = new HashMap<>();

  private boolean hasAwaitedOfflineRestart;

  Login(JetonStore store, RealmModel realm, Document<UserSessionData> document) {
    this.store = store;
    this.realm = realm;
    this.document = document;
    this.mirrors = new LoginMirrors(store, realm, clients);
    document.setCompanion(mirrors);
  }

  Document<UserSessionData> document() {
    return document;
  }

  LoginMirrors mirrors() {
    return mirrors;
  }

  /**
   * Returns the origin position for client sessions that this request creates: only later
   * revocations end them. Returns 0 if the login is transient, which means that it is never stored.
   */
  long requestOrigin() {
    return document.key() == null ? 0 : store.origin();
  }

  /** Returns the OAuth client if it has a session in this login, or null. */
  ClientModel client(String id) {
    ClientModel client = clients.get(id);
    if (client == null && store.includesSuspended()) {
      client = suspendedClients.get(id);
    }
    return document.lastValue().clients.containsKey(id) ? client : null;
  }

  /** Adds a client session. If another request has added it first, uses that session instead. */
  void attach(ClientModel client, UserSessionData.Client clientData) {
    clients.put(client.getId(), client);
    byte[] copy = Json.write(clientData);
    document.change(
        data ->
            data.clients.putIfAbsent(
                client.getId(), Json.read(copy, UserSessionData.Client.class)));
  }

  void reportTheft(String client, String address) {
    mirrors.reportTheft(client, address);
  }

  void detach(String client, String reason) {
    mirrors.setEndReason(client, reason);
    document.change(data -> data.detach(client, Entity.now()));
  }

  /**
   * Waits up to three seconds if one of this login's client sessions has just ended. Keycloak
   * accepts tokens that are slightly older than their session, so starting a new client session too
   * soon would make the old tokens valid again. Call this before tokens are issued.
   */
  void awaitSafeRestart() {
    sleepUntil(Math.min(document.lastValue().safeRestartTime(), safeRestartTimeAfterNow()));
  }

  /**
   * Waits up to three seconds if the OAuth client's new offline session would replace an ended one
   * with the same sid. Without the wait, Keycloak would accept the ended session's tokens for the
   * new session. The time at which the old session ended may be unknown, so it is assumed to have
   * just ended. Returns whether this call has waited.
   *
   * @param offlineLogin reads the offline login with the same sid, and returns null if it has ended
   */
  boolean awaitSafeOfflineRestart(String client, Supplier<Login> offlineLogin) {
    Set<String> earlier = document.lastValue().offlineClients;
    if (hasAwaitedOfflineRestart || earlier != null && earlier.isEmpty()) {
      return false;
    }

    Login offline = offlineLogin.get();
    boolean mayHaveHadSession = earlier == null || earlier.contains(client);
    if (offline != null && (offline.client(client) != null || !mayHaveHadSession)) {
      return false;
    }

    sleepUntil(safeRestartTimeAfterNow());
    hasAwaitedOfflineRestart = true;
    return true;
  }

  /** Records in this online login that the OAuth client has an offline session with its sid. */
  void addOfflineClient(String client) {
    document.change(
        data -> {
          if (data.offlineClients != null) {
            data.offlineClients.add(client);
          }
        });
  }

  /**
   * Returns the earliest time at which a new session can start without making any token valid that
   * a Keycloak server has issued so far, in Unix seconds.
   */
  private static long safeRestartTimeAfterNow() {
    return (long) Entity.now() + UserSessionData.CLOCK_SKEW_MAX_S + UserSessionData.RESTART_DELAY_S;
  }

  private static void sleepUntil(long unixS) {
    try {
      Thread.sleep(Math.max(0, unixS * 1_000 - Time.currentTimeMillis()));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new ModelException("the server is stopping", e);
    }
  }

  /** Removes expired and revoked sessions. Returns whether the login is still usable. */
  boolean verify() {
    document.removeIf(data -> data.isTimedOut(realm));
    UserSessionData data = document.value();
    if (data == null) {
      return false;
    }

    // Release 0.2.0 stored no origin position in the login, so use the record's origin position.
    if (data.origin == 0) {
      long origin = document.origin();
      document.change(current -> current.adopt(origin));
    }

    // Check the login and all its client sessions together. The first result is for the login.
    List<ClientModel> attachedClients =
        data.clients.keySet().stream().map(realm::getClientById).filter(Objects::nonNull).toList();
    List<AccessClaims> claims = new ArrayList<>();
    claims.add(AccessClaims.of(data.user, "").withSession(data.id).withPosition(data.origin));
    attachedClients.forEach(client -> claims.add(claims(data, client)));
    Iterator<Access> answers = check(store.monotonicReader(), claims).iterator();
    if (answers.next() instanceof Access.Denied denial) {
      boolean isSuspended = denial.cause() == RevocationCause.SUSPENSION;
      if (!isSuspended || !store.includesSuspended()) {
        document.removeIf(current -> !isSuspended);
        return false;
      }

      mirrors.markSuspended();
    }
    if (data.formerSessions().stream().anyMatch(former -> wasRevokedWhileActive(former, data))) {
      // A concurrent request also ends a former session, when it moves the last family out of it.
      if (document.reload()) {
        return verify();
      }
      document.removeIf(current -> true);
      return false;
    }

    clients.clear();
    for (ClientModel client : attachedClients) {
      // A client session's family also ends when a concurrent request replaces it with a new
      // family. So reload the login, and start the verification over if the login has changed.
      if (removeIfEnded(data, client, answers.next()) && document.reload()) {
        return verify();
      }
    }

    document.removeIf(UserSessionData::isEmptyOfflineSession);
    return document.value() != null;
  }

  /**
   * Returns whether a replaced session was revoked before it expired. Later revocations don't
   * count, because their exceptions can't include an expired session.
   */
  private boolean wasRevokedWhileActive(Mirror session, UserSessionData data) {
    AccessClaims claims =
        AccessClaims.of(data.user, "").withSession(session.id).withPosition(data.origin);
    return store.monotonicReader().access().check(claims).orElseThrow()
            instanceof Access.Denied denial
        && denial.cause() != RevocationCause.SUSPENSION
        && denial.at().getEpochSecond() < session.end();
  }

  private static AccessClaims claims(UserSessionData data, ClientModel client) {
    UserSessionData.Client clientData = data.clients.get(client.getId());
    return AccessClaims.of(data.user, ClientNames.of(client))
        .withSession(data.id)
        .withFamily(clientData.mirror == null ? "" : clientData.mirror.id)
        .withPosition(clientData.origin(data));
  }

  static List<Access> check(Tenant tenant, List<AccessClaims> claims) {
    List<Access> answers = new ArrayList<>();
    while (answers.size() < claims.size()) {
      Stream<AccessClaims> batch = claims.stream().skip(answers.size()).limit(CLAIMS_MAX);
      answers.addAll(tenant.access().check(batch.toArray(AccessClaims[]::new)).orElseThrow());
    }
    return answers;
  }

  private boolean removeIfEnded(UserSessionData data, ClientModel client, Access access) {
    String id = client.getId();
    UserSessionData.Client clientData = data.clients.get(id);
    long expiresAt = Math.min(Timeouts.of(data, realm, client).end(), clientData.storedEnd);
    boolean isTimedOut = expiresAt <= Entity.now();
    if (access instanceof Access.Denied denial && denial.cause() == RevocationCause.SUSPENSION) {
      // CheckAccess reports a suspension even if the family has ended. A logout must not see such
      // a client session, because Keycloak ends a user session with its last client session.
      boolean hasEnded = store.includesSuspended() && (isTimedOut || isRevoked(clientData.mirror));
      if (!hasEnded) {
        suspendedClients.put(id, client);
        return false;
      }
    }
    if (!isTimedOut
        && access.isActive()
        && (clientData.mirror == null || isActive(clientData.mirror))) {
      clients.put(id, client);
      if (clientData.mirror == null || clientData.mirror.formerSession != null) {
        document.force();
      }

      return false;
    }
    mirrors.setEndReason(id, access.isActive() ? "timed out" : LoginMirrors.REVOKED);
    long endedAt =
        access instanceof Access.Denied denial ? denial.at().getEpochSecond() : expiresAt;
    // After a write conflict, the function below runs again on the reloaded login. It removes the
    // client session only if that session is unchanged, because another request may have updated or
    // restarted it.
    byte[] ended = Json.write(clientData);
    document.change(
        current -> {
          if (Arrays.equals(Json.write(current.clients.get(id)), ended)) {
            current.detach(id, endedAt);
          }
        });
    return true;
  }

  /**
   * Returns whether a family has ended for good, as opposed to being active or only suspended.
   * Returns false for null, which stands for a family that has not been created yet.
   */
  private boolean isRevoked(Mirror family) {
    return family != null
        && SealedRecords.valueIfFound(store.monotonicReader().families().get(family.id))
            .filter(found -> found.ended().map(Login::isSuspension).orElse(true))
            .isEmpty();
  }

  private static boolean isSuspension(Refusal refusal) {
    return refusal instanceof Refusal.Revoked revoked
        && revoked.cause() == RevocationCause.SUSPENSION;
  }

  private boolean isActive(Mirror family) {
    if (Entity.now() < Math.min(family.end(), family.renewedAt + REVOCATION_RETENTION_S)) {
      return true;
    }
    return SealedRecords.valueIfFound(store.monotonicReader().families().get(family.id))
        .filter(found -> found.ended().isEmpty())
        .isPresent();
  }
}

package io.github.jetonstore.keycloak;

import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.SessionExpirationUtils;

/**
 * The timeouts of a user session or client session under Keycloak's settings. Times are Unix
 * seconds.
 *
 * @param endsAt the absolute expiry
 */
record Timeouts(long usedAt, long idleS, long endsAt) {
  private static final long MS_PER_SECOND = 1_000;

  static Timeouts of(UserSessionData login, RealmModel realm) {
    return of(
        login.lastRefresh,
        SessionExpirationUtils.calculateUserSessionIdleTimestamp(
            login.offline, login.rememberMe, 0, realm),
        SessionExpirationUtils.calculateUserSessionMaxLifespanTimestamp(
            login.offline, login.rememberMe, login.started * MS_PER_SECOND, realm));
  }

  static Timeouts of(UserSessionData login, RealmModel realm, ClientModel client) {
    UserSessionData.Client clientData = login.clients.get(client.getId());
    long started = clientData.started(login) * MS_PER_SECOND;
    return of(
        clientData.timestamp,
        SessionExpirationUtils.calculateClientSessionIdleTimestamp(
            login.offline, login.rememberMe, 0, realm, client),
        SessionExpirationUtils.calculateClientSessionMaxLifespanTimestamp(
            login.offline,
            login.rememberMe,
            started,
            login.started * MS_PER_SECOND,
            realm,
            client));
  }

  private static Timeouts of(long usedAt, long idleMs, long endsAtMs) {
    return new Timeouts(
        usedAt, idleMs / MS_PER_SECOND, (endsAtMs < 0 ? Long.MAX_VALUE : endsAtMs) / MS_PER_SECOND);
  }

  long end() {
    return Math.min(usedAt + idleS, endsAt);
  }
}

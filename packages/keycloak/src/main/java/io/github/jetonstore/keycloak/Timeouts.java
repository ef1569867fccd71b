package io.github.jetonstore.keycloak;

import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.SessionExpirationUtils;

/**
 * When a login, or one OAuth client's part of it, ends by Keycloak's settings. Instants are seconds
 * since 1970.
 *
 * @param endsAt its end even if it is used all the time
 */
record Timeouts(long usedAt, long idleS, long endsAt) {
  private static final long MS = 1_000;

  static Timeouts of(UserSessionData login, RealmModel realm) {
    return of(
        login.lastRefresh,
        SessionExpirationUtils.calculateUserSessionIdleTimestamp(
            login.offline, login.rememberMe, 0, realm),
        SessionExpirationUtils.calculateUserSessionMaxLifespanTimestamp(
            login.offline, login.rememberMe, login.started * MS, realm));
  }

  static Timeouts of(UserSessionData login, RealmModel realm, ClientModel client) {
    UserSessionData.Client part = login.clients.get(client.getId());
    long started = part.started(login) * MS;
    return of(
        part.timestamp,
        SessionExpirationUtils.calculateClientSessionIdleTimestamp(
            login.offline, login.rememberMe, 0, realm, client),
        SessionExpirationUtils.calculateClientSessionMaxLifespanTimestamp(
            login.offline, login.rememberMe, started, login.started * MS, realm, client));
  }

  private static Timeouts of(long usedAt, long idleMs, long endsAtMs) {
    return new Timeouts(usedAt, idleMs / MS, (endsAtMs < 0 ? Long.MAX_VALUE : endsAtMs) / MS);
  }

  long end() {
    return Math.min(usedAt + idleS, endsAt);
  }
}

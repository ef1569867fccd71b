package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.util.UUID;

/**
 * Finds the tenant's maximum lifetime of sessions and families. Keycloak calls the cluster with the
 * role {@code auth-server}, which can't read that setting. So this class finds the value by binary
 * search, testing which lifetimes the cluster accepts.
 */
final class LifetimeLimit {
  private static final long LIFETIME_MAX_S = SealedRecords.LIFETIME_MAX.toSeconds();

  private final Tenant tenant;
  private volatile long seconds = LIFETIME_MAX_S;

  LifetimeLimit(Tenant tenant) {
    this.tenant = tenant;
  }

  long seconds() {
    return seconds;
  }

  static boolean isExceeded(JetonException failure) {
    return failure.violations().stream()
        .anyMatch(violation -> violation.field().contains("lifetime"));
  }

  /**
   * Determines the tenant's maximum lifetime again if the cluster no longer allows the cached
   * value.
   */
  synchronized void lower() {
    if (!allows(seconds)) {
      search();
    }
  }

  /**
   * Determines the tenant's maximum lifetime again if the cluster now allows more than the cached
   * value.
   */
  synchronized void raise() {
    if (seconds < LIFETIME_MAX_S && allows(seconds + 1)) {
      search();
    }
  }

  private void search() {
    long allowed = 1;
    for (long refused = LIFETIME_MAX_S + 1; refused - allowed > 1; ) {
      long middle = (allowed + refused) / 2;
      if (allows(middle)) {
        allowed = middle;
      } else {
        refused = middle;
      }
    }
    seconds = allowed;
  }

  private boolean allows(long lifetimeS) {
    // Request a family with this lifetime to see whether the cluster rejects the lifetime. The
    // request names a session that doesn't exist, so no family is ever created.
    NewFamily trialFamily =
        new NewFamily("keycloak", "keycloak").session(UUID.randomUUID().toString());
    try {
      tenant.tokens().issue(trialFamily.lifetime(Duration.ofSeconds(lifetimeS)));
      return true;
    } catch (JetonException e) {
      if (isExceeded(e)) {
        return false;
      }
      throw e;
    }
  }
}

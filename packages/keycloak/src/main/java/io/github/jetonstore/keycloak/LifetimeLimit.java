package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewFamily;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.util.UUID;

/**
 * The longest lifetime that the tenant allows for sessions and families. The role auth-server can't
 * read that setting, so this finds it by trying.
 */
final class LifetimeLimit {
  private static final long MAX_S = SealedRecords.LIFETIME_MAX.toSeconds();

  private final Tenant tenant;
  private volatile long seconds = MAX_S;

  LifetimeLimit(Tenant tenant) {
    this.tenant = tenant;
  }

  long seconds() {
    return seconds;
  }

  static boolean isExceeded(JetonException failure) {
    return failure.violations().stream().anyMatch(it -> it.field().contains("lifetime"));
  }

  /** Follows a limit that an operator has lowered. */
  synchronized void lower() {
    if (!allows(seconds)) {
      search();
    }
  }

  /** Follows a limit that an operator has raised. */
  synchronized void raise() {
    if (seconds < MAX_S && allows(seconds + 1)) {
      search();
    }
  }

  private void search() {
    long allowed = 1;
    for (long refused = MAX_S + 1; refused - allowed > 1; ) {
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
    // Its session doesn't exist, so the family is never created.
    NewFamily probe = new NewFamily("keycloak", "keycloak").session(UUID.randomUUID().toString());
    try {
      tenant.tokens().issue(probe.lifetime(Duration.ofSeconds(lifetimeS)));
      return true;
    } catch (JetonException e) {
      if (isExceeded(e)) {
        return false;
      }
      throw e;
    }
  }
}

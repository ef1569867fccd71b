package io.github.jetonstore.keycloak;

import org.keycloak.models.RealmModel;

/** A user's failed attempts to log in. */
final class LoginFailureData extends Entity {
  public String user;
  public int notBefore;
  public int failures;
  public int temporaryLockouts;
  public int secondaryFailures;
  public long lastFailureMs;
  public String lastIp;

  @Override
  long end(RealmModel realm) {
    if (realm.isPermanentLockout()) {
      return Long.MAX_VALUE / 2;
    }
    // Count the record's lifetime from the end of the current lockout, if there is one, so that the
    // record outlasts the lockout even if the realm's timeouts are shortened.
    return Math.max(now(), notBefore)
        + (long) Math.max(realm.getMaxDeltaTimeSeconds(), realm.getMaxFailureWaitSeconds());
  }

  /** Resets the failed attempts and lockouts for the user's first factor, such as the password. */
  void clear() {
    notBefore = 0;
    failures = 0;
    temporaryLockouts = 0;
    lastFailureMs = 0;
    lastIp = null;
  }
}

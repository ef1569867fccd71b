package io.github.jetonstore.spring;

import java.util.function.Supplier;

/**
 * The result of checking a session's {@link BrowserLogin}.
 *
 * @param position returns the cluster's position at the check, and always the same one
 */
record LoginCheck(Status status, Supplier<Long> position) {
  enum Status {
    /** No revocation up to the position applies to the login, or the session has no login. */
    ACTIVE,
    /**
     * The login may have been revoked, but an outage or a suspension prevents finding out. The
     * request still sees the login.
     */
    UNVERIFIED,
    /** The user is suspended. The login stays in the session, but the request is anonymous. */
    HIDDEN,
    /** The login has ended. */
    ENDED
  }

  LoginCheck(Status status, long position) {
    this(status, () -> position);
  }
}

package io.github.jetonstore.spring;

import java.util.function.Supplier;

/**
 * The result of checking whether a session's {@link BrowserLogin} is revoked or suspended.
 *
 * @param position supplies the cluster's log position for this check. The supplier may read the
 *     position lazily, at its first call. Every later call returns the same value.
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

package io.github.jetonstore.spring;

/** The server's mapper or secret doesn't fit an authorization. That is never the caller's fault. */
final class UnreadableAuthorizationException extends IllegalStateException {
  private static final long serialVersionUID = 1L;

  UnreadableAuthorizationException(String message, Throwable cause) {
    super(message, cause);
  }
}

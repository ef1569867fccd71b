package io.github.jetonstore.spring;

/** Thrown if the server's mapper or secret can't read an authorization. This is a server error. */
final class UnreadableAuthorizationException extends IllegalStateException {
  private static final long serialVersionUID = 1L;

  UnreadableAuthorizationException(String message, Throwable cause) {
    super(message, cause);
  }
}

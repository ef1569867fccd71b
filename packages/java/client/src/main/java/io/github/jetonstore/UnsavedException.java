package io.github.jetonstore;

/**
 * Thrown if the upstream server has issued tokens that the vault has not stored yet. The vault
 * stores them before its next refresh. If the process exits first, they are lost.
 */
public final class UnsavedException extends JetonException {
  private static final long serialVersionUID = 1L;
  private static final String HINT = "; the other server's newest tokens are not stored yet";

  private final transient UpstreamTokens unsaved;

  UnsavedException(JetonException cause, UpstreamTokens unsaved) {
    super(cause.reason(), cause.getMessage() + HINT, cause);
    this.unsaved = unsaved;
  }

  /**
   * {@return the unsaved tokens} No other process has them, and the previous refresh token may be
   * spent.
   */
  public UpstreamTokens unsaved() {
    return unsaved;
  }
}

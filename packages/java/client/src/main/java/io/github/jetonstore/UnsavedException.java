package io.github.jetonstore;

/**
 * A failure after the other server has answered. The vault stores its answer before it asks again;
 * if the process ends first, the tokens are lost.
 */
public final class UnsavedException extends JetonException {
  private static final long serialVersionUID = 1L;
  private static final String HINT = "; the other server's newest tokens are not stored yet";

  private final transient UpstreamTokens unsaved;

  UnsavedException(JetonException cause, UpstreamTokens unsaved) {
    super(cause.reason(), cause.getMessage() + HINT, cause);
    this.unsaved = unsaved;
  }

  /** The tokens. Nobody else has them, and the refresh token before them may be spent. */
  public UpstreamTokens unsaved() {
    return unsaved;
  }
}

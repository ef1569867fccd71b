package io.github.jetonstore;

/** Thrown for an unexpected refusal, for example by {@link Answer#orElseThrow}. */
public final class RefusedException extends JetonException {
  private static final long serialVersionUID = 1L;

  private final transient Refusal refusal;

  /**
   * Wraps a refusal, so that an adapter can throw it.
   *
   * @param refusal the reason for the refusal
   */
  public RefusedException(Refusal refusal) {
    super(refusal.code().name(), "refused: " + refusal.message(), false, true);
    this.refusal = refusal;
  }

  /** {@return the refusal that caused this exception} */
  public Refusal refusal() {
    return refusal;
  }
}

package io.github.jetonstore;

/** The result of an operation that returns no data. */
public enum Done {
  /** The operation succeeded. */
  DONE
}

package io.github.jetonstore;

import java.util.Map;
import java.util.OptionalInt;

/** The outcome of a {@link Transaction}. */
public sealed interface TransactionResult {
  /** {@return the position of the transaction and all its steps} */
  long position();

  /**
   * {@return the zero-based index of the first failed condition, if any} In that case, the {@code
   * otherwise} branch was chosen.
   */
  OptionalInt unmet();

  /**
   * {@return the results of the steps}
   *
   * @throws RefusedException if a step was refused
   */
  Performed orElseThrow();

  /**
   * The transaction succeeded: all steps of the chosen branch, {@code then} or {@code otherwise},
   * took effect.
   */
  final class Performed implements TransactionResult {
    private final Map<Step<?>, Object> values;
    private final OptionalInt unmet;
    private final long position;

    Performed(Map<Step<?>, Object> values, OptionalInt unmet, long position) {
      this.values = values;
      this.unmet = unmet;
      this.position = position;
    }

    /**
     * {@return the result of a step}
     *
     * @param <T> the result's type
     * @param step a step of the transaction
     * @throws IllegalArgumentException if the step was not performed
     */
    @SuppressWarnings("unchecked") // the step's own decoder produced the value
    public <T> T answer(Step<T> step) {
      if (!values.containsKey(step)) {
        throw new IllegalArgumentException("this step was not performed");
      }
      return (T) values.get(step);
    }

    @Override
    public long position() {
      return position;
    }

    @Override
    public OptionalInt unmet() {
      return unmet;
    }

    @Override
    public Performed orElseThrow() {
      return this;
    }
  }

  /**
   * A step was refused, and none took effect. Only the refusal's own effects remain, such as the
   * revocation of a family whose spent token was presented again.
   *
   * @param refusal the reason. {@code SPENT} means that another caller has received a newer token
   * @param step the refused step, or null if the whole transaction was refused
   * @param unmet the index of the first failed condition, if any
   * @param position the cluster's position at which it accepted or refused the call
   */
  record Stopped(Refusal refusal, Step<?> step, OptionalInt unmet, long position)
      implements TransactionResult {
    @Override
    public Performed orElseThrow() {
      throw new RefusedException(refusal);
    }
  }
}

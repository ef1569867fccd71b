package io.github.jetonstore;

import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/**
 * What the cluster answered: a value, or a {@link Refusal}.
 *
 * @param <T> the value's type
 */
public sealed interface Answer<T> {
  /**
   * The position at which this was decided or read: for reads that must see it, and for the claim
   * {@code jpos} of access tokens.
   */
  long position();

  /** The value. Empty if the call was refused. */
  Optional<T> toOptional();

  /**
   * The value.
   *
   * @throws RefusedException if the call was refused
   */
  T orElseThrow();

  /** The answer with another value. */
  <R> Answer<R> map(Function<? super T, ? extends R> change);

  /** Whether the call was refused with one of these codes. */
  default boolean isRefusedWith(Refusal.Code... codes) {
    return this instanceof Refused<T> no && List.of(codes).contains(no.refusal().code());
  }

  /** The call was accepted. */
  record Accepted<T>(T value, long position) implements Answer<T> {
    @Override
    public Optional<T> toOptional() {
      return Optional.of(value);
    }

    @Override
    public T orElseThrow() {
      return value;
    }

    @Override
    public <R> Answer<R> map(Function<? super T, ? extends R> change) {
      return new Accepted<>(change.apply(value), position);
    }
  }

  /** The call was refused. Repeating it doesn't help. */
  record Refused<T>(Refusal refusal, long position) implements Answer<T> {
    @Override
    public Optional<T> toOptional() {
      return Optional.empty();
    }

    @Override
    public T orElseThrow() {
      throw new RefusedException(refusal);
    }

    @Override
    public <R> Answer<R> map(Function<? super T, ? extends R> change) {
      return new Refused<>(refusal, position);
    }
  }
}

package io.github.jetonstore;

import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/**
 * The cluster's response to a call: either a value or a {@link Refusal}.
 *
 * <p>Each operation lists its own refusal codes. In addition, any call can be refused with {@code
 * TENANT_UNKNOWN}, and any write with {@code NAME_REUSED} or {@code STALE_REQUEST}. A {@linkplain
 * Tenant#strict strict} tenant throws these three as a {@link JetonException}.
 *
 * @param <T> the value's type
 */
public sealed interface Answer<T> {
  /**
   * {@return the position at which the call was decided} Use it for reads that must see this call,
   * and as the {@code jpos} claim of access tokens.
   */
  long position();

  /** {@return the value, or empty if the call was refused} */
  Optional<T> toOptional();

  /**
   * {@return the value of an accepted call}
   *
   * @throws RefusedException if the call was refused
   */
  T orElseThrow();

  /**
   * Transforms the value of an accepted call.
   *
   * @param <R> the type of the new value
   * @param change the function to apply
   * @return an answer with the new value, or with the same refusal
   */
  <R> Answer<R> map(Function<? super T, ? extends R> change);

  /**
   * {@return whether the call was refused with one of the given codes}
   *
   * @param codes the codes to test for
   */
  default boolean isRefusedWith(Refusal.Code... codes) {
    return this instanceof Refused<T> refused && List.of(codes).contains(refused.refusal().code());
  }

  /**
   * The call was accepted.
   *
   * @param <T> the value's type
   * @param value the call's result
   * @param position the cluster's position at which it accepted or refused the call
   */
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

  /**
   * The call was refused. A retry gets the same refusal.
   *
   * @param <T> the value's type
   * @param refusal the reason for the refusal
   * @param position the cluster's position at which it accepted or refused the call
   */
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

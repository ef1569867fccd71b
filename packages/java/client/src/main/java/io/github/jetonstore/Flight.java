package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;

/** The options of {@link Locks#singleFlight}, in which concurrent callers share one result. */
public final class Flight {
  final String lock;
  final byte[] secret;
  Duration ttl = Duration.ofSeconds(15);
  Duration keep = Duration.ofSeconds(30);
  long after;

  /**
   * Creates the default options for a lock.
   *
   * @param lock the lock's name
   * @param secret at least 16 random bytes that encrypt the result, the same for all callers
   * @throws IllegalArgumentException if the secret is null
   */
  public Flight(String lock, byte[] secret) {
    this.lock = lock;
    this.secret = JsonObject.requireNonNull("secret", secret).clone();
  }

  /**
   * Sets the lease duration, which is how long other callers wait if the working process crashes.
   *
   * @param ttl the duration, 15 s by default
   * @return this object, for chaining
   */
  public Flight ttl(Duration ttl) {
    this.ttl = ttl;
    return this;
  }

  /**
   * Sets how long the result remains available to other callers.
   *
   * @param keep at most 1 h, and 30 s by default
   * @return this object, for chaining
   */
  public Flight keep(Duration keep) {
    this.keep = keep;
    return this;
  }

  /**
   * Makes this caller ignore a result that it has already received, and all older results.
   *
   * @param fence the previous {@link Result#fence}
   * @return this object, for chaining
   */
  public Flight after(long fence) {
    this.after = fence;
    return this;
  }

  /**
   * The computation that one caller runs on behalf of all.
   *
   * @param <E> the exception that it may throw
   */
  @FunctionalInterface
  public interface Work<E extends Exception> {
    /**
     * Computes the shared result.
     *
     * @param lease the lease of the lock. Stop if it is lost
     * @return the result, at most 64 KiB
     * @throws E if the computation fails
     */
    byte[] run(Lease lease) throws E;
  }

  /**
   * The result of {@link Locks#singleFlight}, which one caller has computed for all concurrent
   * callers.
   *
   * @param content the bytes that the work returned
   * @param fence the fencing token of the lease under which the work ran
   * @param shared whether another caller did the work
   */
  public record Result(byte[] content, long fence, boolean shared) {}
}

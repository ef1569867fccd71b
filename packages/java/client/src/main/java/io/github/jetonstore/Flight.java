package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;

/** Work that one caller does for all, under a lock. */
public final class Flight {
  final String lock;
  final byte[] secret;
  Duration ttl = Duration.ofSeconds(15);
  Duration keep = Duration.ofSeconds(30);
  long after;

  /**
   * Work under this lock.
   *
   * @param secret at least 16 random bytes that only those know who may have the result
   */
  public Flight(String lock, byte[] secret) {
    this.lock = lock;
    this.secret = JsonObject.given("secret", secret).clone();
  }

  /** How long the others wait for a process that died at it. Default: 15 s. */
  public Flight ttl(Duration ttl) {
    this.ttl = ttl;
    return this;
  }

  /** How long the result is available: at most 1 h. Default: 30 s. */
  public Flight keep(Duration keep) {
    this.keep = keep;
    return this;
  }

  /** Accept only the result of a later flight than this one: {@link Result#fence}. */
  public Flight after(long fence) {
    this.after = fence;
    return this;
  }

  /**
   * The work.
   *
   * @param <E> what it may throw
   */
  @FunctionalInterface
  public interface Work<E extends Exception> {
    /** Returns the result: at most 64 KiB. Stop if the lease is lost. */
    byte[] run(Lease lease) throws E;
  }

  /**
   * The result.
   *
   * @param content what the work returned
   * @param fence which flight it was of
   * @param shared whether another caller did the work
   */
  public record Result(byte[] content, long fence, boolean shared) {}
}

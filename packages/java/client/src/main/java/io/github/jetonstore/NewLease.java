package io.github.jetonstore;

import java.time.Duration;
import java.util.HexFormat;

/** A lock to acquire. */
public final class NewLease extends Request<NewLease> {
  Duration wait = Duration.ZERO;

  /** The lock's name. */
  public NewLease(String lock) {
    with("lock", lock).ttl(Duration.ofSeconds(15));
    holder(HexFormat.of().formatHex(RandomBytes.draw(16)));
  }

  /** How long to wait while others hold it: at most 10 minutes. Default: not at all. */
  public NewLease waiting(Duration wait) {
    if (wait.isNegative()) {
      throw new IllegalArgumentException("the wait is " + wait + ": give 0 to 10 min");
    }
    this.wait = wait;
    return this;
  }

  /** How long it stays taken if this process dies: 100 ms to 1 h. Default: 15 s. */
  public NewLease ttl(Duration ttl) {
    return with("ttlMs", ttl);
  }

  /** This caller's name, for people who look at the lock. Default: random. */
  public NewLease holder(String holder) {
    return with("holder", holder);
  }
}

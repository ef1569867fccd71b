package io.github.jetonstore;

/**
 * The millisecond clock for deadlines, ages and leases.
 *
 * <p>On many systems monotonic clocks stop while the machine is suspended, but the cluster keeps
 * running. A wall clock that is ahead by a second or more shows such a pause. If it was only set,
 * leases and views end too early, which does no harm.
 */
final class MonotonicClock {
  private static final long SUSPENDED_MIN_MS = 1_000;

  private static long suspendedMs;
  private static long aheadMs = System.currentTimeMillis() - System.nanoTime() / 1_000_000;

  private MonotonicClock() {}

  static synchronized long now() {
    long at = System.nanoTime() / 1_000_000;
    long ahead = System.currentTimeMillis() - at;
    if (ahead - aheadMs >= SUSPENDED_MIN_MS) {
      suspendedMs += ahead - aheadMs;
    }
    aheadMs = ahead;
    return at + suspendedMs;
  }
}

package io.github.jetonstore;

/**
 * The millisecond clock for deadlines, ages and leases.
 *
 * <p>On many systems monotonic clocks stop while the machine is suspended, but the cluster keeps
 * running. So if the wall clock jumps ahead by a second or more, this clock counts the jump as
 * suspended time. If the wall clock was merely adjusted, leases expire and views become stale
 * early, which is safe.
 */
final class MonotonicClock {
  private static final long SUSPENDED_MIN_MS = 1_000;

  private static long suspendedMs;
  private static long wallClockOffsetMs =
      System.currentTimeMillis() - System.nanoTime() / 1_000_000;

  private MonotonicClock() {}

  static synchronized long now() {
    long at = System.nanoTime() / 1_000_000;
    long ahead = System.currentTimeMillis() - at;
    if (ahead - wallClockOffsetMs >= SUSPENDED_MIN_MS) {
      suspendedMs += ahead - wallClockOffsetMs;
    }
    wallClockOffsetMs = ahead;
    return at + suspendedMs;
  }
}

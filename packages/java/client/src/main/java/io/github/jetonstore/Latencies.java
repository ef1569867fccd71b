package io.github.jetonstore;

import java.net.URI;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Tracks the round-trip time to each endpoint, and schedules its measurement. */
final class Latencies {
  /**
   * The value that stands in for the round-trip time of a node that is unreachable or not ready.
   */
  static final long NONE = Long.MAX_VALUE;

  private static final long LATENCY_TOLERANCE_NS = 5_000_000;
  private static final long MEASURE_INTERVAL_MS = 60_000;
  private static final long RETRY_INTERVAL_MS = 2_000;

  private final Map<URI, Long> roundTripsNs = new HashMap<>();
  private final Map<URI, Long> nextMeasurementAt = new HashMap<>();
  private final Set<URI> measuring = new HashSet<>();

  /**
   * Returns whether the caller should measure the node's latency now, and if so marks the
   * measurement as running. Returns false if it is too early or a measurement is already running.
   */
  synchronized boolean begin(URI node) {
    return nextMeasurementAt.getOrDefault(node, Long.MIN_VALUE) <= MonotonicClock.now()
        && measuring.add(node);
  }

  /**
   * Records a node's measured round-trip time. Discards the value if the client marked the node as
   * failed while the measurement was running.
   */
  synchronized void finish(URI node, long roundTripNs) {
    if (measuring.contains(node)) {
      set(node, roundTripNs);
    }
  }

  synchronized void set(URI node, long roundTripNs) {
    measuring.remove(node);
    roundTripsNs.compute(node, (key, old) -> roundTripNs == NONE ? null : roundTripNs);
    nextMeasurementAt.put(
        node,
        MonotonicClock.now() + (roundTripNs == NONE ? RETRY_INTERVAL_MS : MEASURE_INTERVAL_MS));
  }

  /**
   * Chooses the node to call. Returns {@code preferred} (which may be null) or else {@code
   * current}, if that node's latency is close to the lowest. Otherwise returns the node with the
   * lowest latency.
   */
  synchronized URI choose(URI preferred, URI current) {
    // Don't switch nodes before the current node's latency has been measured, because the current
    // node may turn out to be the fastest.
    if (roundTripsNs.isEmpty()
        || measuring.contains(current) && !roundTripsNs.containsKey(current)) {
      return current;
    }
    URI nearest = Collections.min(roundTripsNs.keySet(), Comparator.comparing(roundTripsNs::get));
    long nearNs = roundTripsNs.get(nearest) + LATENCY_TOLERANCE_NS;
    Predicate<URI> isNear = node -> roundTripsNs.getOrDefault(node, NONE) <= nearNs;
    return Stream.of(preferred, current).filter(isNear).findFirst().orElse(nearest);
  }
}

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
  /** The round-trip time of a node that is unreachable or not ready. */
  static final long NONE = Long.MAX_VALUE;

  private static final long NEAR_MARGIN_NS = 5_000_000;
  private static final long MEASURE_INTERVAL_MS = 60_000;
  private static final long RETRY_INTERVAL_MS = 2_000;

  private final Map<URI, Long> roundTripsNs = new HashMap<>();
  private final Map<URI, Long> dueAt = new HashMap<>();
  private final Set<URI> measuring = new HashSet<>();

  /** Marks a measurement as started and returns true, if one is due. */
  synchronized boolean begin(URI node) {
    return dueAt.getOrDefault(node, Long.MIN_VALUE) <= MonotonicClock.now() && measuring.add(node);
  }

  /** Records a measurement, unless the client has failed over from the node in the meantime. */
  synchronized void finish(URI node, long roundTripNs) {
    if (measuring.contains(node)) {
      set(node, roundTripNs);
    }
  }

  synchronized void set(URI node, long roundTripNs) {
    measuring.remove(node);
    roundTripsNs.compute(node, (key, old) -> roundTripNs == NONE ? null : roundTripNs);
    dueAt.put(
        node,
        MonotonicClock.now() + (roundTripNs == NONE ? RETRY_INTERVAL_MS : MEASURE_INTERVAL_MS));
  }

  /**
   * Returns the preferred node (may be null) if it is near, else the current node if it is near,
   * else the nearest node.
   */
  synchronized URI choose(URI preferred, URI current) {
    // A node that is being measured for the first time may be the nearest.
    if (roundTripsNs.isEmpty()
        || measuring.contains(current) && !roundTripsNs.containsKey(current)) {
      return current;
    }
    URI nearest = Collections.min(roundTripsNs.keySet(), Comparator.comparing(roundTripsNs::get));
    long nearNs = roundTripsNs.get(nearest) + NEAR_MARGIN_NS;
    Predicate<URI> isNear = node -> roundTripsNs.getOrDefault(node, NONE) <= nearNs;
    return Stream.of(preferred, current).filter(isNear).findFirst().orElse(nearest);
  }
}

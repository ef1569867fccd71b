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

/** How far away each endpoint is, and when to measure that again. */
final class Distances {
  /** The distance of a node that doesn't answer, or isn't ready. */
  static final long NONE = Long.MAX_VALUE;

  private static final long NEAR_NS = 5_000_000;
  private static final long KEPT_MS = 60_000;
  private static final long RETRY_MS = 2_000;

  private final Map<URI, Long> distancesNs = new HashMap<>();
  private final Map<URI, Long> dueAt = new HashMap<>();
  private final Set<URI> measuring = new HashSet<>();

  /** Begins a measurement if one is due. Returns whether it has. */
  synchronized boolean begin(URI node) {
    return dueAt.getOrDefault(node, Long.MIN_VALUE) <= MonotonicClock.now() && measuring.add(node);
  }

  /** Takes the result of a measurement, unless the client has left the node meanwhile. */
  synchronized void finish(URI node, long distanceNs) {
    if (measuring.contains(node)) {
      set(node, distanceNs);
    }
  }

  synchronized void set(URI node, long distanceNs) {
    measuring.remove(node);
    distancesNs.compute(node, (it, old) -> distanceNs == NONE ? null : distanceNs);
    dueAt.put(node, MonotonicClock.now() + (distanceNs == NONE ? RETRY_MS : KEPT_MS));
  }

  /** The first that is near: the preferred node (null: none), the current one, the nearest one. */
  synchronized URI choose(URI preferred, URI current) {
    // A node that is being measured for the first time may be the nearest.
    if (distancesNs.isEmpty() || measuring.contains(current) && !distancesNs.containsKey(current)) {
      return current;
    }
    URI nearest = Collections.min(distancesNs.keySet(), Comparator.comparing(distancesNs::get));
    long nearNs = distancesNs.get(nearest) + NEAR_NS;
    Predicate<URI> isNear = node -> distancesNs.getOrDefault(node, NONE) <= nearNs;
    return Stream.of(preferred, current).filter(isNear).findFirst().orElse(nearest);
  }
}

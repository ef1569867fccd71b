package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.net.URI;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Selects the node that receives the client's calls, and fails over to the next one.
 *
 * <p>An active client polls the cluster's status once a second to discover members, which it uses
 * if its endpoints fail. It prefers endpoints with low latency, and among those the leader, which
 * saves a hop.
 */
final class Nodes {
  /** The policy for switching to a leader that is one of the endpoints. */
  enum PreferLeader {
    ALWAYS,
    IF_NEAR,
    NEVER
  }

  /** How long the client avoids a node after a failure. */
  private static final long FAILURE_COOLDOWN_MS = 5_000;

  private static final long STATUS_POLL_INTERVAL_MS = 1_000;
  private static final long STATUS_TIMEOUT_MS = 3_000;
  static final String STATUS_PATH = "/admin/v1/ClusterService/GetStatus";

  final Transport transport;
  private final List<URI> endpoints;
  private final PreferLeader preferLeader;
  private final boolean onlyEndpoints;
  private final Map<URI, Long> avoidedUntil = new HashMap<>();
  private final Latencies latencies = new Latencies();
  private long polledAt = MonotonicClock.now() - STATUS_POLL_INTERVAL_MS;
  private List<URI> members = List.of();
  private volatile URI current;

  Nodes(
      List<URI> endpoints, PreferLeader preferLeader, boolean onlyEndpoints, Transport transport) {
    this.endpoints = endpoints;
    this.preferLeader = endpoints.size() > 1 ? preferLeader : PreferLeader.NEVER;
    this.onlyEndpoints = onlyEndpoints;
    this.transport = transport;
    // Start at a random node, to spread clients over the cluster.
    this.current = endpoints.get(ThreadLocalRandom.current().nextInt(endpoints.size()));
  }

  /**
   * Returns the node to call. Also starts a status poll and latency measurements in the background,
   * if their intervals have elapsed.
   */
  synchronized URI current(Executor background) {
    long now = MonotonicClock.now();
    if (now - polledAt >= STATUS_POLL_INTERVAL_MS && (endpoints.size() > 1 || !onlyEndpoints)) {
      polledAt = now;
      URI polledNode = current;
      background.execute(() -> applyStatus(polledNode, status(polledNode)));

      // Latencies only serve to choose among endpoints. Don't measure them if there is just one
      // endpoint and the client is already using it.
      if (!endpoints.equals(List.of(current))) {
        endpoints.stream()
            .filter(latencies::begin)
            .forEach(node -> background.execute(() -> measure(node)));
      }
    }
    return current;
  }

  /**
   * Switches the client away from a failed node, unless another call has already done so. The
   * client switches to {@code leader} if that is a configured endpoint, and otherwise to the next
   * node.
   */
  synchronized void failOver(URI node, URI leader, String cause) {
    long now = MonotonicClock.now();
    avoidedUntil.values().removeIf(until -> until <= now);
    if (avoidedUntil.putIfAbsent(node, now + FAILURE_COOLDOWN_MS) == null) {
      Log.warn("leaving the node " + node.getAuthority() + ": " + cause);
    }
    latencies.set(node, Latencies.NONE);
    if (node.equals(current)) {
      current = leader == null || leader.equals(node) ? nextNode(node) : leader;
    }
  }

  /**
   * Returns the node to try after {@code node} has failed. Configured endpoints are preferred over
   * discovered members, whose addresses may be unreachable from this client.
   */
  private URI nextNode(URI node) {
    List<URI> candidates = new ArrayList<>(endpoints);
    members.stream().filter(member -> !endpoints.contains(member)).forEach(candidates::add);
    // Start the list just after the failed node, so that the nodes are tried round-robin.
    Collections.rotate(candidates, -1 - candidates.indexOf(node));
    return candidates.stream()
        .filter(next -> !avoidedUntil.containsKey(next))
        .min(Comparator.comparing(next -> !endpoints.contains(next)))
        .orElse(candidates.get(0));
  }

  /**
   * Returns the configured endpoint with this address, or null. A leader address in an error
   * response is followed only if it is a configured endpoint.
   */
  URI endpoint(String address) {
    return endpoints.stream()
        .filter(endpoint -> endpoint.getAuthority().equalsIgnoreCase(address))
        .findFirst()
        .orElse(null);
  }

  /** Fetches a node's status. Returns an empty object on failure. */
  private JsonObject status(URI node) {
    try {
      Transport.Reply reply =
          transport.post(node, STATUS_PATH, new JsonObject().write(), STATUS_TIMEOUT_MS);
      return reply.status() == 200 ? reply.body() : new JsonObject();
    } catch (InterruptedException | IllegalStateException e) {
      return new JsonObject();
    }
  }

  /**
   * Measures the round-trip time as the minimum of three calls, since the first may have to
   * connect.
   */
  private void measure(URI node) {
    long leastNs = Latencies.NONE;
    JsonObject status;
    int calls = 0;
    do {
      long sentAt = System.nanoTime();
      status = status(node);
      leastNs = Math.min(leastNs, System.nanoTime() - sentAt);
    } while (status.flag("ready") && ++calls < 3);
    latencies.finish(node, status.flag("ready") ? leastNs : Latencies.NONE);
    if (!status.members().isEmpty() && !node.equals(current)) {
      transport.closeIdleConnection(node, STATUS_PATH, STATUS_TIMEOUT_MS);
    }
  }

  private synchronized void applyStatus(URI polledNode, JsonObject status) {
    List<URI> reportedMembers = new ArrayList<>();
    URI leader = null;
    String id = status.hex("clusterId");
    boolean isSameCluster = transport.expectedCluster.apply(polledNode).orElse(id).equals(id);
    for (JsonObject member : isSameCluster ? status.objects("members") : List.<JsonObject>of()) {
      try {
        URI node =
            Endpoint.of(member.text("clientAddress"), Endpoint.isSecure(polledNode.toString()));
        reportedMembers.add(node);
        boolean isLeader = member.number("nodeId") == status.number("leaderId");
        if (isLeader && preferLeader != PreferLeader.NEVER && endpoints.contains(node)) {
          leader = node;
        }
      } catch (IllegalArgumentException e) {
        // Skip this member, because the client address that it reports is invalid.
      }
    }

    if (!onlyEndpoints && !reportedMembers.isEmpty()) {
      // Require discovered nodes to belong to this cluster, because their addresses may later be
      // reassigned to another cluster.
      transport.expectedCluster =
          node -> Optional.of(id).filter(clusterId -> !endpoints.contains(node));
      members = reportedMembers.stream().filter(transport.credentials::maySendTo).toList();
    }

    // Choose a node based on this status only if the client has not failed over since requesting
    // it. Otherwise the reported leader may be out of date.
    if (current.equals(polledNode)) {
      boolean isForced = leader != null && preferLeader == PreferLeader.ALWAYS;
      current = isForced ? leader : latencies.choose(leader, current);
    }
  }
}

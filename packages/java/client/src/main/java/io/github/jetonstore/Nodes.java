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
 * The nodes that a client may use.
 *
 * <p>One of them is current, and gets all calls. If it fails, the next one takes its place. Once a
 * second, a client that is in use asks for the cluster's status. It learns the members, which it
 * uses if its endpoints fail. It also goes to a near endpoint, and among those to the leader: this
 * spares a step between nodes.
 */
final class Nodes {
  /** When the client goes to a leader that is one of its endpoints. */
  enum PreferLeader {
    ALWAYS,
    IF_NEAR,
    NEVER
  }

  /** How long an address that didn't answer is avoided. */
  private static final long AVOIDED_MS = 5_000;

  private static final long LOOK_EVERY_MS = 1_000;
  private static final long LOOK_MS = 3_000;
  static final String STATUS = "/admin/v1/ClusterService/GetStatus";

  final Transport transport;
  private final List<URI> endpoints;
  private final PreferLeader preferLeader;
  private final boolean onlyEndpoints;
  private final Map<URI, Long> avoidedUntil = new HashMap<>();
  private final Distances distances = new Distances();
  private long lookedAt = MonotonicClock.now() - LOOK_EVERY_MS;
  private List<URI> members = List.of();
  private volatile URI current;

  Nodes(
      List<URI> endpoints, PreferLeader preferLeader, boolean onlyEndpoints, Transport transport) {
    this.endpoints = endpoints;
    this.preferLeader = endpoints.size() > 1 ? preferLeader : PreferLeader.NEVER;
    this.onlyEndpoints = onlyEndpoints;
    this.transport = transport;
    // Clients of one cluster spread over its nodes.
    this.current = endpoints.get(ThreadLocalRandom.current().nextInt(endpoints.size()));
  }

  /** The node to call now. What is due of looking around is begun in the background. */
  synchronized URI current(Executor background) {
    long now = MonotonicClock.now();
    if (now - lookedAt >= LOOK_EVERY_MS && (endpoints.size() > 1 || !onlyEndpoints)) {
      lookedAt = now;
      URI asked = current;
      background.execute(() -> learn(asked, status(asked)));
      // At its only endpoint, a client has no choice.
      if (!endpoints.equals(List.of(current))) {
        endpoints.stream()
            .filter(distances::begin)
            .forEach(node -> background.execute(() -> measure(node)));
      }
    }
    return current;
  }

  /**
   * Replaces a node that failed, unless that has happened already: by the leader that it named, if
   * that is one of the endpoints, else by the next one.
   */
  synchronized void leave(URI node, URI leader, String cause) {
    long now = MonotonicClock.now();
    avoidedUntil.values().removeIf(until -> until <= now);
    if (avoidedUntil.putIfAbsent(node, now + AVOIDED_MS) == null) {
      Log.warn("leaving the node " + node.getAuthority() + ": " + cause);
    }
    distances.set(node, Distances.NONE);
    if (node.equals(current)) {
      current = leader == null || leader.equals(node) ? after(node) : leader;
    }
  }

  /** The next node in turn. Endpoints come first, since a member's address may be out of reach. */
  private URI after(URI node) {
    List<URI> turn = new ArrayList<>(endpoints);
    members.stream().filter(member -> !endpoints.contains(member)).forEach(turn::add);
    Collections.rotate(turn, -1 - turn.indexOf(node));
    return turn.stream()
        .filter(next -> !avoidedUntil.containsKey(next))
        .min(Comparator.comparing(next -> !endpoints.contains(next)))
        .orElse(turn.get(0));
  }

  /** The endpoint with this address; null if it is none. A failure could name any address. */
  URI endpoint(String address) {
    return endpoints.stream()
        .filter(endpoint -> endpoint.getAuthority().equalsIgnoreCase(address))
        .findFirst()
        .orElse(null);
  }

  /** A node's status. It is empty if the node doesn't report it. */
  private JsonObject status(URI node) {
    try {
      Transport.Reply reply = transport.post(node, STATUS, new JsonObject().write(), LOOK_MS);
      return reply.status() == 200 ? reply.body() : new JsonObject();
    } catch (InterruptedException | IllegalStateException e) {
      return new JsonObject();
    }
  }

  /** The least of three times counts, since the first call may have to connect. */
  private void measure(URI node) {
    long leastNs = Distances.NONE;
    JsonObject status;
    int calls = 0;
    do {
      long sentAt = System.nanoTime();
      status = status(node);
      leastNs = Math.min(leastNs, System.nanoTime() - sentAt);
    } while (status.flag("ready") && ++calls < 3);
    distances.finish(node, status.flag("ready") ? leastNs : Distances.NONE);
    if (!status.members().isEmpty() && !node.equals(current)) {
      transport.hangUp(node, STATUS, LOOK_MS);
    }
  }

  private synchronized void learn(URI asked, JsonObject status) {
    List<URI> named = new ArrayList<>();
    URI leader = null;
    String id = status.hex("clusterId");
    boolean isOwn = transport.expectedCluster.apply(asked).orElse(id).equals(id);
    for (JsonObject member : isOwn ? status.objects("members") : List.<JsonObject>of()) {
      try {
        URI node = Endpoint.of(member.text("clientAddress"), Endpoint.isSecure(asked.toString()));
        named.add(node);
        boolean leads = member.number("nodeId") == status.number("leaderId");
        if (leads && preferLeader != PreferLeader.NEVER && endpoints.contains(node)) {
          leader = node;
        }
      } catch (IllegalArgumentException e) {
        // This member has no usable address.
      }
    }
    if (!onlyEndpoints && !named.isEmpty()) {
      // A learned address may pass to another cluster.
      transport.expectedCluster = node -> Optional.of(id).filter(it -> !endpoints.contains(node));
      members = named.stream().filter(transport.credentials::maySendTo).toList();
    }
    // The client may have left that node since, for a reason that its status doesn't show.
    if (current.equals(asked)) {
      boolean isForced = leader != null && preferLeader == PreferLeader.ALWAYS;
      current = isForced ? leader : distances.choose(leader, current);
    }
  }
}

package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.FakeNode.Reply;
import io.github.jetonstore.json.JsonObject;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class LeaseTest {
  /**
   * The client uses the remaining lease time as the timeout of a renewal. For a long lease, it must
   * cap that timeout at the maximum of 10 minutes.
   */
  @Test
  void aLeaseOfAnHourIsRenewed() throws Exception {
    CompletableFuture<JsonObject> renewal = new CompletableFuture<>();
    try (FakeNode node = new FakeNode(request -> new Reply(200, "{\"position\":\"1\"}"))) {
      node.at(
          "/v1/LockService/Renew",
          exchange -> {
            String ms = exchange.getRequestHeaders().getFirst("Jeton-Deadline-Ms");
            renewal.complete(
                JsonObject.read(exchange.getRequestBody().readAllBytes()).put("ms", ms));
            FakeNode.respond(exchange, "{\"position\":\"1\"}");
          });

      Transport transport =
          new Transport(new Credentials(null, null, null, null), Duration.ofSeconds(30));
      List<URI> endpoints = List.of(Endpoint.of(node.address(), false));
      Nodes nodes = new Nodes(endpoints, Nodes.PreferLeader.NEVER, true, transport);
      try (Caller caller = new Caller(nodes, Duration.ofHours(1))) {
        Scope scope = new Scope(caller, "acme", true, Duration.ofSeconds(30), null, null);

        // More than a third of the TTL has passed, so keepAlive renews the lease immediately.
        long grantedAt = MonotonicClock.now() - Duration.ofMinutes(21).toMillis();
        Lease lease = new Lease(scope, new NewLease("nightly"), 7, 3_600_000, grantedAt);
        lease.keepAlive();
        assertEquals(7, renewal.join().objects("leases").get(0).number("fence"));
        assertTrue(renewal.join().number("ms") <= Caller.TIMEOUT_MAX.toMillis());
        assertTrue(lease.remaining().toMinutes() > 50, "it has " + lease.remaining());
      }
    }
  }
}

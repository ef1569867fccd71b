package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.FakeNode.Reply;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests the client's node selection. */
@Timeout(60)
class NodesTest {
  private static final String STATUS_PATH = "/admin/v1/ClusterService/GetStatus";
  private static final URI A = URI.create("http://a:1");
  private static final URI B = URI.create("http://b:1");
  private static final URI C = URI.create("http://c:1");

  @Test
  void clientPrefersLeaderThenCurrentNodeUnlessAnotherNodeIsClearlyFaster() {
    Latencies latencies = new Latencies();
    assertEquals(C, latencies.choose(B, C), "no node has a distance");
    latencies.set(A, 1_000_000);
    latencies.set(B, 6_000_000);
    latencies.set(C, 6_000_001);
    assertEquals(B, latencies.choose(B, A));
    assertEquals(B, latencies.choose(C, B));
    assertEquals(B, latencies.choose(null, B));
    assertEquals(A, latencies.choose(C, C));
  }

  @Test
  void clientKeepsItsCurrentNodeUntilThatNodesLatencyIsMeasured() {
    Latencies latencies = new Latencies();
    assertTrue(latencies.begin(A) && latencies.begin(B));
    assertFalse(latencies.begin(A), "it is under way");
    latencies.finish(B, 1);
    assertEquals(A, latencies.choose(B, A));
    latencies.finish(A, Latencies.NONE);
    assertEquals(B, latencies.choose(null, A));
  }

  @Test
  void latencyMeasurementIsIgnoredIfTheNodeFailedWhileItWasMeasured() {
    Latencies latencies = new Latencies();
    latencies.begin(A);
    latencies.set(A, Latencies.NONE);
    latencies.finish(A, 1);
    assertEquals(B, latencies.choose(A, B));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void highLatencyLeaderIsUsedOnlyWithPreferLeader(boolean prefersLeader) throws Exception {
    try (FakeNode near = new FakeNode(request -> new Reply(200, "{\"position\":\"1\"}"));
        FakeNode far = new FakeNode(request -> new Reply(200, "{\"position\":\"2\"}"))) {
      String status =
          """
          {"ready":true,"leaderId":"2","members":[{"nodeId":"2","clientAddress":"%s"}]}"""
              .formatted(far.address());
      AtomicInteger statusRequests = new AtomicInteger();
      near.at(STATUS_PATH, exchange -> FakeNode.respond(exchange, status));
      far.at(
          STATUS_PATH,
          exchange -> {
            LockSupport.parkNanos(400_000_000);
            FakeNode.respond(exchange, status);
            statusRequests.incrementAndGet();
          });

      JetonClient.Builder builder = JetonClient.builder(near.address(), far.address());
      try (JetonClient client = (prefersLeader ? builder.preferLeader(true) : builder).build()) {
        // Each stub node returns a different position, which shows where the call went. Wait until
        // the client uses the expected node, and the slow node has served the four status requests
        // of a latency measurement.
        while (client.tenant("acme").position() != (prefersLeader ? 2 : 1)
            || statusRequests.get() < 4) {
          Thread.sleep(20);
        }
      }
    }
  }

  @Test
  void connectionIsClosedAfterLatencyMeasurement() throws Exception {
    try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      Credentials none = new Credentials(null, null, null, null);
      URI node = Endpoint.of("127.0.0.1:" + server.getLocalPort(), false);
      Transport transport = new Transport(none, Duration.ofSeconds(30));
      transport.closeIdleConnection(node, STATUS_PATH, 120_000);
      try (Socket connection = server.accept()) {
        connection.setSoTimeout(30_000);
        InputStream in = connection.getInputStream();
        in.skipNBytes(1);
        connection
            .getOutputStream()
            .write("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}".getBytes());
        assertTrue(new String(in.readAllBytes()).contains(STATUS_PATH));
      }
      transport.close();
    }
  }
}

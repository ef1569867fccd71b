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

/** Which node a client uses. */
@Timeout(60)
class NodesTest {
  private static final String STATUS = "/admin/v1/ClusterService/GetStatus";
  private static final URI A = URI.create("http://a:1");
  private static final URI B = URI.create("http://b:1");
  private static final URI C = URI.create("http://c:1");

  @Test
  void aNearLeaderComesFirstThenTheCurrentNodeThenTheNearest() {
    Distances distances = new Distances();
    assertEquals(C, distances.choose(B, C), "no node has a distance");
    distances.set(A, 1_000_000);
    distances.set(B, 6_000_000);
    distances.set(C, 6_000_001);
    assertEquals(B, distances.choose(B, A));
    assertEquals(B, distances.choose(C, B));
    assertEquals(B, distances.choose(null, B));
    assertEquals(A, distances.choose(C, C));
  }

  @Test
  void theCurrentNodesMeasurementIsAwaited() {
    Distances distances = new Distances();
    assertTrue(distances.begin(A) && distances.begin(B));
    assertFalse(distances.begin(A), "it is under way");
    distances.finish(B, 1);
    assertEquals(A, distances.choose(B, A));
    distances.finish(A, Distances.NONE);
    assertEquals(B, distances.choose(null, A));
  }

  @Test
  void aNodeThatWasLeftDuringItsMeasurementHasNoDistance() {
    Distances distances = new Distances();
    distances.begin(A);
    distances.set(A, Distances.NONE);
    distances.finish(A, 1);
    assertEquals(B, distances.choose(A, B));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aFarLeaderIsUsedOnlyOnDemand(boolean isDemanded) throws Exception {
    try (FakeNode near = new FakeNode(request -> new Reply(200, "{\"position\":\"1\"}"));
        FakeNode far = new FakeNode(request -> new Reply(200, "{\"position\":\"2\"}"))) {
      String status =
          """
          {"ready":true,"leaderId":"2","members":[{"nodeId":"2","clientAddress":"%s"}]}"""
              .formatted(far.address());
      AtomicInteger asked = new AtomicInteger();
      near.at(STATUS, exchange -> FakeNode.respond(exchange, status));
      far.at(
          STATUS,
          exchange -> {
            LockSupport.parkNanos(400_000_000);
            FakeNode.respond(exchange, status);
            asked.incrementAndGet();
          });
      JetonClient.Builder builder = JetonClient.builder(near.address(), far.address());
      try (JetonClient client = (isDemanded ? builder.preferLeader(true) : builder).build()) {
        // Four calls belong to the measurement.
        while (client.tenant("acme").position() != (isDemanded ? 2 : 1) || asked.get() < 4) {
          Thread.sleep(20);
        }
      }
    }
  }

  @Test
  void aConnectionThatOnlyMeasuredIsClosed() throws Exception {
    try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
      Credentials none = new Credentials(null, null, null, null);
      URI node = Endpoint.of("127.0.0.1:" + server.getLocalPort(), false);
      Transport transport = new Transport(none, Duration.ofSeconds(30));
      transport.hangUp(node, STATUS, 120_000);
      try (Socket connection = server.accept()) {
        connection.setSoTimeout(30_000);
        InputStream in = connection.getInputStream();
        in.skipNBytes(1);
        connection
            .getOutputStream()
            .write("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}".getBytes());
        assertTrue(new String(in.readAllBytes()).contains(STATUS));
      }
      transport.close();
    }
  }
}

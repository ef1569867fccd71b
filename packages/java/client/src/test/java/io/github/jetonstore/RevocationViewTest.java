package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpExchange;
import io.github.jetonstore.FakeNode.Reply;
import java.io.IOException;
import java.lang.reflect.Field;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.NullAndEmptySource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests views and watches with streams that a healthy node of this release doesn't send. */
@Timeout(60)
class RevocationViewTest {
  private static final AccessClaims ALICE = AccessClaims.of("alice", "web");
  private static final Duration WAIT_TIMEOUT = Duration.ofSeconds(30);

  private final AtomicLong position = new AtomicLong(1);
  private final AtomicInteger positionRequests = new AtomicInteger();
  private final BlockingQueue<String> queries = new LinkedBlockingQueue<>();
  private final BlockingQueue<String> oneTimeEvents = new LinkedBlockingQueue<>();
  private final CountDownLatch disconnected = new CountDownLatch(1);
  private final FakeNode node = new FakeNode(request -> respondWithPosition());
  private final JetonClient client =
      JetonClient.builder(node.address()).onlyEndpoints(true).build();

  /**
   * The events that each new stream sends once, before it starts sending {@link #repeatedEvents}.
   */
  private volatile String initialEvents = snapshot(1);

  private volatile String repeatedEvents = heartbeatEvent(1);
  private volatile long pauseMs = 50;

  RevocationViewTest() throws IOException {
    node.at("/v1/WatchService/Watch", this::stream);
  }

  @AfterEach
  void stop() {
    client.close();
    node.close();
  }

  @Test
  void viewStaysStaleAndReconnectsInsteadOfSkippingAnUnknownEvent() throws Exception {
    initialEvents = snapshot(1) + "event: later\nid: c.2.0\ndata: {}\n\n";
    repeatedEvents = heartbeatEvent(2);
    position.set(2);
    try (RevocationView view = client.tenant("acme").view()) {
      queries.take();
      assertTrue(queries.take().endsWith("from=c.1.0"), "it continues before the event");
      await(() -> positionRequests.get() > 2);
      assertInstanceOf(Access.Stale.class, view.check(ALICE));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"{\"later\":{}}", "{\"suspended\":{\"later\":\"x\"}}"})
  void anUnknownChangeMakesTheViewStale(String change) throws Exception {
    try (RevocationView view = client.tenant("acme").view(Duration.ofHours(1))) {
      view.awaitFresh(WAIT_TIMEOUT);
      String event = "{\"at\":{\"position\":\"2\"},\"changes\":[" + change + "]}";
      repeatedEvents = "event: revocation\nid: c.2.0\ndata: " + event + "\n\n";
      await(() -> view.check(ALICE) instanceof Access.Stale);
    }
  }

  @Test
  void viewReconnectsIfItsEventStreamSendsOnlyCommentLines() throws Exception {
    repeatedEvents = ": no majority\n\n";
    RevocationView view = client.tenant("acme").view();
    queries.take();
    queries.take();
    view.close();
  }

  @Test
  void aViewRecoversAtARestoredClusterWithLowerPositions() throws Exception {
    position.set(1_000);
    try (RevocationView view = client.tenant("acme").view()) {
      await(() -> positionRequests.get() > 0);
      position.set(1);
      int before = positionRequests.get();
      await(() -> positionRequests.get() > before + 1);
      oneTimeEvents.add(snapshot(1));
      view.awaitFresh(WAIT_TIMEOUT);
    }
  }

  @Test
  void viewBecomesStaleWithoutHeartbeatsEvenIfAnotherClusterAnswersItsPolls() throws Exception {
    initialEvents = snapshot(40);
    repeatedEvents = heartbeatEvent(40);
    try (RevocationView view = client.tenant("acme").view()) {
      view.awaitFresh(WAIT_TIMEOUT);

      // Simulate a replaced cluster: position requests still succeed, but return 1 instead of 40,
      // and the stream sends no more heartbeats.
      repeatedEvents = ": silence\n\n";
      initialEvents = repeatedEvents;
      await(() -> view.check(ALICE) instanceof Access.Stale);
      int before = positionRequests.get();
      await(() -> positionRequests.get() > before + 1);
      assertInstanceOf(Access.Stale.class, view.check(ALICE));
    }
  }

  @Test
  void viewWithShortMaxStalenessBecomesFreshWithoutASecondHeartbeat() {
    initialEvents = snapshot(1) + heartbeatEvent(1);
    repeatedEvents = ": silence\n\n";
    try (RevocationView view = client.tenant("acme").view(Duration.ofSeconds(1))) {
      view.awaitFresh(WAIT_TIMEOUT);
    }
  }

  @Test
  void viewCannotDecideOnTokenOlderThanItsRetainedRevocations() {
    initialEvents = snapshot(1) + logout("bob", 2, 0);
    String limits =
        """
        ,"horizonUnixMs":"4000","horizonPosition":"50","formedUnixMs":"5000"}""";
    repeatedEvents = heartbeatEvent(2).replace("}", limits);
    try (RevocationView view = client.tenant("acme").view(Duration.ofHours(1))) {
      view.awaitFresh(WAIT_TIMEOUT);
      AccessClaims before = ALICE.withPosition(49);
      AccessClaims after = ALICE.withPosition(50);
      Instant clusterFormedAt = Instant.ofEpochMilli(5_000);
      assertInstanceOf(Access.Stale.class, view.check(before));
      assertInstanceOf(
          Access.Stale.class, view.check(after.withIssuedAt(clusterFormedAt.minusMillis(1))));
      assertInstanceOf(Access.Active.class, view.check(after));
      assertInstanceOf(Access.Active.class, view.check(before.withIssuedAt(clusterFormedAt)));
      assertInstanceOf(Access.Active.class, view.check(ALICE));
      assertInstanceOf(
          Access.Active.class, view.check(ALICE.withIssuedAt(Instant.ofEpochMilli(4_000))));
      assertInstanceOf(
          Access.Stale.class, view.check(ALICE.withIssuedAt(Instant.ofEpochMilli(3_999))));
      assertInstanceOf(
          Access.Denied.class, view.check(AccessClaims.of("bob", "web").withPosition(1)));
    }
  }

  @Test
  void viewStaysStaleUntilTheClusterHasSentAllEventsOfARevocation() throws Exception {
    repeatedEvents = logout("bob", 2, 0) + heartbeatEvent(2).replace("}", ",\"incomplete\":true}");
    try (RevocationView view = client.tenant("acme").view(Duration.ofHours(1))) {
      await(() -> isDenied(view, "bob"));
      int before = positionRequests.get();
      await(() -> positionRequests.get() > before + 1);
      assertInstanceOf(Access.Stale.class, view.check(ALICE));
      repeatedEvents = heartbeatEvent(2);
      view.awaitFresh(WAIT_TIMEOUT);
    }
  }

  @Test
  void viewStaysFreshWhileNoRevocationsOccur() throws Exception {
    pauseMs = 1_000;
    try (RevocationView view = client.tenant("acme").view()) {
      view.awaitFresh(WAIT_TIMEOUT);
      int before = positionRequests.get();
      await(() -> positionRequests.get() > before + 7 || !view.check(ALICE).isActive());
      assertTrue(positionRequests.get() > before + 7, "it became stale");
    }
  }

  @Test
  void aClosedViewClosesItsConnection() throws Exception {
    try (RevocationView view = client.tenant("acme").view()) {
      view.awaitFresh(WAIT_TIMEOUT);
    }
    disconnected.await();
  }

  @Test
  void viewDropsExpiredRevocationsOnlyWhenAHeartbeatConfirmsTheTime() throws Exception {
    long jumpedMs = Duration.ofDays(2).toMillis();
    initialEvents = snapshot(1) + logout("alice", 2, 0);
    repeatedEvents = logout("bob", 3, jumpedMs);
    try (RevocationView view = client.tenant("acme").view()) {
      await(() -> isDenied(view, "bob"));

      // The clock jump may make the stream time out, so a new stream must send the same events.
      initialEvents = repeatedEvents;
      advanceClock(Duration.ofSeconds(61));
      repeatedEvents = logout("carol", 4, jumpedMs) + logout("dave", 5, jumpedMs);
      await(() -> isDenied(view, "dave"));
      assertTrue(isDenied(view, "alice"), "the cluster has not confirmed that time");

      repeatedEvents = heartbeatEvent(5).replace("c.5.0", "c.5." + jumpedMs);
      await(() -> !isDenied(view, "alice"));
      assertTrue(isDenied(view, "dave"));
    }
  }

  @ParameterizedTest
  @NullAndEmptySource
  void watchRejectsNullOrEmptyCursor(String place) {
    assertThrows(IllegalArgumentException.class, () -> client.tenant("acme").watch(place));
  }

  private static boolean isDenied(RevocationView view, String subject) {
    return view.check(AccessClaims.of(subject, "web")) instanceof Access.Denied;
  }

  /** Advances the library's clock, as if the machine had been suspended. */
  private static void advanceClock(Duration time) throws ReflectiveOperationException {
    Field suspendedMs = MonotonicClock.class.getDeclaredField("suspendedMs");
    suspendedMs.setAccessible(true);
    synchronized (MonotonicClock.class) {
      suspendedMs.setLong(null, suspendedMs.getLong(null) + time.toMillis());
    }
  }

  /** Returns a logout event that expires after an hour. */
  private static String logout(String subject, long position, long atMs) {
    String event =
        """
        event: revocation
        id: c.%1$d.%2$d
        data: {"at":{"position":"%1$d","atUnixMs":"%2$d"},"untilUnixMs":"%3$d",\
        "changes":[{"cutoff":{"subject":"%4$s"}}]}

        """;
    return event.formatted(position, atMs, atMs + 3_600_000, subject);
  }

  private static String snapshot(long at) {
    return "event: snapshot\ndata: {}\n\n" + heartbeatEvent(at).replace("fresh", "complete");
  }

  private static String heartbeatEvent(long at) {
    return "event: fresh\nid: c.%d.0\ndata: {\"position\":\"%d\"}\n\n".formatted(at, at);
  }

  private Reply respondWithPosition() {
    Reply reply = new Reply(200, "{\"position\":\"" + position + "\"}");
    positionRequests.incrementAndGet();
    return reply;
  }

  private void stream(HttpExchange exchange) {
    queries.add(exchange.getRequestURI().getQuery());
    try (exchange) {
      exchange.sendResponseHeaders(200, 0);
      for (String text = initialEvents;
          ;
          text = oneTimeEvents.isEmpty() ? repeatedEvents : oneTimeEvents.remove()) {
        exchange.getResponseBody().write(text.getBytes());
        exchange.getResponseBody().flush();
        Thread.sleep(pauseMs);
      }
    } catch (IOException | InterruptedException e) {
      disconnected.countDown();
    }
  }

  private static void await(BooleanSupplier condition) throws InterruptedException {
    while (!condition.getAsBoolean()) {
      Thread.sleep(10);
    }
  }
}

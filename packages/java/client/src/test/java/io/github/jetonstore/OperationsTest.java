package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests every operation against a real node. */
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class OperationsTest {
  private static DevNode node;
  private static JetonClient client;
  private static Tenant tenant;

  @BeforeAll
  static void start() throws IOException {
    node = new DevNode();
    client = JetonClient.builder(node.address()).timeout(Duration.ofSeconds(30)).build();
    tenant = client.tenant("default");
  }

  @AfterAll
  static void stop() throws IOException {
    client.close();
    node.close();
  }

  private static Refusal.Code refusalCode(Answer<?> answer) {
    return assertInstanceOf(Answer.Refused.class, answer).refusal().code();
  }

  private static <T> IssuedToken<T> next(Answer<Rotation<T>> answer, Rotation.How how) {
    Rotation.Next<T> next = (Rotation.Next<T>) answer.orElseThrow();
    assertEquals(how, next.how());
    return next.issued();
  }

  @Test
  void takingARecordIsRefusedIfItWasConsumedOrHasExpired() throws Exception {
    Records records = tenant.records();
    RecordKey used = RecordKey.of("kept", "used");
    records.put(new NewRecord(used).value("v")).orElseThrow();
    records.consume(new Consumption(used).keepValue()).orElseThrow();
    assertEquals(Refusal.Code.ALREADY, refusalCode(records.take(used)));

    var keep =
        new ProcessBuilder(
            System.getenv("JETON"), "record", "kind", "set", "kept", "--keep-expired");
    keep.environment().put("JETON_ENDPOINTS", node.address());
    assertEquals(0, keep.start().waitFor());

    RecordKey old = RecordKey.of("kept", "old");
    records.put(new NewRecord(old).lifetime(Duration.ofSeconds(1))).orElseThrow();
    while (!records.get(old).orElseThrow().expired()) {
      Thread.sleep(100);
    }
    assertEquals(Refusal.Code.EXPIRED, refusalCode(records.take(old)));
  }

  @Test
  void incompatibleOptionsOfARefreshOrARecordWriteThrow() {
    RefreshToken token = tenant.tokens().issue(new NewFamily("ada", "web")).orElseThrow().token();
    RefreshContext adopting = new RefreshContext("web").adopt();
    assertThrows(
        IllegalArgumentException.class, () -> tenant.strict().tokens().refresh(token, adopting));
    tenant.tokens().refresh(token, adopting).orElseThrow();
    NewRecord both = new NewRecord(RecordKey.of("code", "both")).ifAbsent().ifVersion(7);
    assertThrows(JetonException.class, () -> tenant.records().put(both));
  }

  @Test
  void concurrentRefreshesRotateATokenOnceAndReturnTheSameSuccessor() {
    long position = tenant.position();
    IssuedToken<RefreshToken> login =
        tenant
            .tokens()
            .issue(
                new NewFamily("alice", "web")
                    .device("laptop")
                    .ip("10.0.0.7")
                    .attributes(Map.of("plan", "gold"))
                    .payload(new byte[] {1, 2})
                    .grace(Duration.ofSeconds(20))
                    .authenticatedAt(position)
                    .cap(new FamilyCap(3, FamilyCap.Scope.SUBJECT, FamilyCap.Policy.EVICT_OLDEST)))
            .orElseThrow();
    List<CompletableFuture<RefreshToken>> callers = new ArrayList<>();

    for (int caller = 0; caller < 20; caller++) {
      String presented = login.token().expose();
      callers.add(
          CompletableFuture.supplyAsync(
              () -> tenant.tokens().refresh(presented, "web").orElseThrow().token().orElseThrow()));
    }
    RefreshToken second = callers.get(0).join();
    callers.forEach(caller -> assertEquals(second, caller.join()));

    Family family = tenant.tokens().validate(second).orElseThrow();
    assertEquals("alice", family.subject());
    assertEquals("laptop", family.device());
    assertEquals("10.0.0.7", family.ip());
    assertEquals(Map.of("plan", "gold"), family.attributes());
    assertArrayEquals(new byte[] {1, 2}, family.payload());
    assertEquals(1, family.generation());
    assertEquals(Duration.ofSeconds(20), family.grace());
    assertTrue(family.ended().isEmpty());
    assertEquals(Refusal.Code.SPENT, refusalCode(tenant.tokens().validate(login.token())));
    assertEquals(
        Refusal.Code.CLIENT_MISMATCH, refusalCode(tenant.tokens().refresh(second.expose(), "app")));
    assertEquals(Refusal.Code.NOT_FOUND, refusalCode(tenant.tokens().refresh("no token", "web")));

    FamilyChange change = new FamilyChange(family.id(), family.version()).grace(Duration.ZERO);
    assertEquals(family.version() + 1, tenant.families().update(change).orElseThrow());
    assertEquals(Refusal.Code.VERSION_MISMATCH, refusalCode(tenant.families().update(change)));
    FamilyFilter ofAlice = new FamilyFilter().subject("alice");
    assertEquals(1, tenant.families().count(ofAlice).orElseThrow());
    assertEquals(List.of(family.id()), tenant.families().list(ofAlice).map(Family::id).toList());

    assertEquals(Done.DONE, tenant.tokens().touch(second).orElseThrow());
    assertEquals(
        RevocationResult.REVOKED, tenant.tokens().revoke(login.token(), "web").orElseThrow());
    Answer<Rotation<RefreshToken>> late = tenant.tokens().refresh(second.expose(), "web");
    Refusal.Revoked revocation =
        assertInstanceOf(Refusal.Revoked.class, ((Answer.Refused<?>) late).refusal());
    assertEquals(RevocationCause.TOKEN, revocation.cause());
    assertTrue(tenant.families().get(family.id()).orElseThrow().ended().isPresent());
  }

  @Test
  void presentingASpentTokenAfterItsGracePeriodRevokesTheFamily() {
    NewFamily family = new NewFamily("bob", "web").grace(Duration.ZERO);
    RefreshToken first = tenant.tokens().issue(family).orElseThrow().token();
    RefreshToken second =
        next(tenant.tokens().refresh(first, new RefreshContext("web")), Rotation.How.ROTATED)
            .token();
    Answer<?> reuse = tenant.tokens().refresh(first, new RefreshContext("web").ip("10.0.0.9"));
    Refusal.Reused reused =
        assertInstanceOf(Refusal.Reused.class, ((Answer.Refused<?>) reuse).refusal());
    assertTrue(reused.revoked());
    assertEquals(
        Refusal.Code.REVOKED, refusalCode(tenant.tokens().refresh(second.expose(), "web")));
  }

  @Test
  void repeatedRefreshOfOpaqueTokenKeepsCallersOwnSuccessorOnlyWithAdopt() {
    OpaqueToken first = OpaqueToken.random();
    tenant.tokens().issue(new NewFamily("carol", "web"), first).orElseThrow();
    OpaqueToken[] own = {OpaqueToken.random(), OpaqueToken.random(), OpaqueToken.random()};
    RefreshContext context = new RefreshContext("web").adopt();
    Tokens tokens = tenant.tokens();
    next(tokens.refresh(first, own[0], context), Rotation.How.ROTATED);
    assertEquals(
        own[1], next(tokens.refresh(first, own[1], context), Rotation.How.ADOPTED).token());
    RefreshContext strict = new RefreshContext("web");
    assertEquals(
        own[0], next(tokens.refresh(first, own[2], strict), Rotation.How.REPLAYED).token());
    assertEquals(1, tenant.families().get(own[1]).orElseThrow().generation());
  }

  @Test
  void replayedCodeRevokesItsFamily() {
    RecordKey code = RecordKey.of("code", "a code that nobody guesses");
    tenant
        .records()
        .put(
            new NewRecord(code)
                .value("openid")
                .lifetime(Duration.ofMinutes(1))
                .precondition("client", "web")
                .roots(Roots.NONE.withGrant("consent")))
        .orElseThrow();
    Consumption consumption = new Consumption(code).precondition("client", "web").revokeOnReplay();
    NewFamily family = new NewFamily("dave", "web").code(consumption);
    IssuedToken<RefreshToken> login = tenant.tokens().issue(family).orElseThrow();
    assertEquals("consent", tenant.families().get(login.familyId()).orElseThrow().grant());
    assertEquals(Refusal.Code.CODE_ALREADY, refusalCode(tenant.tokens().issue(family)));
    assertEquals(Refusal.Code.REVOKED, refusalCode(tenant.tokens().validate(login.token())));
  }

  @Test
  void recordsAreFoundChangedAndDeleted() {
    Records records = tenant.records();
    RecordKey key = RecordKey.of("client", "web");
    Instant end =
        Instant.now().plusSeconds(3_600).truncatedTo(java.time.temporal.ChronoUnit.MILLIS);
    byte[] sealed = records.seal(key, "{}".getBytes(), Opener.of("a key"));
    NewRecord record = new NewRecord(key).value(sealed).indexKey("example.com").expiresAt(end);
    assertEquals(1, records.put(record.ifAbsent()).orElseThrow());
    assertEquals(Refusal.Code.ALREADY_EXISTS, refusalCode(records.put(record)));

    RecordKey index = RecordKey.of("client", "example.com");
    StoredRecord found = records.newest(index).orElseThrow();
    assertEquals(key, found.key());
    assertEquals(Optional.of(end), found.expiresAt());
    assertArrayEquals(
        "{}".getBytes(), records.open(key, found.value(), Opener.of("a key")).orElseThrow());
    assertTrue(records.open(key, found.value(), Opener.of("another key")).isEmpty());
    assertEquals(2, records.update(new RecordChange(key).ifVersion(1).value("new")).orElseThrow());
    assertEquals(
        List.of("new"), records.find(index).map(stored -> new String(stored.value())).toList());
    records.deleteAll(index).orElseThrow();
    assertEquals(Refusal.Code.NOT_FOUND, refusalCode(records.get(key)));
    assertFalse(records.delete(key).orElseThrow());

    records.put(new NewRecord(key).value("first")).orElseThrow();
    StoredRecord first = records.get(key).orElseThrow();
    assertEquals("first", new String(records.take(key).orElseThrow().value()));
    assertEquals(Refusal.Code.NOT_FOUND, refusalCode(records.take(key)));
    records.put(new NewRecord(key).value("second")).orElseThrow();
    assertEquals(Refusal.Code.NOT_FOUND, refusalCode(records.delete(first)));
    assertEquals("second", new String(records.take(key).orElseThrow().value()));

    RecordKey proof = RecordKey.of("dpop", "7f3c");
    records.seenOnce(proof, "web", end).orElseThrow();
    assertEquals(Refusal.Code.REPLAY, refusalCode(records.seenOnce(proof, "web", end)));
  }

  @Test
  void endingSessionRevokesFamiliesAndReturnsClients() {
    Sessions sessions = tenant.sessions();
    NewSession session =
        new NewSession("a session's id", "erin").signIn(SignIn.with("pwd", "otp")).device("phone");
    sessions.create(session).orElseThrow();
    NewFamily bound = new NewFamily("erin", "web").session("a session's id");
    RefreshToken token = tenant.tokens().issue(bound).orElseThrow().token();
    sessions.touch(new SessionChange("a session's id").client("wiki")).orElseThrow();
    Session read = sessions.list("erin").toList().get(0);
    assertEquals(List.of("pwd", "otp"), read.signIn().orElseThrow().methods());
    assertEquals(2, read.clients());
    assertEquals(2, sessions.clients("a session's id").count());

    SessionEnd end = sessions.end("a session's id", "logout").orElseThrow();
    assertEquals(RevocationResult.REVOKED, end.result());
    assertEquals(2, end.clients().size());
    assertEquals(Refusal.Code.REVOKED, refusalCode(tenant.tokens().validate(token)));
    assertTrue(sessions.get("a session's id").orElseThrow().ended().isPresent());
  }

  @Test
  void stepsTakeEffectTogetherOrNotAtAll() {
    RecordKey consent = RecordKey.of("consent", "frank/web");
    Step<Long> store = Step.putRecord(new NewRecord(consent).value("openid"));
    Step<IssuedToken<RefreshToken>> login = Step.issue(new NewFamily("frank", "web"));
    Transaction once = new Transaction().when(When.recordAbsent(consent)).then(store, login);
    TransactionResult.Performed done = tenant.transact(once).orElseThrow();
    assertEquals(1, done.answer(store));
    assertEquals(done.position(), done.answer(login).position());
    tenant.tokens().validate(done.answer(login).token()).orElseThrow();
    assertEquals(0, tenant.transact(once).unmet().orElseThrow());

    Step<Long> late = Step.putRecord(new NewRecord(consent).ifVersion(7));
    TransactionResult stopped = tenant.transact(new Transaction().then(login, late));
    TransactionResult.Stopped failure = assertInstanceOf(TransactionResult.Stopped.class, stopped);
    assertEquals(late, failure.step());
    assertEquals(Refusal.Code.VERSION_MISMATCH, failure.refusal().code());
    assertEquals(1, tenant.families().list(new FamilyFilter().subject("frank")).count());
  }

  @Test
  void revocationIsDeliveredToBothARevocationViewAndAWatcher() throws Exception {
    IssuedToken<RefreshToken> login =
        tenant.tokens().issue(new NewFamily("grace", "web")).orElseThrow();
    AccessClaims claims = AccessClaims.of("grace", "web").withPosition(login.position());
    try (RevocationView view = tenant.view();
        RevocationWatch watch = tenant.watch()) {
      view.awaitFresh(Duration.ofSeconds(30));
      assertTrue(view.check(claims).isActive());

      Iterator<RevocationNotice> notices = watch.iterator();
      // The watch connects when iteration begins.
      CompletableFuture<RevocationNotice> first = CompletableFuture.supplyAsync(notices::next);
      RevokeWhere where = new RevokeWhere().subject("grace").reason("logout");
      assertEquals(1, tenant.revocations().count(where).orElseThrow().families());

      long position = 0;
      while (!first.isDone()) {
        // Repeat the revocation until the watch reports it, because the watch may not have
        // connected yet.
        position = tenant.revocations().revoke(where).position();
        Thread.onSpinWait();
      }

      RevocationNotice notice = first.join();
      RevocationChange.Cutoff cutoff =
          assertInstanceOf(RevocationChange.Cutoff.class, notice.changes().get(0));
      assertEquals("grace", cutoff.subject());

      view.awaitFresh(position, Duration.ofSeconds(30));
      Access.Denied denied = assertInstanceOf(Access.Denied.class, view.check(claims));
      assertEquals(Access.Basis.POSITION, denied.basis());
      Access clusterDecision = tenant.access().check(claims).orElseThrow();
      assertEquals(denied, clusterDecision);
      try (RevocationWatch again = tenant.watch(notice.place())) {
        tenant.revocations().revoke(where).orElseThrow();
        assertTrue(again.iterator().next().position() > notice.position());
      }
    }
  }

  @Test
  void viewAcceptsMaxStalenessOfOneHour() {
    try (RevocationView view = tenant.view(Duration.ofHours(1))) {
      view.awaitFresh(Duration.ofSeconds(10));
    }
  }

  @Test
  void watchThatIsClosedDuringASnapshotMissesNoRevocationWhenResumed() {
    List<Long> missing = new ArrayList<>();
    for (String subject : List.of("ivan", "judy")) {
      RevokeWhere where = new RevokeWhere().subject(subject);
      missing.add(tenant.revocations().revoke(where).position());
    }

    String place;
    try (RevocationWatch watch = tenant.watch(RevocationFeed.SNAPSHOT)) {
      RevocationNotice first = watch.iterator().next();
      assertEquals(RevocationNotice.Snapshot.FIRST, first.snapshot());

      missing.remove(first.position());
      place = first.place();
    }
    try (RevocationWatch watch = tenant.watch(place)) {
      // Revoke one more user. That notice arrives last, and ends the loop below.
      long last = tenant.revocations().revoke(new RevokeWhere().subject("kim")).position();

      for (RevocationNotice notice : watch) {
        missing.remove(notice.position());
        if (notice.position() == last) {
          break;
        }
      }
    }
    assertEquals(List.of(), missing);
  }

  @Test
  void transactionGuardedByALockWritesOnlyWhileTheLeaseIsHeld() {
    Locks locks = tenant.locks();
    try (Lease lease = locks.acquire("nightly").orElseThrow()) {
      assertEquals(Refusal.Code.HELD, refusalCode(locks.acquire("nightly")));
      assertEquals(lease.fence(), locks.get("nightly").orElseThrow().fence());

      NewLease blockingRequest = new NewLease("nightly").waiting(Duration.ofSeconds(30));
      CompletableFuture<Lease> waiting =
          CompletableFuture.supplyAsync(() -> locks.acquire(blockingRequest).orElseThrow());
      lease.onLost(Thread.currentThread()::interrupt);
      lease.check();
      assertTrue(lease.release());
      assertThrows(JetonException.class, lease::check);

      try (Lease next = waiting.join()) {
        assertTrue(next.fence() > lease.fence());
        Step<Long> guarded = Step.putRecord(new NewRecord(RecordKey.of("plan", "p")).value("1"));
        tenant.transact(new Transaction().when(When.held(next)).then(guarded)).orElseThrow();
        TransactionResult late =
            tenant.transact(new Transaction().when(When.held(lease)).then(guarded));
        assertEquals(0, late.unmet().orElseThrow());
      }
    }
  }

  @Test
  void vaultRefreshesExpiredTokenAndRedactsFailureMessage() {
    Vault vault = tenant.vault("a secret of at least 16 bytes".getBytes());
    vault.put("git/bob", UpstreamTokens.of("a1", Instant.EPOCH, "r1"));
    Vault.Refresh failing =
        current -> {
          throw new IllegalStateException("words with a secret");
        };
    JetonException failed = assertThrows(JetonException.class, () -> vault.get("git/bob", failing));
    assertEquals("REFRESH_FAILED", failed.reason());
    assertFalse(failed.getMessage().contains("secret"), failed.getMessage());
  }

  @Test
  void vaultSecretCanBeRotatedDuringRefreshes() {
    byte[] old = "the old one, of 128 random bits".getBytes();
    byte[] fresh = "the new one, of 128 random bits".getBytes();
    for (int round = 0; round < 5; round++) {
      String name = "replaced " + round;
      AtomicInteger refreshes = new AtomicInteger();
      Vault.Refresh refresh =
          current -> {
            String spent = current.orElseThrow().refreshToken().orElseThrow();
            assertEquals("r" + refreshes.get(), spent);
            return UpstreamTokens.of("a", Instant.now(), "r" + refreshes.incrementAndGet());
          };
      UpstreamTokens expired = UpstreamTokens.of("a", Instant.now(), "r0");
      tenant.vault(old).put(name, expired, Roots.NONE.withGrant(name));

      // Each phase lists the vault configurations that run side by side during a secret rotation.
      List<List<Vault>> phases =
          List.of(
              List.of(tenant.vault(old), tenant.vault(old, fresh)),
              List.of(tenant.vault(old, fresh), tenant.vault(fresh, old)),
              List.of(tenant.vault(fresh, old)),
              List.of(tenant.vault(fresh, old), tenant.vault(fresh)));

      for (List<Vault> together : phases) {
        together.stream()
            .map(vault -> CompletableFuture.supplyAsync(() -> vault.get(name, refresh)))
            .toList()
            .forEach(CompletableFuture::join);
      }
      tenant.revocations().revoke(new RevokeWhere().grant(name)).orElseThrow();
      assertThrows(JetonException.class, () -> tenant.vault(fresh).get(name, refresh));
    }
  }

  @Test
  void conflictingOrImplausibleRevocationCriteriaThrowOnlyOnAStrictTenant() {
    Revocations strict = tenant.strict().revocations();
    for (RevokeWhere where :
        List.of(
            new RevokeWhere().subject("mia").subject("max"),
            new RevokeWhere().attributes(Map.of("org", "a")).attributes(Map.of("org", "b")),
            new RevokeWhere().subject("mia").createdBefore(Instant.ofEpochMilli(1_900_000_000)))) {
      assertThrows(IllegalArgumentException.class, () -> strict.revoke(where));

      tenant.revocations().count(where).orElseThrow();
    }
    RevokeWhere where = new RevokeWhere().subject("mia").subject("mia").reason("a").reason("b");
    where.attributes(Map.of("org", "a")).attributes(Map.of("role", "b"));
    assertEquals(Map.of("org", "a", "role", "b"), where.json().map("attributes"));
    strict.count(where).orElseThrow();
  }

  @Test
  void accessTokenIsRevokedEvenIfItsExpiryIsGivenInSecondsInsteadOfMillis() {
    Instant early = Instant.ofEpochMilli(1_900_000_000);
    assertEquals(
        RevocationResult.REVOKED, tenant.access().revoke("early", "web", early).orElseThrow());
  }

  @Test
  void retriedLoginReturnsTheSameTokenAndEvictsNoOtherLogin() {
    FamilyCap cap = new FamilyCap(2, FamilyCap.Scope.SUBJECT, FamilyCap.Policy.EVICT_OLDEST);
    NewFamily family = new NewFamily("retrying-user", "web").cap(cap);
    RefreshToken earlier = tenant.tokens().issue(family).orElseThrow().token();
    Tenant idempotent = tenant.withRequestId(RandomBytes.generate(16));
    Step<IssuedToken<RefreshToken>> login = Step.issue(family);
    RefreshToken token = idempotent.perform(login).orElseThrow().token();
    assertEquals(token, idempotent.perform(login).orElseThrow().token());
    tenant.tokens().validate(token).orElseThrow();
    tenant.tokens().validate(earlier).orElseThrow();
  }

  @Test
  void retriedWriteTakesEffectOnce() {
    Tenant idempotent = tenant.withRequestId(new byte[16]);
    NewRecord record = new NewRecord(RecordKey.of("note", "n")).value("1");
    assertEquals(idempotent.records().put(record), idempotent.records().put(record));
    assertEquals(
        Refusal.Code.NAME_REUSED, refusalCode(idempotent.records().put(record.value("2"))));
    Records strict = idempotent.strict().records();
    assertEquals(
        "NAME_REUSED", assertThrows(JetonException.class, () -> strict.put(record)).reason());
    StoredRecord read =
        tenant
            .readingWithin(Duration.ofSeconds(60))
            .records()
            .get(RecordKey.of("note", "n"))
            .orElseThrow();
    assertEquals(1, read.version());
  }
}

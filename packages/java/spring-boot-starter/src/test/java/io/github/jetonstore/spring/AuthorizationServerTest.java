package io.github.jetonstore.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.springframework.test.util.ReflectionTestUtils.getField;
import static org.springframework.test.util.ReflectionTestUtils.setField;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.DevNode;
import io.github.jetonstore.JetonClient;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.RevokeWhere;
import io.github.jetonstore.Tenant;
import jakarta.servlet.FilterChain;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import java.net.HttpCookie;
import java.net.URLDecoder;
import java.time.Instant;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.mock.web.MockHttpSession;
import org.springframework.security.authentication.TestingAuthenticationToken;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.oauth2.jwt.Jwt;
import org.springframework.security.oauth2.jwt.JwtDecoder;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;

/** Tests a real Spring authorization server, with the starter and with Spring's own storage. */
@Timeout(300)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class AuthorizationServerTest {
  private static DevNode node;
  private static ConfigurableApplicationContext server;
  private static Tenant tenant;
  private static ConfigurableApplicationContext serverWithoutStarter;

  @BeforeAll
  static void start() throws Exception {
    node = new DevNode();
    server = TestServer.start(List.of(node.address()), "default");
    tenant = server.getBean(Tenant.class);
    serverWithoutStarter = TestServer.startStock();
  }

  @AfterAll
  static void stop() throws Exception {
    serverWithoutStarter.close();
    server.close();
    node.close();
  }

  @Test
  void starterDiffersFromSpringsOwnStorageOnlyAsDocumentedInQuickScenarios() throws Exception {
    Transcript expected = new Stories(serverWithoutStarter).runQuickScenarios();
    Map<String, String> documentedDifferences = Transcript.differencesInTheManual();
    documentedDifferences.keySet().retainAll(expected.situations());
    assertThat(expected.differences(new Stories(server).runQuickScenarios()))
        .containsExactlyInAnyOrderEntriesOf(documentedDifferences);
  }

  @Test
  @Tag("slow")
  void allScenariosDifferFromSpringExactlyAsDocumented() throws Exception {
    FutureTask<Transcript> expected = new FutureTask<>(new Stories(serverWithoutStarter)::all);
    new Thread(expected, "stories without the starter").start();
    Transcript actual = new Stories(server).all();
    assertThat(expected.get().differences(actual))
        .containsExactlyInAnyOrderEntriesOf(Transcript.differencesInTheManual());
  }

  @Test
  void resourceServersSeeARevocationAtOnce() throws Exception {
    Login login = new Login(server, "alice", "web");
    Login.Response tokens = login.tokens();
    Jwt jwt = server.getBean(JwtDecoder.class).decode(tokens.text("access_token"));
    AccessClaims claims =
        AccessClaims.of("alice", "web").withId(jwt.getId()).withPosition(tenant.position());
    assertTrue(tenant.access().check(claims).orElseThrow().isActive());
    login.revoke(tokens, "access_token");
    assertFalse(tenant.access().check(claims).orElseThrow().isActive());
  }

  @Test
  void operatorRevokesOneUserAndCanReadTheReason() throws Exception {
    Login carol = new Login(server, "carol", "reference");
    Login dave = new Login(server, "dave", "reference");
    Login.Response tokens = carol.tokens();
    Login.Response code = carol.authorize();
    Login.Response others = dave.tokens();
    jeton("revoke", "--subject", "carol", "--reason", "lost laptop");
    assertEquals("invalid_grant", carol.refresh(tokens).text("error"));
    assertEquals("invalid_grant", carol.exchange(code).text("error"));
    assertEquals("false", carol.introspect(tokens, "access_token").text("active"));
    assertEquals(200, dave.refresh(others).status());
    assertThat(jeton("why", "--subject", "carol")).contains("lost laptop");
  }

  @Test
  void browserMustLogInAgainAfterItsUsersLogout() throws Exception {
    Login login = new Login(server, "ivan", "web");
    tenant.logOut("ivan");
    assertThat(login.open("/oauth2/authoriz%65", login.authorizationRequest()).location())
        .doesNotContain("code=");
    assertThat(login.authorize().location()).endsWith("/login");
    login.submit("/login", "username", "ivan", "password", Login.PASSWORD);
    assertEquals(200, login.tokens().status());

    // A login form that was already open works at the first attempt.
    jeton("reauthenticate", "ivan");
    login.submit("/login", "username", "ivan", "password", Login.PASSWORD);
    assertEquals(200, login.tokens().status());
  }

  private static Login rememberedLogin(String path, String user) throws Exception {
    Login login = new Login(server, user, "web");
    login.submit(
        path + "/login", "username", user, "password", Login.PASSWORD, "remember-me", "on");
    return login;
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "/persistent"})
  void rememberMeCookieEndsWithItsUser(String path) throws Exception {
    Login bystander = rememberedLogin(path, "dave");
    for (String command :
        List.of("revoke --subject kim", "reauthenticate kim", "subject erase kim")) {
      Login login = rememberedLogin(path, "kim");
      assertEquals("kim", login.userAfterRestart(path, login.lastingCookies()));
      assertEquals("kim", login.userAfterRestart(path, login.lastingCookies()));
      List<HttpCookie> copy = login.lastingCookies();
      jeton(command.split(" "));
      assertEquals("nobody", login.user(), command);
      assertEquals("nobody", login.userAfterRestart(path, copy), command);
    }
    assertEquals("dave", bystander.userAfterRestart(path, bystander.lastingCookies()));
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "/persistent"})
  void rememberMeCookieWorksAgainAfterASuspensionIsLifted(String path) throws Exception {
    Login login = rememberedLogin(path, "lena");
    jeton("suspend", "--subject", "lena");
    List<HttpCookie> cookies = login.lastingCookies();
    assertEquals("nobody", login.userAfterRestart(path, cookies));
    assertEquals("nobody", login.userAfterRestart(path, cookies));
    jeton("resume", "--subject", "lena");
    assertEquals("lena", login.userAfterRestart(path, login.lastingCookies()));
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "/persistent"})
  void logoutEndsCopiesOfTheRememberMeCookie(String path) throws Exception {
    Login login = rememberedLogin(path, "mia");
    List<HttpCookie> copy = login.lastingCookies();
    login.submit(path + "/logout");
    assertEquals("nobody", login.userAfterRestart(path, copy));

    login = rememberedLogin(path, "mia");
    copy = login.lastingCookies();
    assertEquals("302, logged out", login.logOut(login.tokens()));
    assertEquals("nobody", login.userAfterRestart(path, copy));
  }

  @Test
  void cookiesAndSessionsOfEarlierReleasesWorkUntilALogout() throws Exception {
    Login login = new Login(server, "nina", "web");
    login.open("/pages/downgrade");
    assertEquals("nina", login.user());
    login.open("/pages/downgrade");
    tenant.logOut("nina");
    assertEquals("nobody", login.user());

    for (String user : List.of("nina", "olga")) {
      Login old = new Login(serverWithoutStarter, user, "web");
      old.submit("/login", "username", user, "password", Login.PASSWORD, "remember-me", "on");
      assertEquals(
          user.equals("nina") ? "nobody" : user, login.userAfterRestart("", old.lastingCookies()));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"now", "none"})
  void earlierFilterCanSaveANewLoginAfterALogoutButNotAnOlderLogin(String factor) throws Exception {
    String beforeLogout = Instant.now().toString();
    Login login = new Login(server, "fay", "web");
    tenant.logOut("fay");
    login.submit("/logout");
    for (String session : List.of("a new session", "a session whose login has ended")) {
      login.open("/pages/me", "early", "fay", "factor", factor);
      assertEquals("fay", login.user(), session);
      tenant.logOut("fay");
      assertEquals("nobody", login.user(), session);
    }
    for (String session : List.of("a session whose login has ended", "a new session")) {
      login.open("/pages/me", "early", "fay", "factor", beforeLogout);
      assertEquals("nobody", login.user(), session);
      login.submit("/logout");
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"now", "none"})
  void earlierFilterLogsInAtTheFirstAttempt(String factor) throws Exception {
    Login login = new Login(server, "faye", "web");
    tenant.logOut("faye");
    login.open("/pages/me", "early", "faye", "factor", factor, "only", "yes");
    assertEquals("faye", login.user(), "the session had a revoked login");

    login.submit("/logout");
    login.open("/pages/session");
    tenant.logOut("faye");
    login.open("/pages/me", "early", "faye", "factor", factor, "only", "yes");
    assertEquals("faye", login.user(), "the session is older than the logout");
  }

  @Test
  void earlierFilterDoesNotBypassASuspension() throws Exception {
    Login login = new Login(server, "flora", "web");
    jeton("suspend", "--subject", "flora");
    assertEquals("nobody", login.open("/pages/me", "early", "flora", "factor", "now").body());
  }

  @Test
  void tabKeepsItsSessionIfSpringRejectsTheCookieOfAParallelTab() throws Exception {
    Login first = rememberedLogin("/persistent", "greta");
    List<HttpCookie> cookies = first.lastingCookies();
    assertEquals("greta", first.userAfterRestart("/persistent", cookies));
    assertThat(new Login(server, "dave", "web").userAfterRestart("/persistent", cookies))
        .isNotEqualTo("greta");
    assertEquals("greta", first.user());
  }

  @Test
  void logoutEndsALoginMadeByAGetRequestEvenWhileThatRequestRuns() throws Exception {
    Login login = new Login(server, "dave", "web");
    login.submit("/logout");
    login.open("/pages/callback", "user", "paula", "overtaken", "yes");
    assertThat(login.authorize().location()).endsWith("/login");
    login.open("/pages/callback", "user", "paula");
    assertEquals("paula", login.user());
    tenant.logOut("paula");
    assertEquals("nobody", login.user());
  }

  @Test
  void suspensionHidesOnlyItsUserFromTheApplicationsPages() throws Exception {
    Login staying = new Login(server, "rita", "web");
    Login leaving = new Login(server, "rita", "web");
    Login shared = new Login(server, "rita", "web");
    tenant.logOut("sara");
    jeton("suspend", "--subject", "rita");
    assertEquals("nobody", staying.user());
    leaving.submit("/logout");
    shared.submit("/login", "username", "sara", "password", Login.PASSWORD);
    jeton("resume", "--subject", "rita");
    assertEquals("rita", staying.user());
    assertEquals("nobody", leaving.user());
    assertEquals("sara", shared.user());
  }

  @Test
  void failedRevocationCheckLeavesLoginUnchangedAndBlocksAuthorization() throws Exception {
    Tenant failing = server.getBean(JetonClient.class).tenant("missing").strict();
    var filter =
        new BrowserLoginFilter(
            () -> failing, AuthorizationServerSettings.builder()::build, Optional::empty);
    var request = new MockHttpServletRequest("GET", "/pages/me");
    var context = new SecurityContextImpl(new TestingAuthenticationToken("alice", ""));
    request.getSession().setAttribute("SPRING_SECURITY_CONTEXT", context);
    BrowserLogin.find(request).orElseThrow().complete(7, Optional.empty());
    FilterChain saveAgain =
        (wrapped, response) ->
            ((HttpServletRequest) wrapped)
                .getSession()
                .setAttribute("SPRING_SECURITY_CONTEXT", context);
    filter.doFilter(request, null, saveAgain);
    assertThat(BrowserLogin.find(request).flatMap(BrowserLogin::authenticatedAt)).contains(7L);
    request.setRequestURI("/oauth2/authorize");
    assertThrows(JetonException.class, () -> filter.doFilter(request, null, saveAgain));
  }

  /** What a request does with its session. A nested {@link #visit} is a parallel request. */
  private interface Page {
    void serve(HttpSession session) throws Exception;
  }

  /** Passes a page view with owned sessions through the filter, and returns the resulting login. */
  private static Optional<BrowserLogin> visit(Tenant checked, HttpSession session, Page page)
      throws Exception {
    var records = new SessionRecords(server.getBean(JetonOAuth2AuthorizationService.class));
    var filter =
        new BrowserLoginFilter(
            () -> checked,
            AuthorizationServerSettings.builder()::build,
            () -> Optional.of(records));
    var request = new MockHttpServletRequest("GET", "/pages/me");
    request.addHeader("Accept", "text/html");
    request.setSession(session);
    filter.doFilter(
        request,
        null,
        (wrapped, response) ->
            assertDoesNotThrow(() -> page.serve(((HttpServletRequest) wrapped).getSession())));
    return BrowserLogin.find(request);
  }

  private static Page saveLogin(String user) {
    var context = new SecurityContextImpl(new TestingAuthenticationToken(user, ""));
    return session -> session.setAttribute("SPRING_SECURITY_CONTEXT", context);
  }

  private static RecordKey logIn(HttpSession session, String user) throws Exception {
    Optional<BrowserLogin> login = visit(tenant, session, saveLogin(user));
    return RecordKey.of(SessionRecords.KIND, login.flatMap(BrowserLogin::recordId).orElseThrow());
  }

  @Test
  void failedCheckRefusesAnOwnedSessionButKeepsIt() throws Exception {
    Tenant failing = server.getBean(JetonClient.class).tenant("missing").strict();
    var session = new MockHttpSession();
    logIn(session, "vera");
    assertThrows(JetonException.class, () -> visit(failing, session, page -> {}));
    assertThat(visit(failing, new MockHttpSession(), page -> {})).isEmpty();
    assertThat(visit(tenant, session, page -> {})).isPresent();
  }

  @Test
  void sessionStaysEndedAfterTheClusterHasForgottenAnErasure() throws Exception {
    var session = new MockHttpSession();
    logIn(session, "wanda");
    jeton("subject", "erase", "wanda");
    // Move the login's position past the erasure, so that no revocation applies to the login. This
    // simulates a cluster that has forgotten the erasure.
    BrowserLogin.find(session).orElseThrow().complete(tenant.position(), Optional.empty());
    assertThat(visit(tenant, session, page -> {})).isEmpty();
  }

  @Test
  void slowRequestDoesNotRestoreALoginWhoseRecordWasDeleted() throws Exception {
    var session = new MockHttpSession();
    RecordKey key = logIn(session, "vera");
    visit(
        tenant,
        session,
        slow -> {
          tenant.records().delete(key).orElseThrow();
          saveLogin("vera").serve(slow);
        });
    assertThat(visit(tenant, session, page -> {})).isEmpty();
  }

  @ParameterizedTest
  @ValueSource(strings = {"gina", "hana"})
  void slowRequestDoesNotOverwriteANewerLogin(String newUser) throws Exception {
    var session = new MockHttpSession();
    logIn(session, "gina");
    visit(
        tenant,
        session,
        slow -> {
          tenant.logOut("gina");
          logIn(session, newUser);
          saveLogin("gina").serve(slow);
        });
    assertThat(visit(tenant, session, page -> {}).map(BrowserLogin::user)).contains(newUser);
  }

  /** Logs a user in, and starts a parallel request while the cluster stores her record. */
  private static Optional<BrowserLogin> doubleClick(String user, Page second) throws Exception {
    var parallel = new AtomicReference<FutureTask<Optional<BrowserLogin>>>();
    var session =
        new MockHttpSession() {
          // Start the parallel request from this method, because the starter calls it just before
          // it writes the login's record.
          @Override
          public int getMaxInactiveInterval() {
            var request = new FutureTask<>(() -> visit(tenant, this, second));
            if (parallel.compareAndSet(null, request)) {
              Thread thread = new Thread(request, "second click");
              thread.start();
              await()
                  .forever()
                  .until(() -> request.isDone() || thread.getState() == Thread.State.BLOCKED);
            }
            return super.getMaxInactiveInterval();
          }
        };
    logIn(session, user);
    return parallel.get().get();
  }

  @Test
  void secondClickSeesTheLoginThatTheFirstIsStoring() throws Exception {
    doubleClick(
        "hope", second -> assertThat(second.getAttribute("SPRING_SECURITY_CONTEXT")).isNotNull());
  }

  @Test
  void doubleClickCreatesOneLogin() throws Exception {
    assertThat(doubleClick("hedy", saveLogin("hedy"))).isPresent();
    assertThat(jeton("subject", "export", "hedy")).containsOnlyOnce("record_kind");
  }

  @Test
  void errorPageDoesNotSeeASuspendedUser() throws Exception {
    Login login = new Login(server, "hilda", "web");
    assertEquals("hilda", login.open("/pages/error").body());
    jeton("suspend", "--subject", "hilda");
    assertEquals("nobody", login.open("/pages/error").body());
  }

  @Test
  void parallelRequestDoesNotSeeALoginThatWasRevokedBeforeItWasSaved() throws Exception {
    var session = new MockHttpSession();
    visit(
        tenant,
        session,
        inProgress -> {
          tenant.logOut("iris");
          visit(
              tenant,
              session,
              parallel -> {
                saveLogin("iris").serve(inProgress);
                assertThat(parallel.getAttribute("SPRING_SECURITY_CONTEXT")).isNull();
              });
        });
  }

  @Test
  void loginRecordGetsItsSessionsTimeoutAndIsDeletedWithTheSession() throws Exception {
    var session = new MockHttpSession();
    RecordKey key = logIn(session, "vera");
    visit(tenant, session, page -> page.setMaxInactiveInterval(7200));
    assertThat(tenant.records().get(key).orElseThrow().value()).asString().isEqualTo("PT2H10M");
    visit(tenant, session, HttpSession::invalidate);
    assertThat(tenant.records().get(key).toOptional()).isEmpty();
  }

  @Test
  void revocationOfAnAddressEndsItsSessionsAndCodes() throws Exception {
    Login bystander = new Login(server, "dave", "web");
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    service.setOrigin(true);
    try {
      Login login = rememberedLogin("", "xena");
      Login.Response code = login.authorize();
      jeton("revoke", "--ip", "127.0.0.1");
      assertEquals("nobody", login.user());
      assertEquals("invalid_grant", login.exchange(code).text("error"));
      assertEquals("dave", bystander.user());
      login.submit("/login", "username", "xena", "password", Login.PASSWORD);
      assertEquals(200, login.refresh(login.tokens()).status());
    } finally {
      service.setOrigin(false);
    }
  }

  private static Login.Response exchangeToken(Login login, Login.Response tokens) throws Exception {
    return login.call(
        "token",
        "grant_type",
        "urn:ietf:params:oauth:grant-type:token-exchange",
        "subject_token",
        tokens.text("access_token"),
        "subject_token_type",
        "urn:ietf:params:oauth:token-type:access_token");
  }

  private static String claim(Login.Response tokens, String name) {
    return server.getBean(JwtDecoder.class).decode(tokens.text("access_token")).getClaim(name);
  }

  @Test
  void exceptedFamilyStillRefreshes() throws Exception {
    Login login = new Login(server, "edda", "web");
    Login.Response kept = login.tokens();
    Login.Response ended = login.tokens();
    jeton("revoke", "--subject", "edda", "--except-family", claim(kept, "jeton_family"));
    assertEquals("invalid_grant", login.refresh(ended).text("error"));
    Login.Response refreshed = login.refresh(login.refresh(kept));
    assertEquals(200, login.userInfo(refreshed, "access_token").status());
    tenant.logOut("edda");
    assertEquals("invalid_grant", login.refresh(refreshed).text("error"));
  }

  @Test
  void issuerRefusesAnAccessTokenThatWasRevokedByItsId() throws Exception {
    Login login = new Login(server, "finn", "web");
    Login.Response tokens = login.tokens();
    jeton("revoke", "--jti", claim(tokens, "jti"), "--client", "web");
    assertEquals("false", login.introspect(tokens, "access_token").text("active"));
    assertEquals(401, login.userInfo(tokens, "access_token").status());
    assertEquals(200, login.userInfo(login.refresh(tokens), "access_token").status());
  }

  @Test
  void chainOfExchangedTokensEndsWithItsFirstLogin() throws Exception {
    Login login = new Login(server, "gus", "web");
    Login service = new Login(server, "gus", "spa");
    Login.Response tokens = login.tokens();
    Login.Response first = exchangeToken(service, tokens);
    Login.Response second = exchangeToken(service, first);
    Login.Response unrelated = exchangeToken(service, login.tokens());
    assertEquals(claim(tokens, "jeton_family"), claim(second, "jeton_family"));
    login.revoke(tokens, "refresh_token");
    for (Login.Response ended : List.of(first, second)) {
      assertEquals("false", service.introspect(ended, "access_token").text("active"));
      assertEquals("invalid_grant", exchangeToken(service, ended).text("error"));
    }
    assertEquals("true", service.introspect(unrelated, "access_token").text("active"));
  }

  @Test
  void revocationOfAnAddressEndsAccessTokensWithoutARefreshToken() throws Exception {
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    service.setOrigin(true);
    try {
      Login login = new Login(server, "xia", "spa");
      Login.Response tokens = login.tokens();
      Login.Response exchanged = exchangeToken(login, tokens);
      Login.Response others = new Login(server, "dave", "spa").tokens();
      jeton("revoke", "--subject", "xia", "--ip", "127.0.0.1");
      for (Login.Response ended : List.of(tokens, exchanged)) {
        assertEquals("false", login.introspect(ended, "access_token").text("active"));
        assertEquals("invalid_grant", exchangeToken(login, ended).text("error"));
      }
      assertEquals(401, login.userInfo(tokens, "access_token").status());
      assertEquals(200, login.userInfo(others, "access_token").status());
    } finally {
      service.setOrigin(false);
    }
  }

  @Test
  void revocationOfAnAddressReachesResourceServersWithoutARefreshToken() throws Exception {
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    JwtDecoder decoder = server.getBean(JwtDecoder.class);
    service.setOrigin(true);
    try (var view = tenant.view()) {
      Jwt revoked = decoder.decode(new Login(server, "xuan", "spa").tokens().text("access_token"));
      Jwt other = decoder.decode(new Login(server, "dave", "spa").tokens().text("access_token"));
      jeton("revoke", "--subject", "xuan", "--ip", "127.0.0.1");
      var validator = new RevocationValidator(view);
      await().until(() -> validator.validate(revoked).hasErrors());
      assertFalse(validator.validate(other).hasErrors());
    } finally {
      service.setOrigin(false);
    }
  }

  @Test
  void revocationOfAnAddressEndsItsLoginsInProgress() throws Exception {
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    var session = new MockHttpSession();
    service.setOrigin(true);
    try {
      visit(
          tenant,
          session,
          inProgress -> {
            tenant
                .revocations()
                .revoke(new RevokeWhere().subject("ximena").ip("127.0.0.1"))
                .orElseThrow();
            saveLogin("ximena").serve(inProgress);
          });
      assertThat(visit(tenant, session, next -> next.getAttribute("SPRING_SECURITY_CONTEXT")))
          .isEmpty();
    } finally {
      service.setOrigin(false);
    }
  }

  @Test
  void revocationOfAnAddressEndsTheDeviceCodesThatItHasApproved() throws Exception {
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    service.setOrigin(true);
    try {
      Login login = new Login(server, "xola", "asking");
      Login.Response codes = login.call("device_authorization", "scope", "notes");
      String page = "/oauth2/device_verification";
      String code = codes.text("user_code");
      String state = login.open(page, "user_code", code).text("state");
      login.submit(
          page, "client_id", "asking", "scope", "notes", "state", state, "user_code", code);
      jeton("revoke", "--subject", "xola", "--ip", "127.0.0.1");
      String grant = "urn:ietf:params:oauth:grant-type:device_code";
      String[] poll = {"grant_type", grant, "device_code", codes.text("device_code")};
      assertEquals("invalid_grant", login.call("token", poll).text("error"));
    } finally {
      service.setOrigin(false);
    }
  }

  /**
   * Sends a request in which all calls for remember-me cookies fail, as if an outage began after
   * the check of the request's login. Returns the response's status.
   */
  private static int statusDuringOutage(Callable<Login.Response> request) throws Exception {
    useForCookies(server.getBean(JetonClient.class).tenant("missing").strict());
    try {
      return request.call().status();
    } finally {
      useForCookies(tenant.strict());
    }
  }

  private static void useForCookies(Tenant used) {
    for (Object services :
        (List<?>) getField(server.getBean(RememberMeFilter.class), "installed")) {
      setField(getField(services, "logins"), "tenant", used);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"/logout", "/persistent/logout", "/pages/logout", "/connect/logout"})
  void logoutFailsIfItsCookieCannotBeEndedAndCanBeRepeated(String page) throws Exception {
    String path = page.startsWith("/persistent") ? "/persistent" : "";
    Login login = rememberedLogin(path, "nora");
    List<HttpCookie> copy = login.lastingCookies();
    String hint = login.tokens().text("id_token");
    Callable<Login.Response> logout =
        () ->
            page.equals(path + "/logout")
                ? login.submit(page)
                : login.open(page, "id_token_hint", hint);
    assertEquals(503, statusDuringOutage(logout));
    assertThat(logout.call().status()).isIn(200, 302);
    assertEquals("nobody", login.userAfterRestart(path, copy));
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "/persistent"})
  void loginFailsAndKeepsTheFormerCookieIfTheNewOneCannotBeStored(String path) throws Exception {
    Login login = rememberedLogin(path, "nell");
    String former = login.lastingCookies().get(0).getValue();
    String[] form = {"username", "nell", "password", Login.PASSWORD, "remember-me", "on"};
    assertEquals(503, statusDuringOutage(() -> login.submit(path + "/login", form)));
    assertEquals(former, login.lastingCookies().get(0).getValue());
    assertEquals("nell", login.userAfterRestart(path, login.lastingCookies()));
  }

  @Test
  void logoutFailsIfItsSessionsRecordCannotBeDeleted() throws Exception {
    var records = new SessionRecords(server.getBean(JetonOAuth2AuthorizationService.class));
    var filter =
        new BrowserLoginFilter(
            () -> tenant, AuthorizationServerSettings.builder()::build, () -> Optional.of(records));
    var request = new MockHttpServletRequest("POST", "/logout");
    logIn(request.getSession(), "nia");
    Tenant failing = server.getBean(JetonClient.class).tenant("missing").strict();
    FilterChain logout =
        (wrapped, output) -> {
          setField(records, "records", failing.records());
          ((HttpServletRequest) wrapped).getSession().invalidate();
          ((HttpServletResponse) output).sendRedirect("/login?logout");
        };
    var response = new MockHttpServletResponse();
    new OutageFilter()
        .doFilter(request, response, (same, output) -> filter.doFilter(same, output, logout));
    assertEquals(503, response.getStatus());
  }

  @Test
  void userInfoAndLogoutEndpointsReportAnOutageAs503() throws Exception {
    Login login = new Login(server, "noel", "web");
    Login.Response tokens = login.tokens();
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    Tenant working = service.tenant();
    setField(service, "tenant", server.getBean(JetonClient.class).tenant("missing").strict());
    try {
      assertEquals(503, login.userInfo(tokens, "access_token").status());
      assertEquals(
          503, login.open("/connect/logout", "id_token_hint", tokens.text("id_token")).status());
    } finally {
      setField(service, "tenant", working);
    }
    assertEquals("noel", login.user());
  }

  @Test
  void revokedCookieWithoutRecordsIsNotTreatedAsTheft() throws Exception {
    Login login = rememberedLogin("/persistent", "opal");
    List<HttpCookie> revoked = login.lastingCookies();
    // Leave the cookie as a logout of all users does, without affecting the other tests' users.
    tenant.logOut("opal");
    String value = new String(Base64.getDecoder().decode(revoked.get(0).getValue()), UTF_8);
    String id = "series=" + URLDecoder.decode(value.split(":")[0], UTF_8);
    assertTrue(
        tenant.records().delete(RecordKey.of(RememberedLogins.KNOWN_KIND, id)).orElseThrow());

    Login phone = rememberedLogin("/persistent", "opal");
    assertEquals("nobody", login.userAfterRestart("/persistent", revoked));
    assertEquals("nobody", login.userAfterRestart("/persistent", revoked));
    assertEquals("opal", phone.userAfterRestart("/persistent", phone.lastingCookies()));
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "/persistent"})
  void logoutEndsSessionsThatItsCookieHasRestored(String path) throws Exception {
    Login login = rememberedLogin(path, "yara");
    Login phone = rememberedLogin(path, "yara");
    assertEquals("yara", phone.userAfterRestart(path, phone.lastingCookies()));
    Login thief = new Login(server, "dave", "web");
    assertEquals("yara", thief.userAfterRestart(path, login.lastingCookies()));
    login.submit(path + "/logout");
    assertEquals("nobody", thief.user());
    assertEquals("yara", phone.user());
  }

  @ParameterizedTest
  @ValueSource(strings = {Login.PASSWORD, "mistyped"})
  void restoredSessionSurvivesEnteringAPassword(String password) throws Exception {
    Login login = rememberedLogin("", "yara");
    login.userAfterRestart("", login.lastingCookies());
    login.submit("/login", "username", "yara", "password", password, "remember-me", "on");
    assertEquals("yara", login.user());
  }

  @Test
  void switchOfUsersEndsTheFormerUsersCookie() throws Exception {
    Login login = rememberedLogin("", "yara");
    login.submit("/login", "username", "zoe", "password", Login.PASSWORD);
    assertEquals("zoe", login.user());
    tenant.logOut("zoe");
    assertEquals("nobody", login.user());
  }

  @Test
  void loginDuringASuspensionStaysRefused() throws Exception {
    jeton("suspend", "--subject", "abby");
    Login login = rememberedLogin("", "abby");
    jeton("resume", "--subject", "abby");
    assertEquals("nobody", login.user());
  }

  @ParameterizedTest
  @ValueSource(strings = {"cleo", "dora"})
  void refusedLoginOfASuspendedUserKeepsTheBrowsersRememberMeLogin(String suspended)
      throws Exception {
    Login login = rememberedLogin("", "cleo");
    jeton("suspend", "--subject", suspended);
    login.submit("/login", "username", suspended, "password", Login.PASSWORD, "remember-me", "on");
    jeton("resume", "--subject", suspended);
    assertEquals("cleo", login.user());
  }

  @Test
  void historyListsALoginOnceAfterItsCodeIsExchanged() throws Exception {
    var service = server.getBean(JetonOAuth2AuthorizationService.class);
    service.setOrigin(true);
    try {
      assertEquals(200, new Login(server, "elsa", "web").tokens().status());
      assertThat(jeton("why", "elsa")).containsOnlyOnce("of elsa at web");
      tenant.logOut("elsa");
      assertThat(jeton("why", "elsa")).containsOnlyOnce(" at web ");
    } finally {
      service.setOrigin(false);
    }
  }

  @Test
  void loginFailsIfTheUserNameIsNotAValidSubject() throws Exception {
    for (String user : List.of("x".repeat(257), "a\tb")) {
      Login login = new Login(server, user, "web");
      assertEquals(
          503, login.submit("/login", "username", user, "password", Login.PASSWORD).status());
      assertEquals("nobody", login.user());
    }
  }

  @Test
  @Tag("slow")
  void withoutOwnedSessionsAnyNameWorksAndLogoutsStillApply() throws Exception {
    try (var unowned = TestServer.start(List.of(node.address()), "default", false)) {
      Login login = new Login(unowned, "bella", "web");
      assertEquals("bella", login.user());
      assertThat(jeton("subject", "export", "bella")).doesNotContain(SessionRecords.KIND);
      tenant.logOut("bella");
      assertEquals("nobody", login.user());
      login.submit("/login", "username", "a\tb", "password", Login.PASSWORD, "remember-me", "on");
      assertEquals("a\tb", login.userAfterRestart("", login.lastingCookies()));
    }
  }

  @Test
  void impersonationEndsWithEitherUser() throws Exception {
    Login login = new Login(server, "admin", "web");
    login.submit("/login/impersonate", "username", "tina");
    assertEquals("tina", login.user());
    tenant.logOut("tina");
    assertEquals("admin", login.user());
    login.submit("/login/impersonate", "username", "tina");
    assertEquals("tina", login.user());
    tenant.logOut("admin");
    login.submit("/logout/impersonate");
    assertEquals("nobody", login.user());
  }

  @Test
  void consentSurvivesAReauthenticationButEndsWhenItsUserIsErased() throws Exception {
    Login login = new Login(server, "uma", "asking");
    String state = login.authorize().text("state");
    login.submit("/oauth2/authorize", "client_id", "asking", "scope", "notes", "state", state);
    jeton("reauthenticate", "uma");
    assertEquals(200, new Login(server, "uma", "asking").tokens().status());
    jeton("subject", "erase", "uma");
    assertThat(new Login(server, "uma", "asking").authorize().body()).contains("Consent required");
  }

  @Test
  void browserStaysLoggedInAfterTheRevocationOfOneClient() throws Exception {
    Login login = new Login(server, "judy", "web");
    jeton("revoke", "--subject", "judy", "--client", "web");
    assertEquals(200, login.tokens().status());
    assertThat(jeton("why", "judy", "--output=json"))
        .as("jeton.origin is off")
        .doesNotContain("127.0.0.1");
  }

  @Test
  void aSuspendedUserIsRefusedAtTheAuthorizationEndpoint() throws Exception {
    Login login = new Login(server, "frank", "web");
    jeton("suspend", "--subject", "frank");
    assertEquals(400, login.authorize().status());
  }

  @Test
  void revocationDuringSuspensionPersistsAfterResume() throws Exception {
    Login login = new Login(server, "heidi", "web");
    Login.Response revoked = login.tokens();
    Login.Response kept = login.tokens();
    Login.Response code = login.authorize();
    Jwt jwt = server.getBean(JwtDecoder.class).decode(revoked.text("access_token"));
    jeton("suspend", "--subject", "heidi");
    assertEquals("false", login.introspect(kept, "access_token").text("active"));
    assertEquals(200, login.revoke(revoked, "access_token").status());
    assertEquals(200, login.revoke(code, "code").status());

    Login otherClient = new Login(server, "dave", "reference");
    assertEquals("invalid_client", otherClient.revoke(kept, "access_token").text("error"));
    assertEquals("302, logged out", login.logOut(kept));
    jeton("resume", "--subject", "heidi");

    assertThat(login.authorize().location()).doesNotContain("code=");
    AccessClaims claims = AccessClaims.of("heidi", "web").withId(jwt.getId());
    assertFalse(tenant.access().check(claims).orElseThrow().isActive());
    assertEquals("false", login.introspect(revoked, "access_token").text("active"));
    assertEquals("invalid_grant", login.exchange(code).text("error"));
    assertEquals("true", login.introspect(kept, "access_token").text("active"));
  }

  @Test
  void submittingTheConsentFormTwiceAtOnceCreatesExactlyOneLogin() throws Exception {
    Login login = new Login(server, "grace", "asking");
    String[] form = {
      "client_id", "asking", "scope", "notes", "state", login.authorize().text("state")
    };
    int logins = 0;
    for (Login.Response answer :
        ConcurrentClients.all(2, () -> login.submit("/oauth2/authorize", form))) {
      assertThat(answer.status()).isIn(302, 400);

      logins += answer.status() == 302 && login.exchange(answer).status() == 200 ? 1 : 0;
    }
    assertEquals(1, logins);
  }

  @Test
  void erasingUserRemovesLogoutHintsOfEndedLogins() throws Exception {
    Login login = new Login(server, "erin", "web");
    Login.Response tokens = login.tokens();
    login.revoke(tokens, "refresh_token");
    assertThat(jeton("subject", "export", "erin")).contains(LogoutHint.KIND);
    jeton("subject", "erase", "erin");
    assertThat(jeton("subject", "export", "erin")).doesNotContain("spring:");
    assertEquals("400, logged out", login.logOut(tokens));
  }

  private static String jeton(String... arguments) throws Exception {
    ProcessBuilder command = new ProcessBuilder(arguments).redirectErrorStream(true);
    command.command().add(0, System.getenv("JETON"));
    command.command().add("--tenant=default");
    command.environment().keySet().removeIf(name -> name.startsWith("JETON"));
    command.environment().put("JETON_ENDPOINTS", node.address());
    Process process = command.start();
    String printed = new String(process.getInputStream().readAllBytes());
    assertEquals(0, process.waitFor(), printed);
    return printed;
  }

  @Test
  void theClusterIsHealthy() {
    JetonHealthIndicator health = server.getBean(JetonHealthIndicator.class);
    assertEquals(Status.UP, health.health().getStatus());
    Tenant missing = server.getBean(io.github.jetonstore.JetonClient.class).tenant("missing");
    assertEquals(Status.DOWN, new JetonHealthIndicator(missing).health().getStatus());
  }
}

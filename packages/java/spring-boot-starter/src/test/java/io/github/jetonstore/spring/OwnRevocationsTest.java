package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.jetonstore.DevNode;
import io.github.jetonstore.Tenant;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import org.apache.catalina.connector.RequestFacade;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/** Tests that a request's own revocation spares its new login, and no other. */
@Timeout(300)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class OwnRevocationsTest {
  private static DevNode node;
  private static ConfigurableApplicationContext server;

  private final String user = UUID.randomUUID().toString();

  @BeforeAll
  static void start() throws Exception {
    node = new DevNode();
    server = TestServer.start(List.of(node.address()), "default");
    server.getBean(JetonOAuth2AuthorizationService.class).setOrigin(true);
  }

  @AfterAll
  static void stop() throws Exception {
    server.close();
    node.close();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "user logout login",
        "logout login user",
        "reauthenticate logout login",
        "address logout login",
        "user new-id save",
        "user invalidate save",
        "user new-id save save user"
      })
  void passwordChangeKeepsOnlyItsOwnBrowser(String steps) throws Exception {
    Login other = new Login(server, user, "web");
    Login own = new Login(server, user, "web");
    run(own, steps);
    assertEquals("nobody", other.user());
    assertEquals(user, own.user());
    assertEquals(200, own.tokens().status());
    server.getBean(Tenant.class).logOut(user);
    assertEquals("nobody", own.user());
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "user",
        "save user",
        "user save",
        "address save",
        "save user new-id",
        "logout login logout user",
        "user other:user logout login",
        "other:user address logout login",
        "other:user client logout login",
        "other:user stranger logout login",
        "other:address network logout login",
        "other:address older logout login",
        "other:address device logout login",
        "logout login other:user address"
      })
  void browserIsLoggedOut(String steps) throws Exception {
    Login login = new Login(server, user, "web");
    run(login, steps);
    assertEquals("nobody", login.user());
  }

  @ParameterizedTest
  @CsvSource({"'', before", "'', after", "/persistent, before", "/persistent, after"})
  void formLoginKeepsItsSessionAndCookie(String path, String when) throws Exception {
    assertFormLoginEndsOnlyOthers(server, path, when);
  }

  @Test
  @Tag("slow")
  void formLoginKeepsItsSessionAndCookieWithoutOwners() throws Exception {
    try (var unowned = TestServer.start(List.of(node.address()), "default", false)) {
      assertFormLoginEndsOnlyOthers(unowned, "", "before");
      assertFormLoginEndsOnlyOthers(unowned, "", "after");
    }
  }

  @ParameterizedTest
  @CsvSource({"earlier logout login, true", "logout login earlier, true", "earlier save, false"})
  void newLoginOutlastsARevocationThatMatchesOnlyTheOldOne(String steps, boolean staysLoggedIn)
      throws Exception {
    Login login = new Login(server, user, "web");
    // These requests keep the time apart from both logins.
    login.tokens();
    String time = Instant.now().toString();
    login.tokens();
    assertEquals(
        200, login.open("/pages/steps", "username", user, "steps", steps, "time", time).status());
    assertEquals(staysLoggedIn ? user : "nobody", login.user());
  }

  @Test
  void logoutEndsALoginFromAnInstanceWhoseClockIsAhead() throws Exception {
    Login login = new Login(server, user, "web");
    String ahead = Instant.now().plusSeconds(600).toString();
    assertEquals(user, login.open("/pages/me", "early", user, "factor", ahead).body());
    run(login, "save-again user");
    assertEquals("nobody", login.user());
  }

  @Test
  void backgroundTaskCanLogOutAfterItsRequestHasEnded() throws Exception {
    Login login = new Login(server, user, "web");
    var recycled = new RequestFacade(null);
    RequestContextHolder.setRequestAttributes(new ServletRequestAttributes(recycled));
    try {
      server.getBean(Tenant.class).logOut(user);
    } finally {
      RequestContextHolder.resetRequestAttributes();
    }
    assertEquals("nobody", login.user());
  }

  @Test
  void logoutEndsALoginThatItsRequestHasRestoredFromACookie() throws Exception {
    Login login = new Login(server, user, "web");
    login.submit("/login", "username", user, "password", Login.PASSWORD, "remember-me", "on");
    login.restart(login.lastingCookies());
    run(login, "save user");
    assertEquals("nobody", login.user());
  }

  @ParameterizedTest
  @CsvSource({"client, true", "other:user client, false", "user, false"})
  void codeOutlastsOnlyTheRevocationOfItsClient(String steps, boolean isIssued) throws Exception {
    Login login = new Login(server, user, "web");
    Login.Response earlier = login.tokens();
    Login.Response response =
        login.open("/pages/steps", "username", user, "steps", steps + " code");
    assertEquals(isIssued, response.status() == 200);
    assertEquals("invalid_grant", login.refresh(earlier).text("error"));
  }

  private void assertFormLoginEndsOnlyOthers(
      ConfigurableApplicationContext application, String path, String when) throws Exception {
    Login other = new Login(application, user, "web");
    Login own = new Login(application, user, "web");
    String[] form = {
      "username", user, "password", Login.PASSWORD, "remember-me", "on", when, "user"
    };
    own.submit(path + "/login", form);
    var cookies = own.lastingCookies();
    assertEquals("nobody", other.user());
    assertEquals(user, own.user());
    assertEquals(user, own.userAfterRestart(path, cookies));
  }

  private void run(Login login, String steps) throws Exception {
    assertEquals(200, login.open("/pages/steps", "username", user, "steps", steps).status());
  }
}

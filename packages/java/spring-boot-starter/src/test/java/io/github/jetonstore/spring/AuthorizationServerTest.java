package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.DevNode;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.Environment;
import org.springframework.security.oauth2.jwt.Jwt;
import org.springframework.security.oauth2.jwt.JwtDecoder;

/** Clients of a real Spring authorization server. */
@Timeout(180)
@EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
class AuthorizationServerTest {
  private static DevNode node;
  private static ConfigurableApplicationContext server;
  private static Tenant tenant;
  private static Login login;

  @BeforeAll
  static void start() throws Exception {
    node = new DevNode();
    server = TestServer.start(List.of(node.address()), "default");
    tenant = server.getBean(Tenant.class);
    login = new Login(port(server));
  }

  static int port(ConfigurableApplicationContext server) {
    return server.getBean(Environment.class).getProperty("local.server.port", Integer.class);
  }

  @AfterAll
  static void stop() throws Exception {
    server.close();
    node.close();
  }

  @Test
  void parallelRefreshesRotateOnceAndAllTheirAccessTokensAreActive() throws Exception {
    String first = login.exchange(login.code()).text("refresh_token");
    for (Login.Answer answer : Crowd.refresh(login, first)) {
      // With other stores, all but one of these would be unknown.
      assertTrue(login.isActive(answer.text("access_token")));
    }
    assertEquals(1, tenant.families().get(OpaqueToken.of(first)).orElseThrow().generation());
  }

  @Test
  void revocationsAreInForceAtOnce() throws Exception {
    Login.Answer tokens = login.exchange(login.code());
    Jwt jwt = server.getBean(JwtDecoder.class).decode(tokens.text("access_token"));
    AccessClaims claims =
        AccessClaims.of("alice", "web").withId(jwt.getId()).withPosition(tenant.position());
    assertTrue(tenant.access().check(claims).orElseThrow().isActive());
    login.token("/oauth2/revoke", Map.of("token", tokens.text("access_token")));
    assertFalse(login.isActive(tokens.text("access_token")));
    // Resource servers decide by its claims.
    assertFalse(tenant.access().check(claims).orElseThrow().isActive());
    Login.Answer next = login.refresh(tokens.text("refresh_token"));
    assertEquals(200, next.status());
    login.token("/oauth2/revoke", Map.of("token", tokens.text("refresh_token")));
    assertFalse(login.isActive(next.text("access_token")));
    assertEquals(400, login.refresh(next.text("refresh_token")).status());
  }

  @Test
  void clientsGetTokensOfTheirOwn() throws Exception {
    Login.Answer tokens =
        login.token("/oauth2/token", Map.of("grant_type", "client_credentials", "scope", "notes"));
    assertTrue(login.isActive(tokens.text("access_token")));
  }

  @Test
  void theClusterIsHealthy() {
    JetonHealthIndicator health = server.getBean(JetonHealthIndicator.class);
    assertEquals(Status.UP, health.health().getStatus());
    Tenant missing = server.getBean(io.github.jetonstore.JetonClient.class).tenant("missing");
    assertEquals(Status.DOWN, new JetonHealthIndicator(missing).health().getStatus());
  }
}

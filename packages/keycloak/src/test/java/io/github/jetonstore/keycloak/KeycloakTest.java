package io.github.jetonstore.keycloak;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.jetonstore.Cluster;
import io.github.jetonstore.JetonClient;
import io.github.jetonstore.RevokeWhere;
import io.github.jetonstore.json.JsonObject;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A real Keycloak on three nodes. */
@Timeout(1_200)
class KeycloakTest {
  private static Cluster cluster;
  private static KeycloakServer keycloak;

  @BeforeAll
  static void start() throws Exception {
    cluster = new Cluster();
    keycloak = new KeycloakServer(cluster.endpoints());
  }

  @AfterAll
  static void stop() throws Exception {
    keycloak.close();
    cluster.close();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "aRemovedKeyIsFreeAgain",
        "tabsOfABrowserLogInTogether",
        "sessionsEndByTheRealmsSettings",
        "sessionsAreFoundAndChanged",
        "sessionsOfOneRequestAreNeverStored",
        "offlineSessionsOutliveTheOthers",
        "sessionsInKeycloaksDatabaseContinue",
        "aChangeUndoesNoRevocation",
        "anOfflineSessionUndoesNoRevocation",
        "aMoveFromTheDatabaseUndoesNoRevocation",
      })
  void itIsAsKeycloakExpects(String name) throws Exception {
    assertEquals("passed", keycloak.run(name));
  }

  @Test
  void nothingIsLostOrWonTwiceWhileTheLeaderIsKilled() throws Exception {
    FutureTask<String> failures = new FutureTask<>(() -> keycloak.run("noFailureIsLost"));
    new Thread(failures, "login failures").start();
    FutureTask<Void> kill =
        new FutureTask<>(
            () -> {
              cluster.kill(cluster.leader());
              return null;
            });
    new Thread(kill, "kills the leader").start();
    assertEquals("passed", keycloak.run("eachKeyHasOneWinner"));
    assertEquals("passed", failures.get());
    kill.get();
  }

  @Test
  void aLoginOutlivesKeycloakAndEndsWithItsUsersRevocation() throws Exception {
    JsonObject login =
        tokens(keycloak.post("token", "grant_type=password&username=alice&password=wonderland"));
    keycloak.restart();
    JsonObject next = tokens(refresh(login));
    String claims = next.text("access_token").split("\\.")[1];
    String subject = JsonObject.read(Base64.getUrlDecoder().decode(claims)).text("sub");
    try (JetonClient client = JetonClient.connect(cluster.endpoints().toArray(String[]::new))) {
      client.tenant("acme").revocations().revoke(new RevokeWhere().subject(subject)).orElseThrow();
    }
    assertEquals(400, refresh(next).statusCode());
  }

  private static HttpResponse<String> refresh(JsonObject tokens) throws Exception {
    return keycloak.post(
        "token", "grant_type=refresh_token&refresh_token=" + tokens.text("refresh_token"));
  }

  private static JsonObject tokens(HttpResponse<String> response) {
    assertEquals(200, response.statusCode(), response.body());
    return JsonObject.read(response.body().getBytes(StandardCharsets.UTF_8));
  }
}

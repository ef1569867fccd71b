package io.github.jetonstore.keycloak;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.jetonstore.Cluster;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Runs tests inside a real Keycloak. They control the order of concurrent operations and shift the
 * clock, which is impossible through Keycloak's HTTP API.
 */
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
        "sessionsExpireByRealmTimeouts",
        "raisedTimeoutsExtendOnlyActiveSessions",
        "sessionsAreFoundAndChanged",
        "transientSessionsAreNeverStored",
        "offlineSessionOutlivesOnlineSession",
        "offlineSessionOutlivesMaximumFamilyLifetime",
        "loginSupportsMoreClientsThanFitInOneTransaction",
        "anEndedSidIsNotUsedAgain",
        "updateDoesNotUndoRevocation",
        "offlineSessionDoesNotUndoRevocation",
        "migrationDoesNotUndoRevocation",
        "brokerLogoutFindsUnmigratedSession",
      })
  void providerCasePasses(String name) throws Exception {
    assertEquals("passed", keycloak.run(name));
  }

  @Test
  void countersAndSingleUseObjectsStayCorrectAcrossFailover() throws Exception {
    FutureTask<String> failures =
        new FutureTask<>(() -> keycloak.run("concurrentLoginFailuresAreAllCounted"));
    new Thread(failures, "login failures").start();
    FutureTask<Void> kill =
        new FutureTask<>(
            () -> {
              cluster.kill(cluster.leader());
              return null;
            });
    new Thread(kill, "kills the leader").start();
    assertEquals("passed", keycloak.run("singleUseObjectIsRemovedByExactlyOneCaller"));
    assertEquals("passed", failures.get());
    kill.get();
  }
}

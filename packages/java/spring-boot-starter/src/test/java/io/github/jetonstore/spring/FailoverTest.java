package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.jetonstore.Cluster;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.context.ConfigurableApplicationContext;

/** Tests a Spring authorization server while its cluster loses the leader. */
@Tag("cluster")
@Timeout(300)
class FailoverTest {
  @Test
  void parallelRefreshesSucceedWhileTheLeaderIsKilled() throws Exception {
    try (Cluster cluster = new Cluster();
        ConfigurableApplicationContext server = TestServer.start(cluster.endpoints(), "acme")) {
      Login login = new Login(server, "alice", "web");
      Login.Response first = login.tokens();
      FutureTask<Void> kill =
          new FutureTask<>(
              () -> {
                cluster.kill(cluster.leader());
                return null;
              });
      new Thread(kill, "kills the leader").start();
      List<Login.Response> responses = ConcurrentClients.refresh(login, first);
      kill.get();
      Tenant tenant = server.getBean(Tenant.class);
      OpaqueToken spent = OpaqueToken.of(first.text("refresh_token"));
      assertEquals(1, tenant.families().get(spent).orElseThrow().generation());
      assertEquals(200, login.refresh(responses.get(0)).status());
    }
  }
}

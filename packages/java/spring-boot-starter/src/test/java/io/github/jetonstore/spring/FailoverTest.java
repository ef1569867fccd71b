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

/** A Spring authorization server whose cluster loses its leader. */
@Tag("cluster")
@Timeout(300)
class FailoverTest {
  @Test
  void parallelRefreshesSucceedWhileTheLeaderIsKilled() throws Exception {
    try (Cluster cluster = new Cluster();
        ConfigurableApplicationContext server = TestServer.start(cluster.endpoints(), "acme")) {
      Login login = new Login(server, "alice", "web");
      Login.Answer first = login.tokens();
      FutureTask<Void> kill =
          new FutureTask<>(
              () -> {
                cluster.kill(cluster.leader());
                return null;
              });
      new Thread(kill, "kills the leader").start();
      List<Login.Answer> answers = Crowd.refresh(login, first);
      kill.get();
      Tenant tenant = server.getBean(Tenant.class);
      OpaqueToken spent = OpaqueToken.of(first.text("refresh_token"));
      assertEquals(1, tenant.families().get(spent).orElseThrow().generation());
      assertEquals(200, login.refresh(answers.get(0)).status());
    }
  }
}

package io.github.jetonstore.session;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.Cluster;
import io.github.jetonstore.DevNode;
import io.github.jetonstore.JetonClient;
import io.github.jetonstore.RevokeWhere;
import io.github.jetonstore.Tenant;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.session.FindByIndexNameSessionRepository;

/** Spring Session keeps its sessions in Jeton, through the Redis protocol. */
@Timeout(300)
class SpringSessionTest {
  private static final Map<String, String> SUBJECTS =
      Map.of(
          "JETON_REDIS_SUBJECTS",
          "prefix=spring:session: names=unique authentication.principal.username,"
              + "prefix=spring:session: names=unique authentication.principal.idToken.claims.sub");

  @Test
  void instancesShareSessionsAcrossFailover() throws Exception {
    try (Cluster cluster = new Cluster(SUBJECTS)) {
      String leader = cluster.leader();
      List<String> nodes = new ArrayList<>(cluster.endpoints());
      nodes.remove(leader);
      Map<String, Object> oneNode =
          Map.of("spring.data.redis.url", "redis://acme:any@" + nodes.get(0));

      // The client uses the first node that responds, which is the leader.
      nodes.add(0, leader);
      Map<String, Object> allNodes =
          Map.of(
              "spring.data.redis.sentinel.master", "jeton",
              "spring.data.redis.sentinel.nodes", String.join(",", nodes),
              "spring.data.redis.username", "acme",
              "spring.data.redis.password", "any");

      try (ConfigurableApplicationContext one = Shop.start(oneNode);
          ConfigurableApplicationContext other = Shop.start(allNodes)) {
        Browser browser = new Browser();
        assertEquals("to /login", browser.open(one, "/"));
        String before = browser.session();
        browser.signIn(other);
        assertNotEquals(before, browser.session());
        assertEquals("alice has 1", browser.open(one, "/"));
        assertEquals("alice has 2", browser.open(other, "/"));

        FutureTask<Void> kill =
            new FutureTask<>(
                () -> {
                  cluster.kill(leader);
                  return null;
                });
        new Thread(kill, "kills the leader").start();
        int last = 2;
        do {
          last = addItem(browser, other, last);
        } while (!kill.isDone());
        kill.get();
        last = addItem(browser, other, last);
        assertEquals("alice has " + (last + 1), browser.open(one, "/"));
        browser.signOut(other);
        assertEquals("to /login", browser.open(one, "/"));

        browser.signIn(one);
        assertEquals("alice has 1", browser.open(other, "/"));
        try (JetonClient client = JetonClient.connect(cluster.endpoints().toArray(String[]::new))) {
          RevokeWhere alice = new RevokeWhere().subject("alice");
          client.tenant("acme").revocations().revoke(alice).orElseThrow();

          Browser federated = new Browser();
          federated.signIn(one);
          assertEquals("bob", federated.open(one, "/federate"));
          assertEquals("bob has 1", federated.open(other, "/"));
          client.tenant("acme").logOut("bob");
          assertEquals("to /login", federated.open(other, "/"));
        }
        assertEquals("to /login", browser.open(one, "/"));
        assertEquals("to /login", browser.open(other, "/"));
      }
    }
  }

  /**
   * Adds an item to alice's basket, and returns the item count. Requests may fail during an
   * election, but must not log her out or lose an acknowledged item.
   */
  private static int addItem(Browser browser, ApplicationContext instance, int before)
      throws IOException, InterruptedException {
    while (true) {
      String page = browser.open(instance, "/");
      assertFalse(page.startsWith("to "), page);
      if (page.startsWith("alice has ")) {
        int now = Integer.parseInt(page.substring("alice has ".length()));
        assertTrue(now > before, page + ", after " + before);
        return now;
      }
    }
  }

  @Test
  void starterEndsSessionsWithoutAnySettingOfTheNodes() throws Exception {
    try (DevNode node = new DevNode();
        ConfigurableApplicationContext shop =
            Shop.start(
                Map.of(
                    "spring.data.redis.url",
                    "redis://" + node.address(),
                    "jeton.endpoints",
                    node.address(),
                    "jeton.secret",
                    "a secret that all instances have",
                    "jeton.owners",
                    "true"),
                StarterLogins.class)) {
      Tenant tenant = shop.getBean(Tenant.class);
      Browser browser = new Browser();
      browser.signIn(shop);
      assertEquals("alice has 1", browser.open(shop, "/"));
      tenant.logOut("alice");
      assertEquals("to /login", browser.open(shop, "/"));
      browser.signIn(shop);
      assertEquals("alice has 2", browser.open(shop, "/"));

      tenant.logOut("alice");
      browser.open(shop, "/?early=alice");
      assertEquals("alice has 3", browser.open(shop, "/"));
      browser.signOut(shop);
      assertEquals("to /login", browser.open(shop, "/"));
    }
  }

  @Test
  void theIndexedRepositoryFindsSessionsByTheirUser() throws Exception {
    try (DevNode node = new DevNode()) {
      Map<String, Object> indexed =
          Map.of(
              "spring.data.redis.url",
              "redis://" + node.address(),
              "spring.session.data.redis.repository-type",
              "indexed");

      try (ConfigurableApplicationContext shop = Shop.start(indexed)) {
        FindByIndexNameSessionRepository<?> sessions =
            shop.getBean(FindByIndexNameSessionRepository.class);
        Browser browser = new Browser();
        assertEquals("to /login", browser.open(shop, "/"));

        browser.signIn(shop);
        assertEquals("alice has 1", browser.open(shop, "/"));
        assertEquals(1, sessions.findByPrincipalName("alice").size());
        browser.signOut(shop);
        assertEquals(0, sessions.findByPrincipalName("alice").size());
      }
    }
  }
}

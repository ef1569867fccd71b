package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class RevokeWhereTest {
  @Test
  void emptyOrNullCriterionOfARevocationOrSuspensionIsRejected() {
    RevokeWhere where = new RevokeWhere().client("web");
    assertThrows(IllegalArgumentException.class, () -> where.attributes(Map.of()));
    Map<String, String> unknownPlan = Collections.singletonMap("plan", null);
    assertThrows(IllegalArgumentException.class, () -> where.attributes(unknownPlan));
    assertThrows(IllegalArgumentException.class, () -> SuspendableFormat.write(null));
  }

  @Test
  void logOutAllUsersAdvisesAnUpgradeOfOlderNodes() throws Exception {
    String problem =
        """
        {"reason": "UNDECODABLE_MESSAGE", "detail": "unrecognized field name 'allUsers'"}""";
    try (FakeNode node = new FakeNode(request -> new FakeNode.Reply(400, problem));
        JetonClient client = JetonClient.connect(node.address())) {
      JetonException error =
          assertThrows(JetonException.class, () -> client.tenant("acme").logOutAllUsers(""));
      assertEquals(
          "logOutAllUsers needs release 0.4.0: upgrade all nodes first", error.getMessage());
    }
  }

  /**
   * Java allows calling a static method on an instance. A static factory at the end of a builder
   * chain would silently discard the criteria set before it.
   */
  @Test
  void allStaticFactoriesAreDeprecated() {
    List<Method> factories =
        Stream.of(RevokeWhere.class.getMethods())
            .filter(method -> Modifier.isStatic(method.getModifiers()))
            .filter(method -> !method.isAnnotationPresent(Deprecated.class))
            .toList();
    assertEquals(List.of(), factories);
  }

  @Test
  @SuppressWarnings({"deprecation", "static"})
  void strictTenantRejectsBuilderChainThatDiscardsCriteria() {
    try (JetonClient client = JetonClient.builder("127.0.0.1:1").build()) {
      RevokeWhere all = new RevokeWhere().subject("alice").wholeTenant();
      Revocations revocations = client.tenant("acme").strict().revocations();
      assertThrows(IllegalArgumentException.class, () -> revocations.revoke(all));
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void recordsAndRedisKeysAreCounted(boolean exact) throws Exception {
    String answer =
        """
        {"position": "7",
         "matched": {"families": "1", "sessions": "2", "exact": %b,
                     "records": "3", "redisKeys": "4", "othersExact": %b}}"""
            .formatted(exact, !exact);

    try (FakeNode node = new FakeNode(request -> new FakeNode.Reply(200, answer));
        JetonClient client = JetonClient.builder(node.address()).preferLeader(false).build()) {
      RevokeWhere alice = new RevokeWhere().subject("alice");
      assertEquals(
          new RevocationSummary.Matched(1, 2, exact, 3, 4, !exact),
          client.tenant("acme").revocations().count(alice).orElseThrow());
    }
  }
}

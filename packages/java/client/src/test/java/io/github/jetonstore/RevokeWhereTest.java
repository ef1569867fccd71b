package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.NullAndEmptySource;
import org.junit.jupiter.params.provider.ValueSource;

class RevokeWhereTest {
  @ParameterizedTest
  @NullAndEmptySource
  void aMissingUserIsNotEverybody(String missing) {
    RevokeWhere all = new RevokeWhere().client("web");
    Exception refused = assertThrows(IllegalArgumentException.class, () -> all.subject(missing));
    assertTrue(refused.getMessage().startsWith("subject is empty"), refused.getMessage());
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void recordsAndRedisKeysAreCounted(boolean exact) throws Exception {
    String answer =
        """
        {"matched": {"families": "1", "sessions": "2", "exact": %b,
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

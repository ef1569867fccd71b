package io.github.jetonstore;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.FakeNode.Reply;
import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import org.junit.jupiter.api.Test;

class RecordsTest {
  private static Reply answerAsAnOlderRelease(JsonObject request) {
    for (String field : List.of("includeSuspended", "issuedAtUnixMs")) {
      if (request.has(field)) {
        String problem =
            """
            {"reason": "UNDECODABLE_MESSAGE", "outcomeKnown": true,
             "detail": "unrecognized field name '%s'; see /openapi.json"}""";
        return new Reply(400, problem.formatted(field));
      }
    }
    return new Reply(200, "{\"position\": \"7\", \"refusal\": {\"code\": \"CODE_NOT_FOUND\"}}");
  }

  @Test
  void aCallIsRepeatedWithoutTheFieldThatAnOlderNodeRejects() throws Exception {
    try (FakeNode node = new FakeNode(RecordsTest::answerAsAnOlderRelease);
        JetonClient client = JetonClient.builder(node.address()).preferLeader(false).build()) {
      Records records = client.tenant("acme").records();
      RecordKey key = RecordKey.of("proof", "a key");
      Instant issued = Instant.ofEpochSecond(1_800_000_000);
      assertEquals(7, records.includingSuspended().get(key).position());
      assertEquals(7, records.seenOnce(key, "web", issued.plusSeconds(60), issued).position());
      assertTrue(node.requests.get(0).flag("includeSuspended"));
      assertEquals(issued, node.requests.get(2).instant("issuedAtUnixMs"));
    }
  }
}

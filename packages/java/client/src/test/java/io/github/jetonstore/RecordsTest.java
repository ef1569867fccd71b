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
    for (String field :
        List.of("includeSuspended", "issuedAtUnixMs", "login", "reusedFrom", "undelivered")) {
      if (new String(request.write()).contains('"' + field + '"')) {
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
  void aWriteIsRepeatedWithoutItsAdvisoryFields() throws Exception {
    try (FakeNode node = new FakeNode(RecordsTest::answerAsAnOlderRelease);
        JetonClient client = JetonClient.builder(node.address()).preferLeader(false).build()) {
      Tenant tenant = client.tenant("acme");
      RecordKey key = RecordKey.of("session", "a key");
      Step<Long> put = Step.putRecord(new NewRecord(key).ifVersion(3).login("192.0.2.1"));
      tenant.transact(
          new Transaction().then(put, Step.deleteReusedRecord(key, new Origin("", ""))));
      JsonObject repeated = node.requests.get(1).objects("then").get(0).object("putRecord");
      assertEquals(3, repeated.number("version"));
      assertEquals(7, tenant.perform(put).position());
      assertEquals(7, tenant.tokens().markUndelivered(OpaqueToken.random()).position());
      assertEquals(6, node.requests.size());
    }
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

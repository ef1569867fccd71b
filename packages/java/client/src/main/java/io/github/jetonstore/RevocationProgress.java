package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;

/** A revocation by criteria. It is in force even while its sweep still marks what it revoked. */
public record RevocationProgress(Instant at, String reason, boolean sweeping) {
  static RevocationProgress of(JsonObject response) {
    JsonObject json = Step.outcome(response, "revocation");
    boolean sweeping = json.has("sweep") && !json.object("sweep").has("doneAtUnixMs");
    return new RevocationProgress(json.instant("atUnixMs"), json.text("reason"), sweeping);
  }
}

package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;

/**
 * The progress of a revocation by criteria. The revocation is in force even before its sweep
 * finishes.
 *
 * @param at the time of the revocation
 * @param reason your explanation, which the cluster returns when it later refuses an affected token
 *     or session. May be empty
 * @param sweeping whether the sweep is still marking the revoked items
 */
public record RevocationProgress(Instant at, String reason, boolean sweeping) {
  static RevocationProgress of(JsonObject response) {
    JsonObject json = Step.outcome(response, "revocation");
    boolean sweeping = json.has("sweep") && !json.object("sweep").has("doneAtUnixMs");
    return new RevocationProgress(json.instant("atUnixMs"), json.text("reason"), sweeping);
  }
}

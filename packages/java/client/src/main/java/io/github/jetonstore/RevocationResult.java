package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** What a revocation did. */
public enum RevocationResult {
  /** It is revoked from the answer's position on. */
  REVOKED,
  /** It was revoked before. */
  ALREADY,
  /** There was nothing to revoke, which is a success, too (RFC 7009). */
  UNKNOWN,
  /** A later release of the cluster has more results. */
  UNRECOGNIZED;

  static RevocationResult of(JsonObject response) {
    return Step.having(response, "result")
        .constant("result", RevocationResult.class, "REVOCATION_RESULT_");
  }
}

package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** The outcome of a revocation. */
public enum RevocationResult {
  /**
   * This call has revoked the token, family or session, with effect from {@link Answer#position}.
   */
  REVOKED,
  /** The token, family or session had already been revoked before this call. */
  ALREADY,
  /** There was nothing to revoke, which is a success, too (RFC 7009). */
  UNKNOWN,
  /** A value that was added in a later release of the cluster. */
  UNRECOGNIZED;

  static RevocationResult of(JsonObject response) {
    return Step.requireAnyField(response, "result")
        .constant("result", RevocationResult.class, "REVOCATION_RESULT_");
  }
}

package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;

/**
 * Checks and revokes access tokens. The cluster doesn't store them, and decides from their claims.
 */
public final class AccessTokens {
  private final Scope scope;

  AccessTokens(Scope scope) {
    this.scope = scope;
  }

  /**
   * Checks whether an access token was revoked or is suspended.
   *
   * @param token the token's claims
   * @return the decision, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Access> check(AccessClaims token) {
    return check(new AccessClaims[] {token}).map(answers -> answers.get(0));
  }

  /**
   * Checks several access tokens in one request.
   *
   * @param tokens the claims of 1 to 256 tokens
   * @return one decision per token, in the same order, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<List<Access>> check(AccessClaims... tokens) {
    List<JsonObject> claims = Arrays.stream(tokens).map(AccessClaims::json).toList();
    return scope.read(
        "RevocationService/CheckAccess",
        new JsonObject().put("tokens", claims),
        json -> decodeDecisions(json.objects("answers"), tokens.length));
  }

  /**
   * Revokes an access token until it expires (RFC 7009).
   *
   * @param id the token's {@code jti}
   * @param client the OAuth client's id
   * @param expiresAt the token's expiry. A time before 2001 is treated as the latest expiry that
   *     the tenant allows
   * @return the result of the revocation, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<RevocationResult> revoke(String id, String client, Instant expiresAt) {
    JsonObject request = new JsonObject().put("jti", id).put("client", client);
    if (JsonObject.requireNonNull("expiresAt", expiresAt).toEpochMilli() >= Scope.UNIX_MS_MIN) {
      request.put("expiresAtUnixMs", expiresAt);
    }
    return scope.change("RevocationService/RevokeAccessToken", request, RevocationResult::of);
  }

  /**
   * Reserves a status list entry for an access token that you are about to issue.
   *
   * @param claims the access token's claims
   * @param expiresAt the expiry of the token and its entry
   * @return the entry's location, or a refusal with {@code TENANT_UNKNOWN}, {@code NAME_REUSED} or
   *     {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<StatusPlace> track(AccessClaims claims, Instant expiresAt) {
    JsonObject request =
        new JsonObject().put("claims", claims.json()).put("expiresAtUnixMs", expiresAt);
    return scope.change("RevocationService/TrackAccessToken", request, StatusPlace::of);
  }

  private static List<Access> decodeDecisions(List<JsonObject> answers, int tokens) {
    if (answers.size() != tokens) {
      throw JetonException.malformed("it lacks a result for some tokens");
    }
    return answers.stream().map(AccessTokens::decodeDecision).toList();
  }

  private static Access decodeDecision(JsonObject json) {
    if (json.flag("active")) {
      return new Access.Active();
    }
    JsonObject denied = Step.outcome(json, "denied");
    JsonObject revoked = denied.object("revoked");
    return new Access.Denied(
        denied.constant("basis", Access.Basis.class, "BASIS_"),
        revoked.constant("cause", RevocationCause.class, "CAUSE_"),
        revoked.number("position"),
        revoked.instant("atUnixMs"));
  }
}

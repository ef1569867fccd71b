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

  /** Checks one token. */
  public Answer<Access> check(AccessClaims token) {
    return check(new AccessClaims[] {token}).map(answers -> answers.get(0));
  }

  /** Checks 1 to 256 tokens: an answer for each, in their order. */
  public Answer<List<Access>> check(AccessClaims... tokens) {
    List<JsonObject> claims = Arrays.stream(tokens).map(AccessClaims::json).toList();
    return scope.read(
        "RevocationService/CheckAccess",
        new JsonObject().put("tokens", claims),
        json -> answers(json.objects("answers"), tokens.length));
  }

  /**
   * Revokes a token by its {@code jti} (RFC 7009), until it has expired. An expiry before 2001
   * stands for the latest one that the tenant allows.
   */
  public Answer<RevocationResult> revoke(String id, String client, Instant expiresAt) {
    JsonObject request = new JsonObject().put("jti", id).put("client", client);
    if (JsonObject.given("expiresAt", expiresAt).toEpochMilli() >= Scope.UNIX_MS_MIN) {
      request.put("expiresAtUnixMs", expiresAt);
    }
    return scope.change("RevocationService/RevokeAccessToken", request, RevocationResult::of);
  }

  /** Gives a token that you are about to issue its place in a status list, until it expires. */
  public Answer<StatusPlace> track(AccessClaims claims, Instant expiresAt) {
    JsonObject request =
        new JsonObject().put("claims", claims.json()).put("expiresAtUnixMs", expiresAt);
    return scope.change("RevocationService/TrackAccessToken", request, StatusPlace::of);
  }

  private static List<Access> answers(List<JsonObject> answers, int tokens) {
    if (answers.size() != tokens) {
      throw JetonException.malformed("not every token was judged");
    }
    return answers.stream().map(AccessTokens::access).toList();
  }

  private static Access access(JsonObject json) {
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

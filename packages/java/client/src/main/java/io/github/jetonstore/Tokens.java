package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** Issues, exchanges, checks and revokes refresh tokens. */
public final class Tokens {
  private final Scope scope;

  Tokens(Scope scope) {
    this.scope = scope;
  }

  /** Creates a family, and issues its first token. */
  public Answer<IssuedToken<RefreshToken>> issue(NewFamily family) {
    return scope.perform(Step.issue(family));
  }

  /** The same with a first token that your server has generated. */
  public Answer<IssuedToken<OpaqueToken>> issue(NewFamily family, OpaqueToken first) {
    return scope.perform(Step.issue(family, first));
  }

  /**
   * Exchanges what a client sent for its successor. However many callers present one token at once,
   * in any processes, it is rotated once, and all of them get the identical successor.
   */
  public Answer<Rotation<RefreshToken>> refresh(String token, RefreshContext context) {
    return RefreshToken.read(token).map(it -> refresh(it, context)).orElseGet(Tokens::noToken);
  }

  /** The same for a client that has proved no key. */
  public Answer<Rotation<RefreshToken>> refresh(String token, String client) {
    return refresh(token, new RefreshContext(client));
  }

  /** The same for a token at hand. */
  public Answer<Rotation<RefreshToken>> refresh(RefreshToken token, RefreshContext context) {
    return scope.perform(Step.refresh(token, context));
  }

  /** Exchanges an opaque token for a successor that your server has generated. */
  public Answer<Rotation<OpaqueToken>> refresh(
      OpaqueToken token, OpaqueToken successor, RefreshContext context) {
    return scope.perform(Step.refresh(token, successor, context));
  }

  /**
   * The family of a token, if it is the newest of an active family. It changes and detects nothing.
   */
  public Answer<Family> validate(String token) {
    return Token.parse(token).map(this::validate).orElseGet(Tokens::noToken);
  }

  /** The same for a token at hand. */
  public Answer<Family> validate(Token token) {
    JsonObject request = new JsonObject().put("token", token.presented());
    return scope.read(
        "TokenService/Validate", request, json -> Family.of(Step.outcome(json, "active")));
  }

  /** Confirms that the client has received a token: its predecessor soon loses its grace. */
  public Answer<Done> touch(Token token) {
    return scope.perform(Step.touch(token));
  }

  /** Revokes the family of what a client sent (RFC 7009), even if that token is spent. */
  public Answer<RevocationResult> revoke(String token, String client) {
    return Token.parse(token)
        .map(parsed -> revoke(parsed, client))
        .orElseGet(() -> new Answer.Accepted<>(RevocationResult.UNKNOWN, 0));
  }

  /** The same for a token at hand. */
  public Answer<RevocationResult> revoke(Token token, String client) {
    JsonObject request = new JsonObject().put("token", token.presented()).put("client", client);
    return scope.change("RevocationService/RevokeToken", request, RevocationResult::of);
  }

  /** What can't be a token is refused like a forged one. Nobody needs to be asked. */
  private static <T> Answer<T> noToken() {
    return new Answer.Refused<>(
        new Refusal.Other(Refusal.Code.NOT_FOUND, "the text is no token"), 0);
  }
}

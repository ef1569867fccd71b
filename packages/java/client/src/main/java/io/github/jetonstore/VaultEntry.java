package io.github.jetonstore;

import io.github.jetonstore.json.Json;
import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;

/**
 * Tokens as a vault stores them, in the format that clients in all languages share.
 *
 * @param fence the fencing token of the lease under which the tokens were stored
 * @param roots the record's roots, which are not serialized
 */
record VaultEntry(UpstreamTokens tokens, long fence, Roots roots) {
  /** A placeholder for an entry that doesn't exist. */
  static final VaultEntry NONE = new VaultEntry(UpstreamTokens.of("", null), 0, Roots.NONE);

  /** How long before its expiry a token is refreshed. */
  private static final Duration REFRESH_MARGIN = Duration.ofSeconds(30);

  byte[] write() {
    Map<String, Object> json = new LinkedHashMap<>();
    json.put("accessToken", tokens.accessToken());
    // Never store an expiry of 0, which release 0.2.0 reads as "never expires".
    json.put(
        "expiresAt", tokens.expiresAt().map(at -> Math.max(1, at.toEpochMilli())).orElse(null));
    json.put("refreshToken", tokens.refreshToken().orElse(null));
    json.put("fence", Long.toUnsignedString(fence));
    Map<String, Object> rest = new LinkedHashMap<>(tokens.rest());
    rest.entrySet().removeIf(member -> !isJson(member));
    json.put("rest", rest.isEmpty() ? null : rest);
    return Json.write(json);
  }

  /**
   * Returns whether an extra field of the token response can be stored as JSON. Fields that can't
   * are dropped, so that they don't prevent saving the tokens.
   */
  private static boolean isJson(Map.Entry<String, Object> member) {
    try {
      return Json.read(Json.write(Map.of("rest", Map.ofEntries(member)))) != null;
    } catch (RuntimeException | StackOverflowError e) {
      return false;
    }
  }

  /**
   * Encodes a failed refresh for the callers that wait for its result. Leaves out the exception's
   * message, which may contain a token.
   */
  static byte[] failed(Throwable error) {
    return new JsonObject().put("failed", error.getClass().getSimpleName()).write();
  }

  /** Throws {@code REFRESH_FAILED} if the shared result of a refresh describes a failure. */
  static void throwIfFailed(byte[] result) {
    JsonObject json = JsonObject.read(result);
    if (json.has("failed")) {
      String message = "the upstream token was not refreshed: " + json.text("failed");
      throw new JetonException("REFRESH_FAILED", message, true, true);
    }
  }

  static VaultEntry read(byte[] text, Roots roots) {
    JsonObject json = JsonObject.read(text);
    UpstreamTokens tokens =
        new UpstreamTokens(
            json.text("accessToken"),
            Optional.of(json.instant("expiresAt")).filter(at -> json.has("expiresAt")),
            Optional.of(json.text("refreshToken")),
            json.object("rest").members());
    return new VaultEntry(tokens, json.number("fence"), roots);
  }

  /** Returns the entry after a refresh. A token that the response omits keeps its old value. */
  VaultEntry after(UpstreamTokens issued, long newFence) {
    Optional<String> refreshToken = issued.refreshToken().or(tokens::refreshToken);
    if (issued.accessToken().isEmpty()) {
      issued.refreshToken().orElseThrow(() -> new IllegalStateException("the response is empty"));
      // The upstream server sent a refresh token but no access token. Store the refresh token, but
      // treat the refresh as failed. Keep the entry's old fence: waiting callers ignore results
      // that are not newer than that fence, so they would otherwise miss the failure.
      Optional<Instant> expired = Optional.of(Instant.EPOCH);
      var spent = new UpstreamTokens(tokens.accessToken(), expired, refreshToken, tokens.rest());
      return new VaultEntry(spent, fence, roots);
    }

    var merged =
        new UpstreamTokens(issued.accessToken(), issued.expiresAt(), refreshToken, issued.rest());
    return new VaultEntry(merged, newFence, roots);
  }

  /** Returns whether the access token can be used without a refresh. */
  boolean isUsable(String refusedAccessToken) {
    return tokens.expiresAt().map(Instant.now().plus(REFRESH_MARGIN)::isBefore).orElse(true)
        && !tokens.accessToken().isEmpty()
        && !tokens.accessToken().equals(refusedAccessToken);
  }
}

package io.github.jetonstore;

import java.time.Instant;
import java.util.Map;
import java.util.Optional;

/**
 * What another server has issued. It doesn't print its tokens.
 *
 * @param accessToken the access token
 * @param expiresAt when the access token ends, if known
 * @param refreshToken the refresh token, if there is one
 * @param rest what else the token endpoint has answered, as JSON
 */
public record UpstreamTokens(
    String accessToken,
    Optional<Instant> expiresAt,
    Optional<String> refreshToken,
    Map<String, Object> rest) {

  /** Accepts a response as it came: a member that is null or empty is missing. */
  public UpstreamTokens {
    accessToken = accessToken == null ? "" : accessToken;
    expiresAt = expiresAt == null ? Optional.empty() : expiresAt;
    refreshToken =
        refreshToken == null ? Optional.empty() : refreshToken.filter(token -> !token.isEmpty());
    rest = rest == null ? Map.of() : rest;
  }

  /** An access token with its end and a refresh token. */
  public static UpstreamTokens of(String accessToken, Instant expiresAt, String refreshToken) {
    return new UpstreamTokens(
        accessToken, Optional.ofNullable(expiresAt), Optional.ofNullable(refreshToken), Map.of());
  }

  /** An access token with its end. The refresh token stays what it was. */
  public static UpstreamTokens of(String accessToken, Instant expiresAt) {
    return of(accessToken, expiresAt, null);
  }

  @Override
  public String toString() {
    return "UpstreamTokens(…, expiresAt="
        + expiresAt.map(Instant::toString).orElse("unknown")
        + ")";
  }
}

package io.github.jetonstore;

import java.time.Instant;
import java.util.Map;
import java.util.Optional;

/**
 * The tokens that an upstream server has issued. {@link #toString} hides them.
 *
 * @param accessToken the access token
 * @param expiresAt the access token's expiry, if known
 * @param refreshToken the refresh token, if there is one
 * @param rest the other JSON fields of the token response
 */
public record UpstreamTokens(
    String accessToken,
    Optional<Instant> expiresAt,
    Optional<String> refreshToken,
    Map<String, Object> rest) {

  /**
   * Creates the tokens, treating null and empty values as absent.
   *
   * @param accessToken the access token
   * @param expiresAt the access token's expiry, if known
   * @param refreshToken the refresh token, if there is one
   * @param rest the other JSON fields of the token response
   */
  public UpstreamTokens {
    accessToken = accessToken == null ? "" : accessToken;
    expiresAt = expiresAt == null ? Optional.empty() : expiresAt;
    refreshToken =
        refreshToken == null ? Optional.empty() : refreshToken.filter(token -> !token.isEmpty());
    rest = rest == null ? Map.of() : rest;
  }

  /**
   * {@return an access token together with a refresh token}
   *
   * @param accessToken the access token
   * @param expiresAt the access token's expiry, or null if unknown
   * @param refreshToken the refresh token, or null if there is none
   */
  public static UpstreamTokens of(String accessToken, Instant expiresAt, String refreshToken) {
    return new UpstreamTokens(
        accessToken, Optional.ofNullable(expiresAt), Optional.ofNullable(refreshToken), Map.of());
  }

  /**
   * {@return tokens that consist only of an access token} If a refresh callback returns such
   * tokens, the vault keeps the refresh token that it has stored.
   *
   * @param accessToken the access token
   * @param expiresAt the access token's expiry, or null if unknown
   */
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

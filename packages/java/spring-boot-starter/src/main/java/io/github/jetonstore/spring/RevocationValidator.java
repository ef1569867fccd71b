package io.github.jetonstore.spring;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.RevocationView;
import java.time.Instant;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.springframework.security.oauth2.core.OAuth2Error;
import org.springframework.security.oauth2.core.OAuth2ErrorCodes;
import org.springframework.security.oauth2.core.OAuth2TokenValidator;
import org.springframework.security.oauth2.core.OAuth2TokenValidatorResult;
import org.springframework.security.oauth2.jwt.Jwt;

/**
 * Rejects revoked access tokens at a resource server, from memory. If the view is too old, it asks
 * the cluster; if that fails, too, the request fails.
 */
public final class RevocationValidator implements OAuth2TokenValidator<Jwt> {
  /** A token that claims a later issue would escape all revocations until then. */
  private static final long ISSUED_AHEAD_S_MAX = 60;

  /** The cluster forgets a revoked token so long after its expiry. Spring tolerates a minute. */
  private static final long EXPIRED_S_MAX = 5;

  private static final List<Class<?>> NO_NAMES =
      List.of(Collection.class, Map.class, Boolean.class, Double.class);

  private final RevocationView view;

  /** The validator. */
  public RevocationValidator(RevocationView view) {
    this.view = Objects.requireNonNull(view, "view");
  }

  @Override
  public OAuth2TokenValidatorResult validate(Jwt token) {
    Instant expiry = token.getExpiresAt();
    if (expiry != null && expiry.isBefore(Instant.now().minusSeconds(EXPIRED_S_MAX))) {
      return invalid("The token has expired");
    }
    AccessClaims claims;
    try {
      claims = claimsOf(token);
    } catch (IllegalArgumentException e) {
      return invalid(e.getMessage());
    }
    return view.checkOrAsk(claims).isActive()
        ? OAuth2TokenValidatorResult.success()
        : invalid("The token was revoked");
  }

  private static AccessClaims claimsOf(Jwt token) {
    String client = text(token, text(token, "client_id").isEmpty() ? "azp" : "client_id");
    AccessClaims claims =
        AccessClaims.of(text(token, "sub"), client)
            // A jti is revoked together with its client, and the cluster refuses one without it.
            .withId(client.isEmpty() ? "" : text(token, "jti"))
            .withSession(text(token, "sid"))
            .withFamily(text(token, "jeton_family"))
            .withDevice(text(token, "jeton_device"));
    String position = text(token, "jpos");
    if (position.matches("\\d{1,19}")) {
      claims = claims.withPosition(Long.parseUnsignedLong(position));
    } else if (!position.isEmpty()) {
      throw new IllegalArgumentException("The claim jpos has the wrong form");
    }
    Instant issued = token.getIssuedAt();
    // Spring makes up an iat for a token without one: a second before its expiry.
    if (issued == null || issued.plusSeconds(1).equals(token.getExpiresAt())) {
      return claims;
    }
    if (issued.isBefore(Instant.EPOCH)
        || issued.isAfter(Instant.now().plusSeconds(ISSUED_AHEAD_S_MAX))) {
      throw new IllegalArgumentException("The claim iat is no time in the past");
    }
    return claims.withIssuedAt(issued);
  }

  /** Some issuers write ids as numbers. A claim that is null or empty counts as absent. */
  private static String text(Jwt token, String claim) {
    Object value = Objects.requireNonNullElse(token.getClaims().get(claim), "");
    if (NO_NAMES.stream().anyMatch(kind -> kind.isInstance(value))) {
      throw new IllegalArgumentException("The claim " + claim + " has the wrong form");
    }
    return value.toString();
  }

  private static OAuth2TokenValidatorResult invalid(String why) {
    return OAuth2TokenValidatorResult.failure(
        new OAuth2Error(OAuth2ErrorCodes.INVALID_TOKEN, why, null));
  }
}

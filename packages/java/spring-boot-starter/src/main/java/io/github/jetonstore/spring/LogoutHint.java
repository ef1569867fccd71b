package io.github.jetonstore.spring;

import io.github.jetonstore.Digest;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Opener;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import java.security.Principal;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import tools.jackson.databind.json.JsonMapper;

/**
 * The data that Spring needs to accept an ID token as {@code id_token_hint} in a logout, after the
 * token was replaced or its login has ended. This data must never grant access.
 *
 * <p>The record's only root is the user, so it survives the family's revocation, but is deleted
 * when the user's data is erased. It is encrypted with the ID token. The component names are stored
 * as JSON, so they must not change.
 */
record LogoutHint(
    String id,
    String family,
    String client,
    String principal,
    String grant,
    Map<String, Object> claims) {
  static final String KIND = "spring:logout-hint";

  /**
   * How long a login's newest ID token is still accepted as {@code id_token_hint} in a logout,
   * after all tokens of the login have expired.
   */
  static final Duration RETENTION_AFTER_LOGIN = Duration.ofDays(30);

  /**
   * How long an expired ID token is still accepted as {@code id_token_hint} in a logout. The period
   * is short, because each ID token needs a record, and every refresh issues a new ID token.
   */
  static final Duration RETENTION_AFTER_TOKEN = Duration.ofDays(1);

  /**
   * Returns a step that stores the data needed to accept an authorization's ID token as {@code
   * id_token_hint} in a later logout. {@code login} is the key of the authorization's record.
   *
   * <p>Run the step in the transaction that writes that record, which fails if the login has ended.
   * The hint doesn't inherit the login's origin, because a revocation that has spared the family
   * would then refuse the hint, and with it every refresh.
   */
  static Step<Long> put(
      Records records, OAuth2Authorization from, RecordKey login, Digest name, Instant expiresAt) {
    OidcIdToken token = from.getToken(OidcIdToken.class).getToken();
    Map<String, Object> claims = new HashMap<>(token.getClaims());
    claims.keySet().retainAll(Set.of("sub", "aud", "sid"));
    String grant = from.getAuthorizationGrantType().getValue();
    String user = from.getPrincipalName();
    String family = HexFormat.of().formatHex(login.digest().expose());
    var hint =
        new LogoutHint(from.getId(), family, from.getRegisteredClientId(), user, grant, claims);
    RecordKey key = new RecordKey(KIND, name);
    byte[] text = JsonMapper.shared().writeValueAsBytes(hint);
    return Step.putRecord(
        new NewRecord(key)
            .value(records.seal(key, text, Opener.of(token.getTokenValue())))
            .indexKey(login.digest())
            .indexKey(token.getTokenValue())
            .roots(Roots.NONE.withSubject(user))
            .expiresAt(expiresAt));
  }

  static Optional<LogoutHint> open(Records records, StoredRecord record, String idToken) {
    return records
        .open(record.key(), record.value(), Opener.of(idToken))
        .map(text -> JsonMapper.shared().readValue(text, LogoutHint.class));
  }

  /**
   * Builds an authorization that contains nothing but the ID token, marked as expired. Spring
   * accepts such an authorization only for a logout.
   */
  OAuth2Authorization toAuthorization(RegisteredClient registered, String idToken) {
    return new ReadMark(ReadMark.By.LOGOUT_HINT, 0, 0, null, family)
        .addTo(OAuth2Authorization.withRegisteredClient(registered))
        .id(id)
        .principalName(principal)
        .authorizationGrantType(new AuthorizationGrantType(grant))
        .attribute(
            Principal.class.getName(),
            UsernamePasswordAuthenticationToken.unauthenticated(principal, null))
        .token(new OidcIdToken(idToken, null, Instant.EPOCH, claims))
        .build();
  }
}

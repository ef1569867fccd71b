package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import jakarta.ws.rs.core.HttpHeaders;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.stream.Stream;
import org.keycloak.http.HttpRequest;
import org.keycloak.jose.jws.JWSInput;
import org.keycloak.jose.jws.JWSInputException;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.representations.JsonWebToken;

/**
 * Applies {@code jeton revoke --jti} to the access tokens that the current request presents.
 *
 * <p>The cluster knows a revoked token by its id and its OAuth client, but Keycloak passes only the
 * id to {@link RevokedTokens}. So the client is read from the request. Signatures need no check
 * here, because a forged token can only add a refusal.
 */
final class RequestTokens {
  private static final List<String> TOKEN_PARAMETERS =
      List.of("token", "access_token", "subject_token", "actor_token");

  private final KeycloakSession session;

  RequestTokens(KeycloakSession session) {
    this.session = session;
  }

  /** Returns whether the request has a token with this id that was revoked in the cluster. */
  boolean isRevoked(String id) {
    return presented().stream()
        .flatMap(RequestTokens::parse)
        .filter(token -> id.equals(token.getId()))
        .map(JsonWebToken::getIssuedFor)
        .filter(Objects::nonNull)
        .distinct()
        .map(name -> session.getContext().getRealm().getClientByClientId(name))
        .anyMatch(client -> client != null && isDenied(id, client));
  }

  private boolean isDenied(String id, ClientModel client) {
    AccessClaims claims = AccessClaims.of("", ClientNames.of(client)).withId(id);
    JetonStore store = JetonProviderFactory.store(session);
    Access access = store.monotonicReader().access().check(claims).orElseThrow();
    return access instanceof Access.Denied denial && denial.basis() == Access.Basis.JTI;
  }

  private List<String> presented() {
    HttpRequest request;
    String authorization;
    try {
      request = session.getContext().getHttpRequest();
      authorization = request.getHttpHeaders().getHeaderString(HttpHeaders.AUTHORIZATION);
    } catch (RuntimeException backgroundJobHasNoRequest) {
      return List.of();
    }

    List<String> values =
        new ArrayList<>(List.of(Objects.toString(authorization, "").split("[\\s,]+")));
    // Keycloak reads no token from a file upload, so leave its parts alone.
    String type = request.getHttpHeaders().getHeaderString(HttpHeaders.CONTENT_TYPE);
    if (type != null && type.toLowerCase(Locale.ROOT).startsWith("multipart/")) {
      return values;
    }

    var form = request.getDecodedFormParameters();
    TOKEN_PARAMETERS.forEach(name -> values.addAll(form.getOrDefault(name, List.of())));
    return values;
  }

  private static Stream<JsonWebToken> parse(String text) {
    try {
      return Stream.ofNullable(new JWSInput(text).readJsonContent(JsonWebToken.class));
    } catch (JWSInputException notAToken) {
      return Stream.empty();
    }
  }
}

package io.github.jetonstore.keycloak;

import java.util.regex.Pattern;
import org.keycloak.http.HttpRequest;
import org.keycloak.models.KeycloakSession;

/**
 * Classifies a request by its method and path, because Keycloak reads a session in the same way to
 * use it and to end it. Never list a route that can grant access.
 */
final class Route {
  private static final String OIDC = "(GET|POST) /realms/[^/]+/protocol/openid-connect/";
  private static final Pattern REVOCATION = Pattern.compile(OIDC + "revoke/?");
  private static final Pattern LOGOUT =
      Pattern.compile(OIDC + "logout(/logout-confirm|/backchannel-logout)?/?");
  private static final Pattern ADMIN_DELETION =
      Pattern.compile("DELETE /admin/realms/[^/]+/(sessions/[^/]+|users/[^/]+/consents/.+)");

  private final KeycloakSession session;
  private String methodAndPath;

  Route(KeycloakSession session) {
    this.session = session;
  }

  /** Returns whether an OAuth client revokes one of its tokens (RFC 7009). */
  boolean revokesToken() {
    return matches(REVOCATION);
  }

  /** Returns whether the rest of the request can only end logins. */
  boolean onlyEndsLogins() {
    // An admin request qualifies only after Keycloak has accepted its bearer token. Before that,
    // Keycloak reads the administrator's own login to grant access.
    return revokesToken()
        || matches(LOGOUT)
        || matches(ADMIN_DELETION) && session.getContext().getBearerToken() != null;
  }

  private boolean matches(Pattern route) {
    if (methodAndPath == null) {
      try {
        HttpRequest request = session.getContext().getHttpRequest();
        methodAndPath = request.getHttpMethod() + " " + request.getUri().getPath();
      } catch (RuntimeException backgroundJobHasNoRequest) {
        methodAndPath = "";
      }
    }
    return route.matcher(methodAndPath).matches();
  }
}

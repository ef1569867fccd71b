package io.github.jetonstore.keycloak;

import java.util.regex.Pattern;
import org.keycloak.http.HttpRequest;
import org.keycloak.models.KeycloakSession;

/**
 * Determines from a request's HTTP method and path whether the request only ends logins. The
 * session providers can't see that otherwise, because Keycloak reads a session in the same way to
 * use it and to end it. Never add a route to this class that can grant access.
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

  /** Returns whether this is a request to the token revocation endpoint (RFC 7009). */
  boolean revokesToken() {
    return matches(REVOCATION);
  }

  /**
   * Returns whether the current request, from this point on, can only end logins and can't grant
   * any access. A logout is such a request.
   */
  boolean onlyEndsLogins() {
    // An administrator's deletion request counts only once Keycloak has accepted its bearer token.
    // Until then, Keycloak reads the administrator's own login, and that read does grant access.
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

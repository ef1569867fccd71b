package io.github.jetonstore.keycloak;

import java.util.Set;
import java.util.regex.Pattern;
import org.keycloak.http.HttpRequest;
import org.keycloak.models.KeycloakSession;

/**
 * Determines whether a request only ends logins. The session providers can't see that otherwise,
 * because Keycloak reads a session in the same way to use it and to end it. Never add a route to
 * this class that can grant access.
 */
final class Route {
  private static final String OIDC = "(GET|POST) /realms/[^/]+/protocol/openid-connect/";
  private static final Pattern REVOCATION = Pattern.compile(OIDC + "revoke/?");
  private static final Pattern LOGOUT =
      Pattern.compile(OIDC + "logout(/logout-confirm|/backchannel-logout)?/?");
  private static final Pattern DELETION =
      Pattern.compile(
          "DELETE (/admin/realms/[^/]+/(sessions/[^/]+|users/[^/]+/consents/.+)"
              + "|/realms/[^/]+/account/(sessions(/[^/]*)?|applications/.+/consent))");

  /**
   * The endpoints that serve both logins and logouts. At these endpoints, a logout is recognized by
   * the handler method on the call stack.
   */
  private static final Pattern SHARED_ENDPOINT =
      Pattern.compile("(GET|POST) /realms/[^/]+/(protocol/saml|broker/[^/]+/endpoint)(/.*)?");

  private static final Set<String> LOGOUT_HANDLERS =
      Set.of(
          "org.keycloak.protocol.saml.SamlService$BindingProtocol.logoutRequest",
          "org.keycloak.broker.saml.SAMLEndpoint$Binding.logoutRequest",
          "org.keycloak.broker.oidc.KeycloakOIDCIdentityProvider$KeycloakEndpoint.backchannelLogout");

  private final KeycloakSession session;
  private String methodAndPath;
  private boolean hasReachedLogoutHandler;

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
    hasReachedLogoutHandler |= matches(SHARED_ENDPOINT) && isCalledFrom(LOGOUT_HANDLERS);
    // Treat a deletion as only ending logins once Keycloak has accepted the request's bearer token.
    // Before that, Keycloak reads the caller's own login to authenticate the caller, and that read
    // does grant access.
    return hasReachedLogoutHandler
        || revokesToken()
        || matches(LOGOUT)
        || matches(DELETION) && session.getContext().getBearerToken() != null;
  }

  /** Returns whether one of these methods, each with its class name, is on this thread's stack. */
  static boolean isCalledFrom(Set<String> methods) {
    return StackWalker.getInstance()
        .walk(
            frames ->
                frames
                    .map(frame -> frame.getClassName() + "." + frame.getMethodName())
                    .anyMatch(methods::contains));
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

package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RefusedException;
import io.github.jetonstore.RevocationCause;
import jakarta.ws.rs.core.Context;
import jakarta.ws.rs.core.MediaType;
import jakarta.ws.rs.core.Response;
import jakarta.ws.rs.ext.ExceptionMapper;
import java.util.Set;
import org.jboss.logging.Logger;
import org.keycloak.OAuthErrorException;
import org.keycloak.authentication.AuthenticationFlowError;
import org.keycloak.authentication.AuthenticationFlowException;
import org.keycloak.models.KeycloakSession;
import org.keycloak.representations.idm.OAuth2ErrorRepresentation;
import org.keycloak.services.ErrorPageException;
import org.keycloak.services.ErrorResponseException;
import org.keycloak.services.error.KeycloakErrorHandler;
import org.keycloak.services.messages.Messages;

/** Maps the cluster's refusals and failures to HTTP responses. */
public final class StoreErrors {
  static final String UNAVAILABLE = OAuthErrorException.TEMPORARILY_UNAVAILABLE;

  /**
   * The Keycloak method that runs a browser's login flow. If an error page is thrown inside that
   * method, its callers show "Unexpected error" instead, so the page must be wrapped in a flow
   * exception.
   */
  private static final Set<String> BROWSER_FLOW =
      Set.of("org.keycloak.authentication.AuthenticationProcessor.authenticate");

  private StoreErrors() {}

  /** Refuses a login whose user or OAuth client was revoked or is suspended. */
  static RuntimeException denied(KeycloakSession session, Access.Denied denial, String user) {
    String description = "Session not active";
    String message = Messages.SESSION_NOT_ACTIVE;
    if (denial.cause() == RevocationCause.SUSPENSION) {
      boolean isUserSuspended = isSuspended(JetonProviderFactory.store(session), user);
      description = isUserSuspended ? "Account disabled" : "Client disabled";
      message = isUserSuspended ? Messages.ACCOUNT_DISABLED : Messages.CLIENT_DISABLED;
    }

    Response.Status status = Response.Status.BAD_REQUEST;
    if (session.getContext().getUri().getPath().endsWith("/token")) {
      return new ErrorResponseException(OAuthErrorException.INVALID_GRANT, description, status);
    }
    ErrorPageException page = new ErrorPageException(session, status, message);
    return Route.isCalledFrom(BROWSER_FLOW)
        ? new AuthenticationFlowException(
            AuthenticationFlowError.GENERIC_AUTHENTICATION_ERROR, page.getResponse())
        : page;
  }

  private static boolean isSuspended(JetonStore store, String user) {
    Access access = store.monotonicReader().access().check(AccessClaims.of(user, "")).orElseThrow();
    return access instanceof Access.Denied denial && denial.cause() == RevocationCause.SUSPENSION;
  }

  /** Maps a transient failure to status 503, so that clients keep their tokens and retry. */
  @jakarta.ws.rs.ext.Provider
  public static class OfFailures implements ExceptionMapper<JetonException> {
    @Context KeycloakSession session;

    @Override
    public Response toResponse(JetonException failure) {
      return respond(session, failure, failure.retriable(), 503, UNAVAILABLE);
    }
  }

  /** Responds with status 400 if a login ended while its request was running. */
  @jakarta.ws.rs.ext.Provider
  public static class OfRefusals implements ExceptionMapper<RefusedException> {
    @Context KeycloakSession session;

    @Override
    public Response toResponse(RefusedException refused) {
      Refusal refusal = refused.refusal();
      boolean hasEnded = refusal instanceof Refusal.Revoked || refusal instanceof Refusal.Expired;
      return respond(session, refused, hasEnded, 400, OAuthErrorException.INVALID_GRANT);
    }
  }

  private static Response respond(
      KeycloakSession session, Exception cause, boolean isExpected, int status, String error) {
    if (!isExpected) {
      return KeycloakErrorHandler.getResponse(session, cause);
    }

    // Respond with JSON instead of Keycloak's error page. Rendering that page needs a transaction,
    // and the request's transaction may have ended.
    session.getTransactionManager().setRollbackOnly();
    Logger.getLogger(StoreErrors.class).warnf("A request gets %d: %s", status, cause.getMessage());
    String description = status == 400 ? "Session not active" : "Please try again";
    return Response.status(status)
        .type(MediaType.APPLICATION_JSON_TYPE)
        .entity(new OAuth2ErrorRepresentation(error, description))
        .build();
  }
}

package io.github.jetonstore.spring;

import com.nimbusds.jose.KeySourceException;
import io.github.jetonstore.JetonException;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import org.springframework.core.annotation.Order;
import org.springframework.security.oauth2.jwt.JwtDecoderInitializationException;

/**
 * Responds with 503 if a token can't be checked, exchanged or stored, or with 500 if a retry can't
 * help. Without this filter, the request would go to the error page, which demands a login. The
 * caller would then get 401, and drop a token that may be valid. Resource servers and authorization
 * servers both use this filter.
 */
@Order(-103) // Just before BrowserLoginFilter and Spring Security's filters.
final class OutageFilter implements Filter {
  private static final System.Logger LOG = System.getLogger("jeton");
  private static final long LOG_INTERVAL_NS = 10_000_000_000L;

  private volatile long loggedAt = System.nanoTime() - LOG_INTERVAL_NS;

  @Override
  public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    try {
      chain.doFilter(request, response);
    } catch (RuntimeException | ServletException e) {
      boolean isPermanent = e instanceof UnreadableAuthorizationException;
      boolean hasSpentToken = UndeliveredTokens.markSpentBy(request);
      if (!(isPermanent || hasSpentToken || isOutage(e))
          || !(response instanceof HttpServletResponse http)
          || http.isCommitted()) {
        throw e;
      }

      if (isPermanent) {
        LOG.log(System.Logger.Level.ERROR, "A request got the status 500", e);
        respond(http, HttpServletResponse.SC_INTERNAL_SERVER_ERROR, "server_error");
        return;
      }

      if (System.nanoTime() - loggedAt >= LOG_INTERVAL_NS) {
        loggedAt = System.nanoTime();
        LOG.log(System.Logger.Level.WARNING, "A request got the status 503", e);
      }
      http.setHeader("Retry-After", "1");
      respond(http, HttpServletResponse.SC_SERVICE_UNAVAILABLE, "temporarily_unavailable");
    }
  }

  /**
   * Replaces the body that the application has begun with an OAuth error. The cookies stay, because
   * Spring may already have rotated a remember-me cookie or changed the session's id.
   */
  private static void respond(HttpServletResponse response, int status, String error)
      throws IOException {
    String body = "{\"error\":\"" + error + "\"}";
    response.resetBuffer();
    response.setStatus(status);
    response.setContentType("application/json");
    if (response.containsHeader("Content-Length")) {
      response.setContentLength(body.length());
    }
    try {
      response.getWriter().write(body);
    } catch (IllegalStateException applicationUsesTheStream) {
      response.getOutputStream().print(body);
    }
  }

  /** Returns whether the cluster has failed, or the issuer's keys can't be fetched. */
  private static boolean isOutage(Throwable error) {
    return error instanceof JetonException
        || error instanceof KeySourceException
        || error instanceof JwtDecoderInitializationException
        || (error.getCause() != null && isOutage(error.getCause()));
  }
}

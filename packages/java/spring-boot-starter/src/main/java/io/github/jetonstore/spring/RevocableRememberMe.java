package io.github.jetonstore.spring;

import io.github.jetonstore.Access;
import io.github.jetonstore.Digest;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.StoredRecord;
import jakarta.servlet.http.Cookie;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Base64;
import java.util.Objects;
import java.util.Optional;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.web.authentication.RememberMeServices;
import org.springframework.security.web.authentication.rememberme.AbstractRememberMeServices;
import org.springframework.security.web.authentication.rememberme.PersistentRememberMeToken;
import org.springframework.security.web.authentication.rememberme.PersistentTokenBasedRememberMeServices;
import org.springframework.security.web.authentication.rememberme.PersistentTokenRepository;
import org.springframework.security.web.authentication.rememberme.TokenBasedRememberMeServices;
import org.springframework.web.util.WebUtils;

/** Accepts a cookie of the application's remember-me services only while its login is active. */
final class RevocableRememberMe implements RememberMeServices {
  private static final System.Logger LOG = System.getLogger("jeton");
  private static final String RESTORING_ATTRIBUTE = RevocableRememberMe.class.getName();

  private final AbstractRememberMeServices services;
  private final RememberedLogins logins;
  private final String cookieName;
  private final int validitySeconds;

  /** The repository of persistent cookies, or null if the services use another kind of cookie. */
  private final PersistentTokenRepository repository;

  RevocableRememberMe(AbstractRememberMeServices services, RememberedLogins logins) {
    this.services = services;
    this.logins = logins;
    // Read the fields by reflection, because their accessors are protected. If Spring renames a
    // field, the application fails at startup.
    Object target =
        Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(services), services);
    DirectFieldAccessor fields = new DirectFieldAccessor(target);
    this.cookieName = (String) fields.getPropertyValue("cookieName");
    this.validitySeconds = (Integer) fields.getPropertyValue("tokenValiditySeconds");
    this.repository =
        target instanceof PersistentTokenBasedRememberMeServices
            ? (PersistentTokenRepository) fields.getPropertyValue("tokenRepository")
            : null;
  }

  String cookieName() {
    return cookieName;
  }

  /**
   * Logs the user in by her remember-me cookie, unless the cookie's login has ended or is
   * suspended. During an outage, this method throws {@link JetonException} instead of rejecting the
   * cookie, so that the browser keeps the cookie for a later attempt.
   */
  @Override
  public Authentication autoLogin(HttpServletRequest request, HttpServletResponse response) {
    request.setAttribute(RESTORING_ATTRIBUTE, true);
    try {
      return restore(request, response);
    } finally {
      request.removeAttribute(RESTORING_ATTRIBUTE);
    }
  }

  private Authentication restore(HttpServletRequest request, HttpServletResponse response) {
    Cookie presented = WebUtils.getCookie(request, cookieName);
    if (presented == null) {
      return services.autoLogin(request, response);
    }
    boolean isKnown = logins.isKnown(id(presented));
    StoredRecord login = logins.find(id(presented)).orElse(null);
    if (isKnown && login == null) {
      services.loginFail(request, response);
      return null;
    }

    long origin = login == null ? LoginGuard.OLDEST_POSITION : login.originPosition();
    // Check the user before Spring rotates the cookie. Otherwise Spring would treat the next
    // request with the same refused cookie as theft, and delete all of the user's cookies.
    String owner = login == null ? ownerInRepository(presented) : login.roots().subject();
    if (owner != null && isDenied(owner, origin, request, response)) {
      return null;
    }
    RotationResponse rotation = new RotationResponse(response);
    Authentication user = services.autoLogin(request, rotation);
    if (user != null && !BrowserLogin.isSubject(user.getName())) {
      return OwnedSession.find(request).isPresent() ? null : user;
    }
    if (user == null || owner == null && isDenied(user.getName(), origin, request, response)) {
      return null;
    }
    Cookie cookie = Objects.requireNonNullElse(rotation.successor, presented);
    if (login == null || rotation.successor != null) {
      logins.store(id(cookie), user.getName(), origin, lifetime(cookie), login);
    }
    OwnedSession.find(request)
        .ifPresent(session -> session.onRestore(RememberedLogins.key(id(cookie))));
    return user;
  }

  /**
   * Returns the user for whom Spring has stored a persistent cookie. Returns null if there is no
   * such user, or if her name is not a valid subject.
   */
  private String ownerInRepository(Cookie cookie) {
    return Optional.ofNullable(repository)
        .map(tokens -> tokens.getTokenForSeries(seriesOrSignature(cookie)))
        .map(PersistentRememberMeToken::getUsername)
        .filter(BrowserLogin::isSubject)
        .orElse(null);
  }

  /**
   * Returns whether the user is suspended or was logged out. If she was logged out, this method
   * also deletes her cookie.
   */
  private boolean isDenied(
      String user, long origin, HttpServletRequest request, HttpServletResponse response) {
    Access access = logins.check(user, origin);
    if (access instanceof Access.Denied denial && denial.cause() != RevocationCause.SUSPENSION) {
      services.loginFail(request, response);
    }
    return !access.isActive();
  }

  @Override
  public void loginFail(HttpServletRequest request, HttpServletResponse response) {
    services.loginFail(request, response);
  }

  @Override
  public void loginSuccess(
      HttpServletRequest request, HttpServletResponse response, Authentication user) {
    services.loginSuccess(request, response, user);
  }

  /**
   * Handles a remember-me cookie that Spring sets in the response. Stores a login for a new cookie,
   * and ends the login of the cookie that Spring deletes or replaces.
   *
   * @return false if the new cookie must not be sent, so that the browser keeps its former cookie
   * @throws JetonException if the change can't be stored. The browser keeps its former cookie, so
   *     that the user can repeat her login or logout
   */
  boolean onSetCookie(HttpServletRequest request, Cookie cookie) {
    Authentication user = SecurityContextHolder.getContext().getAuthentication();
    boolean isDeleted = isDeletion(cookie);
    if (request.getAttribute(RESTORING_ATTRIBUTE) != null || (user == null && !isDeleted)) {
      // Ignore the cookies that Spring sets during autoLogin. If Spring rotates the cookie,
      // autoLogin stores the successor itself. If Spring rejects and deletes the cookie, that is
      // not a logout: when two tabs present the same cookie, Spring rejects the second, and the
      // first tab must keep its session.
      return true;
    }
    try {
      if (!isDeleted && BrowserLogin.isSubject(user.getName())) {
        long position =
            LoginGuard.currentPosition(user.getName()).orElse(LoginGuard.OLDEST_POSITION);
        if (!logins.store(id(cookie), user.getName(), position, lifetime(cookie), null)) {
          return false;
        }
        LoginGuard.onNewCookie(
            user.getName(),
            later -> logins.store(id(cookie), user.getName(), later, lifetime(cookie), null));
      }
      Cookie presented = WebUtils.getCookie(request, cookieName);
      if (presented != null && (isDeleted || !id(presented).equals(id(cookie)))) {
        end(request, presented);
      }
      return true;
    } catch (JetonException e) {
      if (isDeleted || OwnedSession.find(request).isPresent()) {
        LoginGuard.failRequest(request, e);
        throw e;
      }
      // Without jeton.owners, users can log in during an outage. They only get no new cookie.
      LOG.log(System.Logger.Level.WARNING, "A login got no remember-me cookie", e);
      return false;
    }
  }

  /**
   * Ends the login of the browser's remember-me cookie if the cookie belongs to another user than
   * the one who is logging in. Otherwise the cookie would log the former user in again once the new
   * login ends.
   */
  void onLogin(HttpServletRequest request, String user) {
    Cookie presented = WebUtils.getCookie(request, cookieName);
    if (presented != null) {
      logins
          .find(id(presented))
          .filter(login -> !login.roots().subject().equals(user))
          .ifPresent(login -> end(request, presented));
    }
  }

  private void end(HttpServletRequest request, Cookie cookie) {
    logins.end(id(cookie));
    OwnedSession.find(request).ifPresent(session -> session.onCookieEnd(id(cookie)));
  }

  private static boolean isDeletion(Cookie cookie) {
    return cookie.getMaxAge() == 0 || cookie.getValue() == null;
  }

  private Duration lifetime(Cookie cookie) {
    int seconds = Math.max(cookie.getMaxAge(), validitySeconds);
    return Duration.ofSeconds(seconds > 0 ? seconds : AbstractRememberMeServices.TWO_WEEKS_S);
  }

  /**
   * Returns a cookie's id, which is the digest of its series or signature. The cookie's raw value
   * is unsuitable, because Spring accepts several encodings of the same cookie.
   */
  private Digest id(Cookie cookie) {
    return Digest.of(cookieName + "=" + seriesOrSignature(cookie));
  }

  private String seriesOrSignature(Cookie cookie) {
    String value = Objects.toString(cookie.getValue(), "");
    try {
      byte[] decoded = Base64.getDecoder().decode(value.replace("=", ""));
      String[] parts = new String(decoded, StandardCharsets.UTF_8).split(":", -1);
      if (services instanceof PersistentTokenBasedRememberMeServices) {
        value = URLDecoder.decode(parts[0], StandardCharsets.UTF_8);
      } else if (services.getClass() == TokenBasedRememberMeServices.class) {
        value = URLDecoder.decode(parts[parts.length - 1], StandardCharsets.UTF_8);
      }
    } catch (IllegalArgumentException otherFormat) {
      // The cookie doesn't have Spring's format, so use its whole value as the id.
    }
    return value;
  }

  /** Captures the cookie with which the services replace the presented one. */
  private final class RotationResponse extends HttpServletResponseWrapper {
    private Cookie successor;

    RotationResponse(HttpServletResponse response) {
      super(response);
    }

    @Override
    public void addCookie(Cookie cookie) {
      if (cookie.getName().equals(cookieName) && !isDeletion(cookie)) {
        successor = cookie;
      }
      super.addCookie(cookie);
    }
  }
}

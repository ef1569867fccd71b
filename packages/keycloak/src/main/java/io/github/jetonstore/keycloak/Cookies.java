package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.RevocationCause;
import java.util.Set;
import org.keycloak.cookie.CookieProvider;
import org.keycloak.cookie.CookieProviderFactory;
import org.keycloak.cookie.CookieType;
import org.keycloak.cookie.DefaultCookieProvider;
import org.keycloak.jose.jws.JWSInput;
import org.keycloak.jose.jws.JWSInputException;
import org.keycloak.models.KeycloakSession;
import org.keycloak.representations.JsonWebToken;

/**
 * Lets a suspended user keep her cookies. Keycloak deletes the cookies of a session that it can't
 * find, so a visit during a suspension would otherwise lose the browser's login.
 */
public final class Cookies extends DefaultCookieProvider {
  private static final Set<String> COOKIE_CHECK =
      Set.of("org.keycloak.services.managers.AuthenticationManager.authenticateIdentityCookie");

  private final KeycloakSession session;

  private Cookies(KeycloakSession session) {
    super(session);
    this.session = session;
  }

  /** Creates the provider for each Keycloak session. */
  public static final class Factory extends JetonProviderFactory<CookieProvider>
      implements CookieProviderFactory {
    @Override
    public CookieProvider create(KeycloakSession session) {
      return new Cookies(session);
    }

    /**
     * Returns a priority that outranks only Keycloak's default cookie provider, so that a custom
     * provider can still take precedence.
     */
    @Override
    public int order() {
      return 1;
    }
  }

  @Override
  public void expire(CookieType cookie) {
    boolean holdsLogin = cookie == CookieType.IDENTITY || cookie == CookieType.SESSION;
    if (!(holdsLogin && Route.isCalledFrom(COOKIE_CHECK) && isUserSuspended())) {
      super.expire(cookie);
    }
  }

  /**
   * Returns whether the user whom the identity cookie names is suspended. The cookie's signature is
   * not verified, because the result only decides whether the browser keeps the cookie, which
   * grants no access.
   */
  private boolean isUserSuspended() {
    AccessClaims user;
    try {
      JsonWebToken identity =
          new JWSInput(get(CookieType.IDENTITY)).readJsonContent(JsonWebToken.class);
      user = AccessClaims.of(identity.getSubject(), "");
    } catch (JWSInputException | RuntimeException malformedCookie) {
      return false;
    }
    Access access =
        JetonProviderFactory.store(session).monotonicReader().access().check(user).orElseThrow();
    return access instanceof Access.Denied denial && denial.cause() == RevocationCause.SUSPENSION;
  }
}

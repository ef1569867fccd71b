package io.github.jetonstore.keycloak;

import jakarta.ws.rs.core.HttpHeaders;
import jakarta.ws.rs.core.UriInfo;
import java.util.UUID;
import org.keycloak.OAuthErrorException;
import org.keycloak.common.ClientConnection;
import org.keycloak.common.util.Time;
import org.keycloak.events.Details;
import org.keycloak.events.Errors;
import org.keycloak.events.EventBuilder;
import org.keycloak.models.ClientModel;
import org.keycloak.models.Constants;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.KeycloakModelUtils;
import org.keycloak.protocol.oidc.RefreshTokenIntrospectionProvider;
import org.keycloak.protocol.oidc.RefreshTokenIntrospectionProviderFactory;
import org.keycloak.protocol.oidc.TokenIntrospectionProvider;
import org.keycloak.protocol.oidc.TokenManager;
import org.keycloak.protocol.oidc.refresh.DefaultRefreshTokenProvider;
import org.keycloak.protocol.oidc.refresh.InitialRefreshTokenContext;
import org.keycloak.protocol.oidc.refresh.RefreshTokenContext;
import org.keycloak.protocol.oidc.refresh.RefreshTokenProvider;
import org.keycloak.protocol.oidc.refresh.RefreshTokenProviderFactory;
import org.keycloak.representations.AccessToken;
import org.keycloak.representations.RefreshToken;

/**
 * Handles refresh requests like Keycloak's default provider, except that a {@link RefreshChain}
 * stored in Jeton decides which tokens are spent.
 */
public final class RefreshTokens extends DefaultRefreshTokenProvider {
  /**
   * A placeholder for the reuse id, under which Keycloak tracks the use of a refresh token. The
   * extension discards locks and notes with this id, which disables Keycloak's own reuse detection.
   * The value is random, so that no client can supply a key that would be discarded.
   */
  static final String UNTRACKED_REUSE_ID = UUID.randomUUID().toString();

  private static final TokenManager UNTRACKED_TOKEN_MANAGER =
      new TokenManager() {
        @Override
        public String getReuseIdKey(AccessToken token) {
          return UNTRACKED_REUSE_ID;
        }
      };

  private final long begunAtMs = Time.currentTimeMillis();
  private ClientSession owner;
  private PresentedToken presented;

  private RefreshTokens(KeycloakSession session) {
    super(session);
  }

  /** Creates the provider for each Keycloak session. */
  public static final class Factory extends JetonProviderFactory<RefreshTokenProvider>
      implements RefreshTokenProviderFactory {
    @Override
    public RefreshTokenProvider create(KeycloakSession session) {
      return new RefreshTokens(session);
    }

    /**
     * Returns this provider's priority. Keycloak prefers it to the default refresh token provider,
     * but not to the provider for verifiable credentials.
     */
    @Override
    public int order() {
      return 1;
    }
  }

  /** Makes introspection report a spent token as inactive, even during its grace period. */
  public static final class Introspection extends RefreshTokenIntrospectionProviderFactory {
    @Override
    public TokenIntrospectionProvider create(KeycloakSession request) {
      return new RefreshTokenIntrospectionProvider(request) {
        @Override
        protected boolean verifyTokenReuse() {
          if (!realm.isRevokeRefreshToken()) {
            return true;
          }
          if (userSession.getAuthenticatedClientSessionByClient(client.getId())
                  instanceof ClientSession owner
              && new PresentedToken(session, token, owner, Time.currentTimeMillis()).isUnspent()) {
            return true;
          }
          eventBuilder.detail(Details.REASON, "Stale token").error(Errors.INVALID_TOKEN);
          return false;
        }
      };
    }

    @Override
    public int order() {
      return 1;
    }
  }

  /**
   * Issues an initial refresh token with generation 0 and a random id that all its successors
   * inherit. Reuse detection needs both claims. They are added even while rotation is off, so that
   * an administrator can enable it at any time.
   */
  @Override
  public RefreshToken generateRefreshToken(InitialRefreshTokenContext context) {
    if (context.offlineTokenRequested()
        && session.sessions() instanceof UserSessions sessions
        && sessions.awaitSafeOfflineRestart(context.clientSessionCtx().getClientSession())) {
      // Keycloak built the access token before the wait. Move its time of issue to now, because
      // Keycloak rejects a token that is older than its session.
      context.responseBuilder().getAccessToken().issuedNow();
    }

    RefreshToken token = super.generateRefreshToken(context);
    token.setOtherClaims(Constants.REUSE_ID, KeycloakModelUtils.generateId());
    token.setOtherClaims(PresentedToken.GENERATION, 0);
    return token;
  }

  @Override
  public TokenManager.AccessTokenResponseBuilder refreshAccessToken(RefreshTokenContext context)
      throws OAuthErrorException {
    RefreshToken old = context.oldRefreshToken();
    TokenManager.AccessTokenResponseBuilder response =
        super.refreshAccessToken(
            new RefreshTokenContext(
                old,
                context.grantContext(),
                context.grant(),
                UNTRACKED_TOKEN_MANAGER,
                context.scopeParameter(),
                context.resourceParameter()));
    RefreshToken next = response.getRefreshToken();
    if (next != null) {
      next.setOtherClaims(Constants.REUSE_ID, context.tokenManager().getReuseIdKey(old));
      next.setOtherClaims(PresentedToken.GENERATION, PresentedToken.generation(old) + 1);
    }

    owner.markRefreshed();
    if (presented != null) {
      presented.spend();
    }
    return response;
  }

  @Override
  protected TokenManager.TokenValidation validateToken(
      KeycloakSession session,
      UriInfo uri,
      ClientConnection connection,
      RealmModel realm,
      RefreshToken token,
      HttpHeaders headers,
      String scope,
      ClientModel client,
      TokenManager manager,
      EventBuilder event)
      throws OAuthErrorException {
    TokenManager.TokenValidation valid =
        super.validateToken(
            session, uri, connection, realm, token, headers, scope, client, manager, event);
    owner = (ClientSession) valid.clientSessionCtx.getClientSession();
    if (realm.isRevokeRefreshToken()) {
      presented = new PresentedToken(session, token, owner, begunAtMs);
      RefreshChain.TokenStatus status = presented.status();
      if (status == RefreshChain.TokenStatus.STOLEN) {
        owner.endAfterTheft(connection.getRemoteHost());
        throw new OAuthErrorException(
            OAuthErrorException.INVALID_GRANT, "Maximum allowed refresh token reuse exceeded");
      }

      if (status == RefreshChain.TokenStatus.SUPERSEDED) {
        throw new OAuthErrorException(OAuthErrorException.INVALID_GRANT, "Stale token");
      }
    }
    return valid;
  }
}

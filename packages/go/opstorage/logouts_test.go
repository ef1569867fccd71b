package opstorage_test

import (
	"context"
	"net/http"
	"net/url"
	"testing"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

// tokenExchange is a request that exchanges one of Anna's tokens.
type tokenExchange struct {
	op.TokenExchangeRequest
	kind  oidc.TokenType
	token string
}

func (e tokenExchange) GetExchangeSubjectTokenType() oidc.TokenType { return e.kind }
func (e tokenExchange) GetExchangeSubjectTokenIDOrToken() string    { return e.token }
func (tokenExchange) GetExchangeActorTokenType() oidc.TokenType     { return "" }
func (tokenExchange) GetExchangeActorTokenIDOrToken() string        { return "" }
func (tokenExchange) GetSubject() string                            { return "anna" }
func (tokenExchange) GetClientID() string                           { return "web" }
func (tokenExchange) GetScopes() []string                           { return nil }
func (tokenExchange) GetAudience() []string                         { return nil }

func TestLogoutAndRevocationInvalidateTokens(t *testing.T) {
	endpoint := jetontest.Dev(t)
	tenant := connectTenant(t, endpoint)
	provider := start(t, endpoint)
	logIn := func(t *testing.T, client, scope string) map[string]any {
		_, tokens := provider.exchange(t, client, provider.authorizeFor(t, client, "anna", scope))
		return tokens
	}
	hintOf := func(tokens map[string]any) url.Values {
		return url.Values{"id_token_hint": {tokens["id_token"].(string)}}
	}
	assertEnded := func(t *testing.T, tokens map[string]any) {
		t.Helper()
		form := url.Values{"bearer": {tokens["access_token"].(string)}}
		if status, _, _ := provider.call(t, "/userinfo", "", form); status != http.StatusForbidden {
			t.Errorf("the access token gets %d", status)
		}
	}

	t.Run("for a subject with colons", func(t *testing.T) {
		_, tokens := provider.exchange(t, "browser", provider.authorize(t, "browser", "urn:user:7"))
		token := tokens["access_token"].(string)
		_, info, _ := provider.call(t, "/userinfo", "", url.Values{"bearer": {token}})
		if info["sub"] != "urn:user:7" {
			t.Errorf("userinfo returns %v", info)
		}
		provider.call(t, "/revoke", "browser", url.Values{"token": {token}})
		assertEnded(t, tokens)
	})

	t.Run("if the client disconnects", func(t *testing.T) {
		ended := logIn(t, "browser", "openid")
		revoked := logIn(t, "browser", "openid offline_access")
		ctx, disconnect := context.WithCancel(t.Context())
		disconnect()
		provider.serveForm(ctx, "/end_session", hintOf(ended))
		provider.serveForm(ctx, "/revoke", url.Values{"token": {revoked["refresh_token"].(string)}})
		assertEnded(t, ended)
		assertEnded(t, revoked)
	})

	t.Run("at a process that starts while the tenant is suspended", func(t *testing.T) {
		ended := logIn(t, "web", "openid offline_access")
		revoked := logIn(t, "web", "openid")
		if _, err := tenant.Suspend(t.Context(), jeton.Everything(), ""); err != nil {
			t.Fatal(err)
		}
		other := start(t, endpoint)
		other.call(t, "/end_session", "web", hintOf(ended))
		other.call(t, "/revoke", "web", url.Values{"token": {revoked["access_token"].(string)}})
		if _, err := tenant.Resume(t.Context(), jeton.Everything()); err != nil {
			t.Fatal(err)
		}
		assertEnded(t, ended)
		assertEnded(t, revoked)
	})

	t.Run("after a revocation of the tenant has removed the keys", func(t *testing.T) {
		logIn(t, "web", "openid")
		if _, err := tenant.RevokeWhere(t.Context(), jeton.WholeTenant()); err != nil {
			t.Fatal(err)
		}
		tokens := logIn(t, "web", "openid")
		start(t, endpoint).call(t, "/end_session", "web", hintOf(tokens))
		assertEnded(t, tokens)
	})

	t.Run("in a token exchange", func(t *testing.T) {
		tokens := logIn(t, "web", "openid offline_access")
		exchanges := []tokenExchange{
			{kind: oidc.RefreshTokenType, token: tokens["refresh_token"].(string)},
			{kind: oidc.AccessTokenType, token: claimsOf(t, tokens["access_token"])["jti"].(string)},
		}
		for _, isActive := range []bool{true, false} {
			for _, exchange := range exchanges {
				_, _, err := provider.storage.CreateAccessToken(t.Context(), exchange)
				if (err == nil) != isActive {
					t.Errorf("%s, active %t: %v", exchange.kind, isActive, err)
				}
			}
			provider.refresh(t, "web", tokens["refresh_token"])
			provider.call(t, "/revoke", "web", url.Values{"token": {tokens["access_token"].(string)}})
		}
	})
}

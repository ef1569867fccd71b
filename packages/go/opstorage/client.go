package opstorage

import (
	"net/url"
	"slices"
	"time"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
)

// ClientConfig describes a client of the provider. ID and LoginPage are required.
type ClientConfig struct {
	// ID is the client's `client_id`.
	ID string
	// LoginPage is the path of your login page. The request's id is added as the parameter `request`.
	LoginPage string
	// Redirects and LogoutRedirects list the allowed redirect URIs for authorization responses and for logouts.
	Redirects, LogoutRedirects []string
	// Public clients have no secret, and must use PKCE: apps in a browser or on a device.
	Public bool
	// Native apps may redirect to any port of the loopback interface.
	Native bool
	// Grants lists the allowed grant types. The default is authorization code and refresh token.
	Grants []oidc.GrantType
	// Scopes lists the scopes allowed in addition to the standard scopes.
	Scopes []string
	// JWT selects JWT access tokens, which resource servers can check locally. Opaque access tokens require
	// introspection.
	JWT bool
	// IDTokenLifetime is how long ID tokens are valid. The default is 1 h.
	IDTokenLifetime time.Duration
	// DevMode allows redirects to http addresses.
	DevMode bool
}

// NewClient returns an [op.Client] for use in a [Directory].
func NewClient(config ClientConfig) op.Client {
	if config.Grants == nil {
		config.Grants = []oidc.GrantType{oidc.GrantTypeCode, oidc.GrantTypeRefreshToken}
	}
	if config.IDTokenLifetime == 0 {
		config.IDTokenLifetime = time.Hour
	}
	return client{config}
}

type client struct{ config ClientConfig }

func (c client) GetID() string                    { return c.config.ID }
func (c client) RedirectURIs() []string           { return c.config.Redirects }
func (c client) PostLogoutRedirectURIs() []string { return c.config.LogoutRedirects }
func (c client) ResponseTypes() []oidc.ResponseType {
	return []oidc.ResponseType{oidc.ResponseTypeCode}
}
func (c client) GrantTypes() []oidc.GrantType         { return c.config.Grants }
func (c client) IDTokenLifetime() time.Duration       { return c.config.IDTokenLifetime }
func (c client) DevMode() bool                        { return c.config.DevMode }
func (c client) IsScopeAllowed(scope string) bool     { return slices.Contains(c.config.Scopes, scope) }
func (c client) IDTokenUserinfoClaimsAssertion() bool { return false }
func (c client) ClockSkew() time.Duration             { return 0 }

func (c client) LoginURL(request string) string {
	return c.config.LoginPage + "?request=" + url.QueryEscape(request)
}

func (c client) ApplicationType() op.ApplicationType {
	switch {
	case c.config.Native:
		return op.ApplicationTypeNative
	case c.config.Public:
		return op.ApplicationTypeUserAgent
	}
	return op.ApplicationTypeWeb
}

func (c client) AuthMethod() oidc.AuthMethod {
	if c.config.Public {
		return oidc.AuthMethodNone
	}
	return oidc.AuthMethodBasic
}

func (c client) AccessTokenType() op.AccessTokenType {
	if c.config.JWT {
		return op.AccessTokenTypeJWT
	}
	return op.AccessTokenTypeBearer
}

func (c client) RestrictAdditionalIdTokenScopes() func([]string) []string     { return allScopes }
func (c client) RestrictAdditionalAccessTokenScopes() func([]string) []string { return allScopes }

func allScopes(scopes []string) []string { return scopes }

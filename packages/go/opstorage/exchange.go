package opstorage

import (
	"context"
	"regexp"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// accessTokenID matches the ids of this storage's access tokens.
var accessTokenID = regexp.MustCompile(`^[A-Z2-7]{26}$`)

// checkExchange refuses a token exchange (RFC 8693) whose subject or actor token is spent or has
// ended. The provider itself only decodes access tokens. Other requests always pass.
func (s *Storage) checkExchange(ctx context.Context, request op.TokenRequest) error {
	exchange, ok := request.(op.TokenExchangeRequest)
	if !ok {
		return nil
	}

	// A logout during the checks must apply to the new tokens.
	position, err := s.tenant.Position(ctx)
	stateFromContext(ctx).authenticatedAt = position
	if err == nil {
		subject := exchange.GetExchangeSubjectTokenIDOrToken()
		err = s.checkOwnToken(ctx, exchange.GetExchangeSubjectTokenType(), subject)
	}
	if err == nil {
		actor := exchange.GetExchangeActorTokenIDOrToken()
		err = s.checkOwnToken(ctx, exchange.GetExchangeActorTokenType(), actor)
	}
	return toOAuthError(ctx, err)
}

// checkOwnToken fails if an access token's id or a refresh token has this storage's format, and is
// not active. The application checks the tokens of other issuers.
func (s *Storage) checkOwnToken(ctx context.Context, kind oidc.TokenType, token string) (err error) {
	if _, ok := jeton.Token(token).Family(); ok {
		_, err = s.tenant.Validate(ctx, jeton.Token(token), "")
	} else if kind == oidc.AccessTokenType && accessTokenID.MatchString(token) {
		_, err = s.tenant.GetRecord(ctx, accessKind, jeton.Key(token))
	}
	return err
}

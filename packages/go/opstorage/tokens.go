package opstorage

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const accessKind = "opstorage/access"

// granted is the payload of a family: what the user has agreed to, and how they logged in.
type granted struct {
	Scopes   []string  `json:"scopes"`
	Audience []string  `json:"aud"`
	Methods  []string  `json:"amr,omitempty"`
	At       time.Time `json:"auth_time"`
}

// refreshRequest is a refresh token that is being exchanged. It implements [op.RefreshTokenRequest].
type refreshRequest struct {
	family jeton.Family
	granted
}

func (r *refreshRequest) GetAMR() []string                 { return r.Methods }
func (r *refreshRequest) GetAudience() []string            { return r.Audience }
func (r *refreshRequest) GetAuthTime() time.Time           { return r.At }
func (r *refreshRequest) GetClientID() string              { return r.family.Client }
func (r *refreshRequest) GetScopes() []string              { return r.Scopes }
func (r *refreshRequest) GetSubject() string               { return r.family.Subject }
func (r *refreshRequest) SetCurrentScopes(scopes []string) { r.Scopes = scopes }

// access is an access token as it is stored.
type access struct {
	Client, Subject  string
	Scopes, Audience []string
	ExpiresAt        time.Time
}

// TokenRequestByRefreshToken implements [op.Storage]. It also accepts an old token: the exchange finds out whether that was
// stolen.
func (s *Storage) TokenRequestByRefreshToken(ctx context.Context, token string) (op.RefreshTokenRequest, error) {
	family, err := s.tenant.FamilyOf(ctx, jeton.Token(token))
	if err != nil {
		return nil, failed(ctx, err)
	}
	if family.Dead != nil {
		return nil, failed(ctx, family.Dead)
	}
	request := &refreshRequest{family: family}
	return request, json.Unmarshal(family.Payload, &request.granted)
}

// CreateAccessAndRefreshTokens implements [op.Storage].
func (s *Storage) CreateAccessAndRefreshTokens(
	ctx context.Context, request op.TokenRequest, current string,
) (id, next string, expiresAt time.Time, err error) {
	var issued jeton.IssuedToken
	if current != "" {
		issued, err = s.tenant.Refresh(ctx, jeton.Token(current), jeton.Presenter{Client: clientOf(request)})
	} else {
		issued, err = s.createFamily(ctx, request)
	}
	if err != nil {
		return "", "", time.Time{}, failed(ctx, err)
	}
	exchangeOf(ctx).issued = issued
	id, record, token := s.newAccess(request)
	record.Roots.Family = issued.Family
	return id, string(issued.Token), token.ExpiresAt, s.put(ctx, record, token)
}

func (s *Storage) createFamily(ctx context.Context, request op.TokenRequest) (jeton.IssuedToken, error) {
	about := granted{Scopes: request.GetScopes(), Audience: request.GetAudience(), At: time.Now()}
	if it, ok := request.(op.IDTokenRequest); ok {
		about.Methods, about.At = it.GetAMR(), it.GetAuthTime()
	}
	payload, err := json.Marshal(about)
	if err != nil {
		return jeton.IssuedToken{}, err
	}
	source, err := sourceOf(ctx, request)
	if err != nil {
		return jeton.IssuedToken{}, err
	}
	family := jeton.NewFamily{Subject: request.GetSubject(), Client: clientOf(request), Payload: payload, Code: source}
	if s.options.Family != nil {
		s.options.Family(ctx, &family)
	}
	if family.Lifetime > lifetimeMax {
		family.Lifetime = 0 // The tenant's longest.
	}
	family.Idle = min(family.Idle, lifetimeMax)
	return s.tenant.CreateFamily(ctx, family)
}

// CreateAccessToken implements [op.Storage].
func (s *Storage) CreateAccessToken(ctx context.Context, request op.TokenRequest) (string, time.Time, error) {
	id, record, token := s.newAccess(request)
	source, err := sourceOf(ctx, request)
	if err != nil {
		return "", time.Time{}, err
	}
	// The same command consumes the login and stores the token.
	var tx jeton.Transaction
	if source != nil {
		tx.Then.Consume(*source)
		record.MadeFrom = &jeton.RecordKey{Kind: source.Kind, Key: source.Key}
	}
	if record, err = s.sealed(record, token); err != nil {
		return "", time.Time{}, err
	}
	tx.Then.PutRecord(record)
	done, err := s.tenant.Transact(ctx, &tx)
	if source != nil && source.RevokeOnReplay && errors.Is(err, jeton.ErrAlready) {
		err = cmp.Or(s.endLogin(ctx, grantOf(ctx, request), "its code was replayed"), err)
	}
	exchangeOf(ctx).issued.Position = done.Position
	return id, token.ExpiresAt, failed(ctx, err)
}

func (s *Storage) newAccess(request op.TokenRequest) (id string, record jeton.NewRecord, token access) {
	id = rand.Text()
	token = access{
		Client: clientOf(request), Subject: request.GetSubject(), Scopes: request.GetScopes(), Audience: request.GetAudience(),
		ExpiresAt: time.Now().Add(s.options.AccessLifetime),
	}
	return id, jeton.NewRecord{
		Kind: accessKind, Key: jeton.Key(id), IfAbsent: true, ExpiresAt: token.ExpiresAt,
		Roots: jeton.Roots{Subject: token.Subject, Client: token.Client},
	}, token
}

// sourceOf returns the record that tokens are made from, once. Nil: there is none, as for a service's own tokens.
func sourceOf(ctx context.Context, request op.TokenRequest) (*jeton.Consumption, error) {
	switch it := request.(type) {
	case *Request:
		return &jeton.Consumption{Kind: loginKind, Key: jeton.Key(it.ID), RevokeOnReplay: it.isReplayed, KeepValue: true}, nil
	case *op.DeviceAuthorizationState:
		device := exchangeOf(ctx).device
		if device == (jeton.Digest{}) {
			return nil, errors.New("devices need a provider that was made by opstorage.NewProvider")
		}
		return &jeton.Consumption{Kind: deviceKind, Key: device}, nil
	}
	return nil, nil
}

func clientOf(request op.TokenRequest) string {
	switch it := request.(type) {
	case interface{ GetClientID() string }:
		return it.GetClientID()
	case *oidc.JWTTokenRequest:
		return it.Subject // A service that acts for itself.
	}
	return ""
}

// access returns an access token that is neither revoked nor expired.
func (s *Storage) access(ctx context.Context, id string) (token access, err error) {
	_, err = s.get(ctx, accessKind, jeton.Key(id), &token)
	return token, failed(ctx, err)
}

// SetUserinfoFromToken implements [op.Storage].
func (s *Storage) SetUserinfoFromToken(ctx context.Context, info *oidc.UserInfo, id, _, _ string) error {
	token, err := s.access(ctx, id)
	if err != nil {
		return err
	}
	info.Subject = token.Subject
	return s.directory.SetUserinfo(ctx, info, token.Subject, token.Scopes)
}

// SetIntrospectionFromToken implements [op.Storage].
func (s *Storage) SetIntrospectionFromToken(ctx context.Context, to *oidc.IntrospectionResponse, id, _, client string) error {
	token, err := s.access(ctx, id)
	if err != nil {
		return err
	}
	if !slices.Contains(token.Audience, client) && !slices.Contains(s.options.ResourceServers, client) {
		return errors.New("the token is not for this client")
	}
	info := &oidc.UserInfo{Subject: token.Subject}
	if err := s.directory.SetUserinfo(ctx, info, token.Subject, token.Scopes); err != nil {
		return err
	}
	to.SetUserInfo(info)
	to.Scope, to.ClientID, to.Audience = token.Scopes, token.Client, token.Audience
	to.Expiration, to.TokenType = oidc.FromTime(token.ExpiresAt), oidc.BearerToken
	return nil
}

// SetUserinfoFromScopes implements [op.Storage]. [Storage.SetUserinfoFromRequest] does the work.
func (s *Storage) SetUserinfoFromScopes(context.Context, *oidc.UserInfo, string, string, []string) error {
	return nil
}

// SetUserinfoFromRequest implements [op.CanSetUserinfoFromRequest]: it makes the claims of ID tokens.
func (s *Storage) SetUserinfoFromRequest(
	ctx context.Context, info *oidc.UserInfo, request op.IDTokenRequest, scopes []string,
) error {
	info.Subject = request.GetSubject()
	if grant := grantOf(ctx, request); grant != "" {
		info.AppendClaims("sid", grant)
	}
	return s.directory.SetUserinfo(ctx, info, info.Subject, scopes)
}

// grantOf returns the name of the login that a request belongs to, if any.
func grantOf(ctx context.Context, request any) string {
	switch it := request.(type) {
	case *Request:
		return it.Grant
	case *refreshRequest:
		return it.family.Grant
	}
	return exchangeOf(ctx).grant
}

// GetPrivateClaimsFromScopes implements [op.Storage]. [Storage.GetPrivateClaimsFromRequest] does the work.
func (s *Storage) GetPrivateClaimsFromScopes(context.Context, string, string, []string) (map[string]any, error) {
	return nil, nil
}

// GetPrivateClaimsFromRequest implements [op.CanGetPrivateClaimsFromRequest]. With these claims, resource servers can check
// access tokens in memory: see [jeton.View].
func (s *Storage) GetPrivateClaimsFromRequest(ctx context.Context, request op.TokenRequest, _ []string) (map[string]any, error) {
	issued := exchangeOf(ctx).issued
	claims := map[string]any{"jpos": strconv.FormatUint(issued.Position, 10)}
	if issued.Family != (jeton.FamilyID{}) {
		claims["jeton_family"] = issued.Family.String()
	} else if grant := grantOf(ctx, request); grant != "" {
		claims["sid"] = grant
	}
	return claims, nil
}

// GetRefreshTokenInfo implements [op.Storage].
func (s *Storage) GetRefreshTokenInfo(_ context.Context, _, token string) (subject, id string, err error) {
	if _, ok := jeton.Token(token).Family(); !ok {
		return "", "", op.ErrInvalidRefreshToken
	}
	return "", token, nil
}

// RevokeToken implements [op.Storage]. A refresh token ends its whole login, an access token only itself.
func (s *Storage) RevokeToken(ctx context.Context, token, subject, client string) *oidc.Error {
	var err error
	if _, ok := jeton.Token(token).Family(); ok {
		_, err = s.tenant.RevokeToken(ctx, jeton.Token(token), client)
	} else {
		err = s.revokeAccess(ctx, token, subject, client)
	}
	switch {
	case err == nil || errors.Is(err, jeton.ErrNotFound):
		return nil
	case errors.Is(err, jeton.ErrClientMismatch):
		return oidc.ErrInvalidClient().WithParent(err).WithDescription("the token was issued to another client")
	}
	return oidc.DefaultToServerError(failed(ctx, err), "the token could not be revoked")
}

// revokeAccess ends an access token, also for those that check it in memory.
func (s *Storage) revokeAccess(ctx context.Context, id, subject, client string) error {
	var token access
	record, err := s.tenant.IncludingSuspended().GetRecord(ctx, accessKind, jeton.Key(id))
	if err == nil {
		err = s.open(record, &token)
	}
	// The provider names a subject if it could read the token. Nodes before release 0.4.0 hide its record during a suspension.
	if errors.Is(err, jeton.ErrNotFound) && subject != "" && len(id) == len(rand.Text()) {
		token = access{}
	} else if err != nil {
		return err
	} else if token.Client != client {
		return jeton.ErrClientMismatch
	}
	_, err = s.tenant.RevokeAccessToken(ctx, id, client, token.ExpiresAt)
	if errors.Is(err, jeton.ErrInvalidRequest) { // It outlasts the tenant's access_ttl_max, so it is denied for that long.
		_, err = s.tenant.RevokeAccessToken(ctx, id, client, time.Time{})
	}
	if err == nil {
		_, err = s.tenant.DeleteRecord(ctx, accessKind, jeton.Key(id), jeton.RecordCondition{})
	}
	return err
}

// endLogin ends all that was made from a grant. Views know no grants, so a token without a family names it as its session.
func (s *Storage) endLogin(ctx context.Context, grant, why string) error {
	_, err := s.tenant.RevokeWhere(ctx, jeton.WhereGrant(grant), jeton.Because(why))
	if err == nil {
		_, err = s.tenant.RevokeWhere(ctx, jeton.WhereSession(grant), jeton.Because(why))
	}
	return err
}

// TerminateSession implements [op.Storage]: it ends all logins of a user at a client.
func (s *Storage) TerminateSession(ctx context.Context, subject, client string) error {
	_, err := s.tenant.RevokeWhere(ctx, jeton.WhereSubject(subject), jeton.WhereClient(client), jeton.Because("logout"))
	return failed(ctx, err)
}

// TerminateSessionFromRequest implements [op.CanTerminateSessionFromRequest]: it ends the login that the ID token belongs to.
func (s *Storage) TerminateSessionFromRequest(ctx context.Context, request *op.EndSessionRequest) (string, error) {
	if claims := request.IDTokenHintClaims; claims != nil && claims.SessionID != "" {
		return request.RedirectURI, failed(ctx, s.endLogin(ctx, claims.SessionID, "logout"))
	}
	if request.UserID == "" || request.ClientID == "" {
		return request.RedirectURI, nil // It is unknown whose login to end.
	}
	return request.RedirectURI, s.TerminateSession(ctx, request.UserID, request.ClientID)
}

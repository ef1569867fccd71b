package opstorage

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const (
	requestKind = "opstorage/request"
	loginKind   = "opstorage/login"
	// requestLifetime is how long a login page may stay open.
	requestLifetime = time.Hour
	codeLifetime    = 5 * time.Minute
)

// replayGrace is the period after a code's redemption in which a second use is only refused, since clients may send a
// code twice by mistake. A later use with the right client and verifier also ends the login (RFC 6749 section 4.1.2).
const replayGrace = 5 * time.Second

// Login describes an authenticated user.
type Login struct {
	// Subject is the user (`sub`).
	Subject string
	// Methods lists the authentication methods (`amr`), such as pwd or otp. Context is the authentication context class
	// (`acr`).
	Methods []string `json:",omitempty"`
	Context string   `json:",omitempty"`
	// At is the time of authentication (`auth_time`). The zero time means now.
	At time.Time
}

// validate checks the subject, and returns the login with At set to now if it was zero.
func (l Login) validate() (Login, error) {
	if l.Subject == "" {
		return l, errors.New("the subject is empty: set it to the user's id")
	}
	if l.At.IsZero() {
		l.At = time.Now()
	}
	return l, nil
}

// Request is an authorization request. It implements [op.AuthRequest].
type Request struct {
	// ID identifies the request in the URL of the login page.
	ID string
	// Asked holds the client's request parameters, such as scopes, login hint and prompt.
	Asked oidc.AuthRequest
	// Expected is the subject of the id_token_hint. If it is empty, any user may log in.
	Expected string
	// Login is the user who approved the request, or nil while the request is pending.
	Login *Login
	// Grant identifies everything derived from this login; see [jeton.WhereGrant]. It is the claim `sid` of ID tokens.
	Grant string
	// Browser is the cookie value set by [Storage.ApproveBrowser]. If it is empty, any browser can complete the login.
	Browser string `json:",omitempty"`

	// position is the cluster's position from before the user's credentials were checked.
	position uint64
	// isReplayed is true if the code was redeemed more than replayGrace ago.
	isReplayed bool
}

// CreateAuthRequest implements [op.Storage].
func (s *Storage) CreateAuthRequest(ctx context.Context, params *oidc.AuthRequest, expected string) (op.AuthRequest, error) {
	if slices.Contains(params.Prompt, oidc.PromptNone) {
		return nil, oidc.ErrLoginRequired() // Every login needs user interaction.
	}
	request := &Request{ID: rand.Text(), Asked: *params, Expected: expected, Grant: rand.Text()}
	return request, s.put(ctx, jeton.NewRecord{
		Kind: requestKind, Key: jeton.Key(request.ID), IfAbsent: true, Lifetime: requestLifetime,
		Roots: jeton.Roots{Client: params.ClientID},
	}, request)
}

// Request returns the authorization request with the id that your login page received. It fails if the request is
// unknown, expired or completed. Call it before you check the password, so that a concurrent logout also applies to the
// new login.
func (s *Storage) Request(ctx context.Context, id string) (*Request, error) {
	key := jeton.Key(id)
	record, err := s.tenant.GetRecord(ctx, loginKind, key)
	if errors.Is(err, jeton.ErrNotFound) {
		record, err = s.tenant.GetRecord(ctx, requestKind, key)
	}
	if err != nil {
		return nil, toOAuthError(ctx, err)
	}

	if !record.ConsumedAt.IsZero() {
		return nil, errors.New("this login was completed before")
	}
	request := &Request{position: record.Position}
	return request, toOAuthError(ctx, s.open(record, request))
}

// Approve records that the user has logged in and consented. Redirect the browser to [op.AuthCallbackURL] next. It
// fails if the subject is invalid or the request was already approved. Login pages for browsers should call
// [Storage.ApproveBrowser] instead.
func (s *Storage) Approve(ctx context.Context, request *Request, login Login) error {
	login, err := login.validate()
	if err != nil {
		return err
	}

	updated := *request
	updated.Login = &login
	return s.put(ctx, jeton.NewRecord{
		Kind: loginKind, Key: jeton.Key(request.ID), IfAbsent: true, Lifetime: codeLifetime, AuthenticatedAt: request.position,
		Roots: jeton.Roots{Subject: login.Subject, Client: request.Asked.ClientID, Grant: request.Grant},
	}, updated)
}

// ApproveBrowser is like [Storage.Approve], but sets a cookie so that only the browser that sent r can complete the
// login. Otherwise an attacker could start a login, send the login page's URL to a user, and then log in as that user.
// The login page must be on the provider's host, and the provider must come from [NewProvider].
func (s *Storage) ApproveBrowser(w http.ResponseWriter, r *http.Request, request *Request, login Login) error {
	bound := *request
	bound.Browser = rand.Text()
	if err := s.Approve(r.Context(), &bound, login); err != nil {
		return err
	}

	http.SetCookie(w, &http.Cookie{
		Name: cookieName(request.ID), Value: bound.Browser, Path: "/", MaxAge: int(codeLifetime.Seconds()),
		Secure:   r.TLS != nil || strings.HasPrefix(op.IssuerFromContext(r.Context()), "https:"),
		HttpOnly: true, SameSite: http.SameSiteLaxMode,
	})
	return nil
}

func cookieName(request string) string { return "login-" + request }

// AuthRequestByID implements [op.Storage].
func (s *Storage) AuthRequestByID(ctx context.Context, id string) (op.AuthRequest, error) {
	request, err := s.Request(ctx, id)
	if err != nil || request.Browser == "" {
		return request, err
	}

	callback := stateFromContext(ctx).request
	if callback == nil {
		return nil, errors.New("ApproveBrowser needs a provider that was made by opstorage.NewProvider")
	}
	cookie, err := callback.Cookie(cookieName(id))
	if err == nil && subtle.ConstantTimeCompare([]byte(cookie.Value), []byte(request.Browser)) == 1 {
		return request, nil
	}
	return nil, errors.New("another browser has logged in: begin again in this one")
}

// SaveAuthCode implements [op.Storage].
func (s *Storage) SaveAuthCode(ctx context.Context, id, code string) error {
	_, err := s.tenant.UpdateRecord(ctx, loginKind, jeton.Key(id), jeton.RecordChange{
		IndexKeys: []jeton.Digest{jeton.Key(code)}, Lifetime: codeLifetime,
	})
	return toOAuthError(ctx, err)
}

// AuthRequestByCode implements [op.Storage]. It returns the authorization request even if the code was already used. A
// used code is refused later, when tokens are created, so that a replay can end the login only after the provider has
// verified the client and PKCE.
func (s *Storage) AuthRequestByCode(ctx context.Context, code string) (op.AuthRequest, error) {
	record, err := s.tenant.NewestRecord(ctx, loginKind, jeton.Key(code))
	if err != nil {
		return nil, toOAuthError(ctx, err)
	}
	if len(record.Value) == 0 {
		return nil, errors.New("the code was used before") // Earlier releases erased the value.
	}
	// After a logout, another approval can replace the record before the code is consumed.
	stateFromContext(ctx).authenticatedAt = record.OriginPosition
	request := &Request{isReplayed: !record.ConsumedAt.IsZero() && time.Since(record.ConsumedAt) > replayGrace}
	return request, toOAuthError(ctx, s.open(record, request))
}

// DeleteAuthRequest implements [op.Storage]. If the request's code was just exchanged for tokens, it deletes nothing,
// because the record is needed to detect a replay of the code.
func (s *Storage) DeleteAuthRequest(ctx context.Context, id string) error {
	if stateFromContext(ctx).issued.Position > 0 {
		return nil
	}
	_, err := s.tenant.DeleteRecord(ctx, loginKind, jeton.Key(id), jeton.RecordCondition{})
	return toOAuthError(ctx, err)
}

// GetID returns the request's id.
func (r *Request) GetID() string { return r.ID }

// Done reports whether the user has approved the request.
func (r *Request) Done() bool { return r.Login != nil }

// GetSubject returns the user who has logged in. Before the login, it returns the subject of the id_token_hint, if
// any.
func (r *Request) GetSubject() string { return cmp.Or(r.login().Subject, r.Expected) }

// GetACR returns the authentication context class.
func (r *Request) GetACR() string { return r.login().Context }

// GetAMR returns the authentication methods.
func (r *Request) GetAMR() []string { return r.login().Methods }

// GetAuthTime returns when the user has authenticated.
func (r *Request) GetAuthTime() time.Time { return r.login().At }

func (r *Request) login() *Login { return cmp.Or(r.Login, &Login{}) }

// GetAudience returns the audience of the tokens, which is the client's id.
func (r *Request) GetAudience() []string { return []string{r.Asked.ClientID} }

// GetClientID returns the client's id.
func (r *Request) GetClientID() string { return r.Asked.ClientID }

// GetCodeChallenge returns the PKCE challenge (RFC 7636), or nil if there is none.
func (r *Request) GetCodeChallenge() *oidc.CodeChallenge {
	if r.Asked.CodeChallenge == "" {
		return nil
	}
	return &oidc.CodeChallenge{Challenge: r.Asked.CodeChallenge, Method: r.Asked.CodeChallengeMethod}
}

// GetNonce returns the client's nonce.
func (r *Request) GetNonce() string { return r.Asked.Nonce }

// GetRedirectURI returns the request's redirect_uri.
func (r *Request) GetRedirectURI() string { return r.Asked.RedirectURI }

// GetResponseType returns the request's response_type.
func (r *Request) GetResponseType() oidc.ResponseType { return r.Asked.ResponseType }

// GetResponseMode returns the request's response_mode.
func (r *Request) GetResponseMode() oidc.ResponseMode { return r.Asked.ResponseMode }

// GetScopes returns the scopes.
func (r *Request) GetScopes() []string { return r.Asked.Scopes }

// GetState returns the client's state.
func (r *Request) GetState() string { return r.Asked.State }

package opstorage

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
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

// replayGrace is for clients that send a code twice by mistake. After it, a code that is resent with the right client and
// verifier ends the login (RFC 6749 section 4.1.2).
const replayGrace = 5 * time.Second

// Login says who has logged in, and how.
type Login struct {
	// Subject is the user (`sub`), without a colon.
	Subject string
	// Methods is `amr`, such as pwd or otp. Context is `acr`.
	Methods []string `json:",omitempty"`
	Context string   `json:",omitempty"`
	// At is `auth_time`. Zero: now.
	At time.Time
}

// checked returns a login with its time. Opaque access tokens have the subject after a colon.
func (l Login) checked() (Login, error) {
	if l.Subject == "" || strings.Contains(l.Subject, ":") {
		return l, fmt.Errorf("the subject %q is empty or has a colon: give another name of the user", l.Subject)
	}
	if l.At.IsZero() {
		l.At = time.Now()
	}
	return l, nil
}

// Request is an authorization request. It implements [op.AuthRequest].
type Request struct {
	// ID names the request in the address of the login page.
	ID string
	// Asked is what the client asks for, such as scopes, login hint and prompt.
	Asked oidc.AuthRequest
	// Expected is the user whom the client expects (id_token_hint). Empty: any.
	Expected string
	// Login is the user's answer. Nil: there is none yet.
	Login *Login
	// Grant names everything that is made from this login: see [jeton.WhereGrant]. It is the claim `sid` of ID tokens.
	Grant string
	// Browser is the secret of the browser that has logged in: see [Storage.ApproveBrowser]. Empty: any can complete the login.
	Browser string `json:",omitempty"`

	// position was read before the user's credentials are checked.
	position uint64
	// isReplayed is set if the code was exchanged before the grace.
	isReplayed bool
}

// CreateAuthRequest implements [op.Storage].
func (s *Storage) CreateAuthRequest(ctx context.Context, asked *oidc.AuthRequest, expected string) (op.AuthRequest, error) {
	if slices.Contains(asked.Prompt, oidc.PromptNone) {
		return nil, oidc.ErrLoginRequired() // There is no page that could answer without the user.
	}
	request := &Request{ID: rand.Text(), Asked: *asked, Expected: expected, Grant: rand.Text()}
	return request, s.put(ctx, jeton.NewRecord{
		Kind: requestKind, Key: jeton.Key(request.ID), IfAbsent: true, Lifetime: requestLifetime,
		Roots: jeton.Roots{Client: asked.ClientID},
	}, request)
}

// Request returns a request by the id that your login page was called with. Call it before you check the password: then a
// logout that happens meanwhile applies to the new login, too.
func (s *Storage) Request(ctx context.Context, id string) (*Request, error) {
	key := jeton.Key(id)
	record, err := s.tenant.GetRecord(ctx, loginKind, key)
	if errors.Is(err, jeton.ErrNotFound) {
		record, err = s.tenant.GetRecord(ctx, requestKind, key)
	}
	if err != nil {
		return nil, failed(ctx, err)
	}
	if !record.ConsumedAt.IsZero() {
		return nil, errors.New("this login was completed before")
	}
	request := &Request{position: record.Position}
	return request, failed(ctx, s.open(record, request))
}

// Approve stores that the user has logged in, and agrees. Each request is answered once. Redirect the browser to
// [op.AuthCallbackURL] next. Pages for browsers should call [Storage.ApproveBrowser] instead.
func (s *Storage) Approve(ctx context.Context, request *Request, login Login) error {
	login, err := login.checked()
	if err != nil {
		return err
	}
	answered := *request
	answered.Login = &login
	return s.put(ctx, jeton.NewRecord{
		Kind: loginKind, Key: jeton.Key(request.ID), IfAbsent: true, Lifetime: codeLifetime, AuthenticatedAt: request.position,
		Roots: jeton.Roots{Subject: login.Subject, Client: request.Asked.ClientID, Grant: request.Grant},
	}, answered)
}

// ApproveBrowser is [Storage.Approve] for the browser that has sent r: it gets a cookie, and only it can complete the login.
// Without that, an attacker could begin a login, send a user the address of your login page, and then log in as this user. Your
// login page must be on the provider's host, and the provider made by [NewProvider].
func (s *Storage) ApproveBrowser(w http.ResponseWriter, r *http.Request, request *Request, login Login) error {
	bound := *request
	bound.Browser = rand.Text()
	if err := s.Approve(r.Context(), &bound, login); err != nil {
		return err
	}
	http.SetCookie(w, &http.Cookie{
		Name: cookieOf(request.ID), Value: bound.Browser, Path: "/", MaxAge: int(codeLifetime.Seconds()),
		Secure:   r.TLS != nil || strings.HasPrefix(op.IssuerFromContext(r.Context()), "https:"),
		HttpOnly: true, SameSite: http.SameSiteLaxMode,
	})
	return nil
}

func cookieOf(request string) string { return "login-" + request }

// AuthRequestByID implements [op.Storage].
func (s *Storage) AuthRequestByID(ctx context.Context, id string) (op.AuthRequest, error) {
	request, err := s.Request(ctx, id)
	if err != nil || request.Browser == "" {
		return request, err
	}
	callback := exchangeOf(ctx).request
	if callback == nil {
		return nil, errors.New("ApproveBrowser needs a provider that was made by opstorage.NewProvider")
	}
	cookie, err := callback.Cookie(cookieOf(id))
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
	return failed(ctx, err)
}

// AuthRequestByCode implements [op.Storage]. It also returns a used code: the exchange refuses that, after the provider has
// verified client and PKCE.
func (s *Storage) AuthRequestByCode(ctx context.Context, code string) (op.AuthRequest, error) {
	record, err := s.tenant.NewestRecord(ctx, loginKind, jeton.Key(code))
	if err != nil {
		return nil, failed(ctx, err)
	}
	if len(record.Value) == 0 {
		return nil, errors.New("the code was used before") // Earlier releases erased the value.
	}
	request := &Request{isReplayed: !record.ConsumedAt.IsZero() && time.Since(record.ConsumedAt) > replayGrace}
	return request, failed(ctx, s.open(record, request))
}

// DeleteAuthRequest implements [op.Storage]. A login that was exchanged for tokens is remembered: its code may be resent.
func (s *Storage) DeleteAuthRequest(ctx context.Context, id string) error {
	if exchangeOf(ctx).issued.Position > 0 {
		return nil
	}
	_, err := s.tenant.DeleteRecord(ctx, loginKind, jeton.Key(id), jeton.RecordCondition{})
	return failed(ctx, err)
}

// GetID implements [op.AuthRequest], as the following methods do.
func (r *Request) GetID() string { return r.ID }

// Done returns whether the user has answered.
func (r *Request) Done() bool { return r.Login != nil }

// GetSubject returns the user who has logged in, or the expected one.
func (r *Request) GetSubject() string { return cmp.Or(r.login().Subject, r.Expected) }

// GetACR returns how well the user has authenticated.
func (r *Request) GetACR() string { return r.login().Context }

// GetAMR returns how the user has authenticated.
func (r *Request) GetAMR() []string { return r.login().Methods }

// GetAuthTime returns when the user has authenticated.
func (r *Request) GetAuthTime() time.Time { return r.login().At }

func (r *Request) login() *Login { return cmp.Or(r.Login, &Login{}) }

// GetAudience returns whom the tokens are for.
func (r *Request) GetAudience() []string { return []string{r.Asked.ClientID} }

// GetClientID returns the client.
func (r *Request) GetClientID() string { return r.Asked.ClientID }

// GetCodeChallenge returns what the client must prove to exchange the code (RFC 7636).
func (r *Request) GetCodeChallenge() *oidc.CodeChallenge {
	if r.Asked.CodeChallenge == "" {
		return nil
	}
	return &oidc.CodeChallenge{Challenge: r.Asked.CodeChallenge, Method: r.Asked.CodeChallengeMethod}
}

// GetNonce returns the client's nonce.
func (r *Request) GetNonce() string { return r.Asked.Nonce }

// GetRedirectURI returns where the answer goes.
func (r *Request) GetRedirectURI() string { return r.Asked.RedirectURI }

// GetResponseType returns what the client wants.
func (r *Request) GetResponseType() oidc.ResponseType { return r.Asked.ResponseType }

// GetResponseMode returns how the client wants it.
func (r *Request) GetResponseMode() oidc.ResponseMode { return r.Asked.ResponseMode }

// GetScopes returns the scopes.
func (r *Request) GetScopes() []string { return r.Asked.Scopes }

// GetState returns the client's state.
func (r *Request) GetState() string { return r.Asked.State }

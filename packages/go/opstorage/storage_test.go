package opstorage_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
	"github.com/jeton-store/jeton/packages/go/opstorage"
)

const issuer = "http://id.example.com"

var clients = map[string]op.Client{}

func init() {
	for _, config := range []opstorage.ClientConfig{
		{ID: "web", Redirects: []string{"https://app.example.com/back"}, JWT: true},
		{ID: "browser", Redirects: []string{"https://app.example.com/back"}, Public: true},
		{ID: "tv", Public: true, Native: true, Grants: []oidc.GrantType{oidc.GrantTypeDeviceCode, oidc.GrantTypeRefreshToken}},
		{ID: "api"},
	} {
		config.LoginPage = "/login"
		clients[config.ID] = opstorage.NewClient(config)
	}
}

type directory struct{}

// disconnectKey names a function in a context with which the directory cancels the request.
type disconnectKey struct{}

// isDirectoryDown makes the directory fail for the user "unlucky" and the client "api".
var isDirectoryDown atomic.Bool

func (directory) Client(_ context.Context, id string) (op.Client, error) {
	if client := clients[id]; client != nil {
		return client, nil
	}
	return nil, errors.New("unknown client")
}

func (directory) CheckSecret(_ context.Context, client, secret string) error {
	if client == "api" && isDirectoryDown.Load() {
		return context.DeadlineExceeded
	}
	if secret != "secret of "+client {
		return errors.New("wrong secret")
	}
	return nil
}

func (directory) SetUserinfo(ctx context.Context, info *oidc.UserInfo, subject string, _ []string) error {
	if disconnect, ok := ctx.Value(disconnectKey{}).(context.CancelFunc); ok {
		disconnect()
	}
	if subject == "unlucky" && isDirectoryDown.Load() {
		return errors.New("the database is down")
	}
	info.Name = strings.ToUpper(subject)
	return nil
}

// server is one process of the provider.
type server struct {
	*httptest.Server
	storage *opstorage.Storage
}

func start(t *testing.T, endpoint string) server {
	t.Helper()
	return startWithSecrets(t, endpoint, "at least 128 random bits")
}

// startWithSecrets starts a provider that encrypts with the first secret and decrypts with all secrets.
func startWithSecrets(t *testing.T, endpoint string, secrets ...string) server {
	t.Helper()
	options := opstorage.Options{Secret: []byte(secrets[0]), ResourceServers: []string{"api"}}
	for _, secret := range secrets[1:] {
		options.OtherSecrets = append(options.OtherSecrets, []byte(secret))
	}
	return startWithOptions(t, endpoint, options)
}

func startWithOptions(t *testing.T, endpoint string, options opstorage.Options) server {
	t.Helper()
	client, err := jeton.New(jeton.Config{Endpoints: []string{endpoint}, Timeout: 20 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	storage, err := opstorage.New(client.Tenant("default"), directory{}, options)
	if err != nil {
		t.Fatal(err)
	}

	config := &op.Config{
		CodeMethodS256: true, GrantTypeRefreshToken: true, DefaultLogoutRedirectURI: "/bye",
		DeviceAuthorization: op.DeviceAuthorizationConfig{Lifetime: time.Minute, UserFormPath: "/device", UserCode: op.UserCodeBase20},
	}
	provider, err := opstorage.NewProvider(config, storage, op.StaticIssuer(issuer), op.WithAllowInsecure())
	if err != nil {
		t.Fatal(err)
	}

	value := server{httptest.NewServer(provider), storage}
	value.Client().CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	t.Cleanup(func() {
		value.Close()
		client.Close()
	})
	return value
}

// call posts a form to the provider as the given OAuth client, and returns the response's status, JSON body and
// redirect location. A form field named "bearer" is also sent as a bearer token.
func (s server) call(t *testing.T, path, client string, form url.Values) (status int, body map[string]any, location *url.URL) {
	t.Helper()
	if form == nil {
		form = url.Values{}
	}
	isPublic := clients[client] == nil || clients[client].AuthMethod() == oidc.AuthMethodNone
	if isPublic {
		form.Set("client_id", client)
	}

	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.URL+path, strings.NewReader(form.Encode()))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if !isPublic {
		request.SetBasicAuth(client, url.QueryEscape("secret of "+client))
	}
	if bearer := form.Get("bearer"); bearer != "" {
		request.Header.Set("Authorization", "Bearer "+bearer)
	}

	response, err := s.Client().Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	_ = json.NewDecoder(response.Body).Decode(&body)
	location, _ = response.Location()
	return response.StatusCode, body, location
}

// serveForm handles a request of the client "browser" with the given context.
func (s server) serveForm(ctx context.Context, path string, form url.Values) {
	form.Set("client_id", "browser")
	request := httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader(form.Encode()))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	s.Config.Handler.ServeHTTP(httptest.NewRecorder(), request)
}

const verifier = "a verifier that has more than forty-three characters"

// authorize logs a user in, and returns the code.
func (s server) authorize(t *testing.T, client, subject string) string {
	t.Helper()
	return s.authorizeFor(t, client, subject, "openid profile offline_access")
}

func (s server) authorizeFor(t *testing.T, client, subject, scope string) string {
	t.Helper()
	challenge := sha256.Sum256([]byte(verifier))
	_, _, login := s.call(t, "/authorize", client, url.Values{
		"client_id": {client}, "redirect_uri": {"https://app.example.com/back"}, "response_type": {"code"},
		"scope": {scope}, "state": {"the state"}, "nonce": {"the nonce"},
		"code_challenge": {base64.RawURLEncoding.EncodeToString(challenge[:])}, "code_challenge_method": {"S256"},
	})
	id := login.Query().Get("request")
	request, err := s.storage.Request(t.Context(), id)
	if err != nil || request.Done() || request.Asked.Nonce != "the nonce" {
		t.Fatalf("%+v: %v", request, err)
	}

	user := opstorage.Login{Subject: subject, Methods: []string{"pwd"}}
	if err := s.storage.Approve(t.Context(), request, opstorage.Login{}); err == nil {
		t.Error("an empty subject was accepted")
	}
	if err := s.storage.Approve(t.Context(), request, user); err != nil {
		t.Fatal(err)
	}
	if err := s.storage.Approve(t.Context(), request, user); err == nil {
		t.Error("a request was approved twice")
	}

	_, _, back := s.call(t, "/authorize/callback", client, url.Values{"id": {id}})
	if back == nil || back.Query().Get("state") != "the state" {
		t.Fatalf("the browser goes to %v", back)
	}
	return back.Query().Get("code")
}

func (s server) exchange(t *testing.T, client, code string) (int, map[string]any) {
	t.Helper()
	status, tokens, _ := s.call(t, "/oauth/token", client, url.Values{
		"grant_type": {"authorization_code"}, "code": {code}, "redirect_uri": {"https://app.example.com/back"},
		"code_verifier": {verifier},
	})
	return status, tokens
}

func (s server) refresh(t *testing.T, client string, token any) (int, map[string]any) {
	t.Helper()
	status, tokens, _ := s.call(t, "/oauth/token", client, url.Values{
		"grant_type": {"refresh_token"}, "refresh_token": {token.(string)},
	})
	return status, tokens
}

func claimsOf(t *testing.T, token any) (claims map[string]any) {
	t.Helper()
	parts := strings.Split(token.(string), ".")
	text, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err == nil {
		err = json.Unmarshal(text, &claims)
	}
	if err != nil {
		t.Fatal(err)
	}
	return claims
}

func TestProviderIssuesAndRevokesTokens(t *testing.T) {
	endpoint := jetontest.Dev(t)
	one := start(t, endpoint)
	other := start(t, endpoint)

	t.Run("the ID token and userinfo describe the user", func(t *testing.T) {
		_, tokens := other.exchange(t, "browser", one.authorize(t, "browser", "anna"))
		claims := claimsOf(t, tokens["id_token"])
		if claims["sub"] != "anna" || claims["sid"] == "" || claims["nonce"] != "the nonce" || claims["name"] != "ANNA" {
			t.Errorf("%v", claims)
		}
		status, info, _ := other.call(t, "/userinfo", "browser", url.Values{"bearer": {tokens["access_token"].(string)}})
		if status != http.StatusOK || info["sub"] != "anna" || info["name"] != "ANNA" {
			t.Errorf("%d: %v", status, info)
		}
	})

	t.Run("an access token is active until its refresh token is revoked", func(t *testing.T) {
		_, tokens := other.exchange(t, "web", one.authorize(t, "web", "ben"))
		_, second := one.refresh(t, "web", tokens["refresh_token"])
		claims := claimsOf(t, second["access_token"])
		if claims["jpos"] == nil || claims["jeton_family"] == nil || claims["client_id"] != "web" {
			t.Errorf("%v", claims)
		}
		introspect := func(client string) any {
			_, body, _ := other.call(t, "/oauth/introspect", client, url.Values{"token": {second["access_token"].(string)}})
			return body["active"]
		}
		if introspect("web") != true || introspect("api") != true {
			t.Error("the access token is not active")
		}
		// The revocation of a refresh token ends the whole login.
		if status, _, _ := one.call(t, "/revoke", "web", url.Values{"token": {second["refresh_token"].(string)}}); status != http.StatusOK {
			t.Errorf("revoked: %d", status)
		}
		if _, refused := other.refresh(t, "web", second["refresh_token"]); refused["error"] != "invalid_grant" || introspect("web") != false {
			t.Errorf("after the revocation: %v", refused)
		}
	})

	t.Run("a logout ends one login", func(t *testing.T) {
		_, endedLogin := one.exchange(t, "browser", one.authorize(t, "browser", "chen"))
		_, otherLogin := one.exchange(t, "browser", one.authorize(t, "browser", "chen"))
		_, _, location := other.call(t, "/end_session", "browser", url.Values{"id_token_hint": {endedLogin["id_token"].(string)}})
		if location == nil || location.Path != "/bye" {
			t.Errorf("the browser goes to %v", location)
		}
		if _, refused := one.refresh(t, "browser", endedLogin["refresh_token"]); refused["error"] != "invalid_grant" {
			t.Errorf("after the logout: %v", refused)
		}
		if status, _ := one.refresh(t, "browser", otherLogin["refresh_token"]); status != http.StatusOK {
			t.Errorf("the other login: %d", status)
		}
	})

	t.Run("a device gets tokens once, after approval", func(t *testing.T) {
		_, device, _ := one.call(t, "/device_authorization", "tv", url.Values{"scope": {"openid offline_access"}})
		poll := func() map[string]any {
			_, tokens, _ := other.call(t, "/oauth/token", "tv", url.Values{
				"grant_type": {string(oidc.GrantTypeDeviceCode)}, "device_code": {device["device_code"].(string)},
			})
			return tokens
		}
		if waiting := poll(); waiting["error"] != "authorization_pending" {
			t.Errorf("%v", waiting)
		}

		authorization, err := other.storage.Device(t.Context(), strings.ToLower(device["user_code"].(string)))
		if err != nil || authorization.Client != "tv" {
			t.Fatalf("%+v: %v", authorization, err)
		}
		if err := other.storage.AnswerDevice(t.Context(), authorization, &opstorage.Login{Subject: "anna"}); err != nil {
			t.Fatal(err)
		}

		approved, err := one.storage.Device(t.Context(), device["user_code"].(string))
		if err != nil || one.storage.AnswerDevice(t.Context(), approved, &opstorage.Login{Subject: "ben"}) == nil {
			t.Errorf("another user has replaced the approval: %v", err)
		}

		tokens := poll()
		if tokens["refresh_token"] == nil || claimsOf(t, tokens["id_token"])["sub"] != "anna" {
			t.Fatalf("%v", tokens)
		}
		if again := poll(); again["error"] == nil {
			t.Error("the device gets tokens twice")
		}

		jetontest.Command(t, endpoint, "reauthenticate", "anna", "--output=json")
		if _, refused := one.refresh(t, "tv", tokens["refresh_token"]); refused["error"] != "invalid_grant" {
			t.Errorf("after a required reauthentication: %v", refused)
		}
	})
}

func TestRefreshCanBeRetriedIfTheProviderFailsAfterRotatingTheToken(t *testing.T) {
	grace := 200 * time.Millisecond
	provider := startWithOptions(t, jetontest.Dev(t), opstorage.Options{
		Secret: []byte("at least 128 random bits"),
		Family: func(_ context.Context, family *jeton.NewFamily) { family.Grace = &grace },
	})
	_, tokens := provider.exchange(t, "web", provider.authorize(t, "web", "unlucky"))
	isDirectoryDown.Store(true)
	status, _ := provider.refresh(t, "web", tokens["refresh_token"])
	introspection, _, _ := provider.call(t, "/oauth/introspect", "api", url.Values{"token": {"any"}})
	isDirectoryDown.Store(false)
	if status != http.StatusServiceUnavailable || introspection != status {
		t.Fatalf("the failed refresh: %d, the introspection: %d", status, introspection)
	}

	_, impatient := provider.exchange(t, "browser", provider.authorize(t, "browser", "anna"))
	ctx, disconnect := context.WithCancel(t.Context())
	provider.serveForm(context.WithValue(ctx, disconnectKey{}, disconnect), "/oauth/token", url.Values{
		"grant_type": {"refresh_token"}, "refresh_token": {impatient["refresh_token"].(string)},
	})

	time.Sleep(3 * grace)
	if status, body := provider.refresh(t, "browser", impatient["refresh_token"]); status != http.StatusOK {
		t.Errorf("the retry after a disconnect: %v", body)
	}
	if status, body := provider.refresh(t, "web", tokens["refresh_token"]); status != http.StatusOK {
		t.Errorf("the retry after the grace: %v", body)
	}
}

func TestLoginWithoutARefreshTokenCanBeRevokedByIPAddress(t *testing.T) {
	endpoint := jetontest.Dev(t)
	provider := start(t, endpoint)
	_, withoutAddress := provider.exchange(t, "web", provider.authorizeFor(t, "web", "anna", "openid"))
	provider.storage.SetOrigin(func(*http.Request) jeton.Origin {
		return jeton.Origin{IP: "::ffff:127.0.0.1", Device: strings.Repeat("too long", 100)}
	})
	_, withAddress := provider.exchange(t, "web", provider.authorizeFor(t, "web", "anna", "openid"))

	jetontest.Command(t, endpoint, "revoke", "--ip=127.0.0.1", "--output=json")
	isActive := func(tokens map[string]any) bool {
		status, _, _ := provider.call(t, "/userinfo", "", url.Values{"bearer": {tokens["access_token"].(string)}})
		return status == http.StatusOK
	}
	if isActive(withAddress) || !isActive(withoutAddress) {
		t.Errorf("active with an address: %t, without: %t", isActive(withAddress), isActive(withoutAddress))
	}
}

func TestStoredDataStaysReadableWhileTheSecretIsRotated(t *testing.T) {
	const old, fresh = "the old one, of 128 random bits", "the new one, of 128 random bits"
	endpoint := jetontest.Dev(t)
	first := startWithSecrets(t, endpoint, old)
	code := first.authorize(t, "browser", "anna")
	_, tokens := first.exchange(t, "browser", first.authorize(t, "browser", "ben"))
	_, device, _ := first.call(t, "/device_authorization", "tv", url.Values{"scope": {"openid"}})

	// A provider that has only the new secret can't read the existing data.
	misconfigured := startWithSecrets(t, endpoint, fresh)
	if _, err := misconfigured.storage.KeySet(t.Context()); !errors.Is(err, jeton.ErrSealUnreadable) {
		t.Errorf("a wrong secret: %v", err)
	}
	if _, err := misconfigured.storage.Device(t.Context(), device["user_code"].(string)); !errors.Is(err, jeton.ErrSealUnreadable) {
		t.Errorf("a device, with a wrong secret: %v", err)
	}

	if status, body := misconfigured.exchange(t, "browser", code); status != http.StatusServiceUnavailable {
		t.Errorf("a code, with a wrong secret: %d %v", status, body)
	}

	// A provider that has both secrets reads the existing data, and re-encrypts the signing keys.
	both := startWithSecrets(t, endpoint, fresh, old)
	status, info, _ := both.call(t, "/userinfo", "browser", url.Values{"bearer": {tokens["access_token"].(string)}})
	if status != http.StatusOK || info["sub"] != "ben" {
		t.Errorf("an access token from before: %d %v", status, info)
	}
	if _, err := both.storage.Device(t.Context(), device["user_code"].(string)); err != nil {
		t.Error(err)
	}
	status, tokens = both.exchange(t, "browser", code)
	if status != http.StatusOK {
		t.Fatalf("a code from before: %d %v", status, tokens)
	}
	keys, err := first.storage.KeySet(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	// The old secret is no longer needed.
	last := startWithSecrets(t, endpoint, fresh)
	if kept, err := last.storage.KeySet(t.Context()); err != nil || kept[0].ID() != keys[0].ID() {
		t.Errorf("the signing key has changed: %v", err)
	}
	if status, body := last.refresh(t, "browser", tokens["refresh_token"]); status != http.StatusOK {
		t.Errorf("the login has ended: %d %v", status, body)
	}
}

// TestLegacySigningKeysArePreserved stores signing keys as older releases did, under a record key derived from the
// secret, and checks that the provider still publishes them.
func TestLegacySigningKeysArePreserved(t *testing.T) {
	const secret, kind = "the secret, of 128 random bits", "opstorage/keys"
	for name, age := range map[string]time.Duration{"young": time.Hour, "replaced": 100 * 24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			endpoint := jetontest.Dev(t)
			client, err := jeton.New(jeton.Config{Endpoints: []string{endpoint}})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			tenant := client.Tenant("default")
			pepper, _ := jeton.NewPepper([]byte(secret))
			private, _ := rsa.GenerateKey(rand.Reader, 2048)
			encoded, _ := x509.MarshalPKCS8PrivateKey(private)
			text, _ := json.Marshal([]map[string]any{{"KeyID": "old", "CreatedAt": time.Now().Add(-age), "PKCS8": encoded}})
			legacyKey := pepper.Key(kind)
			value, err := tenant.Seal(kind, legacyKey, text, pepper.Opener("opstorage"))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := tenant.PutRecord(t.Context(), jeton.NewRecord{Kind: kind, Key: legacyKey, Value: value, IfAbsent: true}); err != nil {
				t.Fatal(err)
			}

			if name == "replaced" {
				// A provider with a wrong secret doesn't find the legacy record, so it stores new signing keys. Those must not
				// displace the legacy keys.
				if _, err := startWithSecrets(t, endpoint, "a wrong one, of 128 random bits").storage.KeySet(t.Context()); err != nil {
					t.Fatal(err)
				}
			}

			var published []string
			for range 2 {
				keys, err := startWithSecrets(t, endpoint, secret).storage.KeySet(t.Context())
				if err != nil || keys[0].ID() != "old" {
					t.Fatalf("the key was lost: %v %v", keys, err)
				}
				published = append(published, keys[len(keys)-1].ID())
			}
			if published[0] != published[1] || (published[0] == "old") != (name == "young") {
				t.Errorf("the newest keys are %v", published)
			}

			legacyRecord, err := tenant.GetRecord(t.Context(), kind, legacyKey)
			if err != nil || legacyRecord.ExpiresAt.IsZero() != (name == "young") {
				t.Errorf("the old record ends at %v: %v", legacyRecord.ExpiresAt, err)
			}

			const fresh = "the new one, of 128 random bits"
			for _, secrets := range [][]string{{fresh, secret}, {fresh}} {
				keys, err := startWithSecrets(t, endpoint, secrets...).storage.KeySet(t.Context())
				if err != nil || keys[0].ID() != "old" {
					t.Errorf("the key was lost with the secret: %v %v", keys, err)
				}
			}
		})
	}
}

func TestAccessTokenThatOutlivesTheTenantsMaximumTTLCanBeRevoked(t *testing.T) {
	endpoint := jetontest.Dev(t)
	server := startWithOptions(t, endpoint, opstorage.Options{Secret: make([]byte, 16), AccessLifetime: 48 * time.Hour})
	_, tokens := server.exchange(t, "web", server.authorize(t, "web", "anna"))
	token := tokens["access_token"].(string)
	if status, body, _ := server.call(t, "/revoke", "web", url.Values{"token": {token}}); status != http.StatusOK {
		t.Errorf("%d: %v", status, body)
	}
	if status, _, _ := server.call(t, "/userinfo", "web", url.Values{"bearer": {token}}); status != http.StatusForbidden {
		t.Errorf("it is still accepted: %d", status)
	}
	if !isDenied(t, endpoint, token) {
		t.Error("resource servers still accept it")
	}
}

func TestResourceServersDenyARevokedAccessTokenThatHasNoRefreshToken(t *testing.T) {
	endpoint := jetontest.Dev(t)
	server := start(t, endpoint)
	logIn := func() (string, map[string]any) {
		code := server.authorizeFor(t, "web", "anna", "openid")
		_, tokens := server.exchange(t, "web", code)
		return code, tokens
	}

	code, replayed := logIn()
	_, ended := logIn()
	_, revoked := logIn()
	_, kept := logIn()

	time.Sleep(5500 * time.Millisecond) // Wait until replayGrace has passed.
	if status, _ := server.exchange(t, "web", code); status != http.StatusBadRequest {
		t.Errorf("the replay got %d", status)
	}

	// Logouts and revocations must also take effect while the user is suspended.
	tenant := connectTenant(t, endpoint)
	if _, err := tenant.Suspend(t.Context(), jeton.Subject("anna"), ""); err != nil {
		t.Fatal(err)
	}
	server.call(t, "/end_session", "web", url.Values{"id_token_hint": {ended["id_token"].(string)}})
	server.call(t, "/revoke", "web", url.Values{"token": {revoked["access_token"].(string)}})
	if status, _, _ := server.call(t, "/revoke", "api", url.Values{"token": {kept["access_token"].(string)}}); status == http.StatusOK {
		t.Error("another client has revoked a suspended token")
	}
	if _, err := tenant.Resume(t.Context(), jeton.Subject("anna")); err != nil {
		t.Fatal(err)
	}

	for name, tokens := range map[string]map[string]any{"replayed": replayed, "ended": ended, "revoked": revoked, "kept": kept} {
		if isDenied(t, endpoint, tokens["access_token"]) != (name != "kept") {
			t.Errorf("the token that was %s has the wrong status", name)
		}
	}
}

func connectTenant(t *testing.T, endpoint string) *jeton.Tenant {
	t.Helper()
	client, err := jeton.New(jeton.Config{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client.Tenant("default")
}

// isDenied checks a signed access token by its claims, as a resource server does.
func isDenied(t *testing.T, endpoint string, token any) bool {
	t.Helper()
	claims := claimsOf(t, token)
	presented := jeton.Claims{ID: claims["jti"].(string), Subject: claims["sub"].(string), Client: claims["client_id"].(string)}
	presented.Session, _ = claims["sid"].(string)
	denied, err := connectTenant(t, endpoint).CheckAccess(t.Context(), []jeton.Claims{presented})
	if err != nil {
		t.Fatal(err)
	}
	return denied[0] != nil
}

func TestOnlyTheBrowserThatHasLoggedInCompletesTheLogin(t *testing.T) {
	s := start(t, jetontest.Dev(t))
	_, _, login := s.call(t, "/authorize", "web", url.Values{
		"client_id": {"web"}, "redirect_uri": {"https://app.example.com/back"}, "response_type": {"code"}, "scope": {"openid"},
	})
	id := login.Query().Get("request")
	request, err := s.storage.Request(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}

	page := httptest.NewRecorder()
	form := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/login", nil)
	if err := s.storage.ApproveBrowser(page, form, request, opstorage.Login{Subject: "alice"}); err != nil {
		t.Fatal(err)
	}

	fetchCode := func(cookies ...*http.Cookie) string {
		callback, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL+"/authorize/callback?id="+id, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, cookie := range cookies {
			callback.AddCookie(cookie)
		}
		response, err := s.Client().Do(callback)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = response.Body.Close() }()
		location, err := response.Location()
		if err != nil {
			return ""
		}
		return location.Query().Get("code")
	}

	if fetchCode() != "" {
		t.Error("the browser of an attacker who began the login gets a code")
	}
	if fetchCode(page.Result().Cookies()...) == "" {
		t.Error("the user's browser gets no code")
	}
}

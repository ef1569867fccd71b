// Package opstorage stores the state of an OpenID provider built with github.com/zitadel/oidc: authorization requests,
// codes, tokens, devices and signing keys. You supply the clients and users:
//
//	storage, err := opstorage.New(client.Tenant("acme").Strict(), directory, opstorage.Options{Secret: secret})
//	provider, err := opstorage.NewProvider(&op.Config{GrantTypeRefreshToken: true}, storage, op.StaticIssuer(issuer))
//
// Provider processes are stateless, and any number of them can share the logins. Your login page approves each request:
//
//	request, err := storage.Request(ctx, id) // before you check the password
//	err = storage.ApproveBrowser(w, r, request, opstorage.Login{Subject: "alice"})
//	http.Redirect(w, r, op.AuthCallbackURL(provider)(ctx, id), http.StatusFound)
//
// The storage uses these record kinds, and one family per login:
//
//	opstorage/request   a pending authorization request
//	opstorage/login     an approved request, found and consumed by its code. Every derived token is bound to
//	                    its grant, which is also the claim `sid` of ID tokens
//	a family            the refresh tokens of a login
//	opstorage/access    an access token, which is bound to its family, user and client
//	opstorage/device    a pending device authorization
//	opstorage/keys      the signing keys
//
// The cluster sees only digests of keys, and values that are sealed under a secret of yours.
package opstorage

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	jose "github.com/go-jose/go-jose/v4"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// lifetimeMax is the longest lifetime that the cluster accepts, minus a day for clock skew.
const lifetimeMax = 399 * 24 * time.Hour

// Directory gives the storage access to your clients and users. If a method fails with a
// [net.Error], such as a timeout, or with [oidc.ErrServerError], the request gets status 503.
type Directory interface {
	// Client returns the client with this id, or an error if it is unknown.
	Client(ctx context.Context, id string) (op.Client, error)
	// CheckSecret returns nil if this is the client's secret.
	CheckSecret(ctx context.Context, client, secret string) error
	// SetUserinfo adds the user's claims that the scopes permit. The subject is already set.
	SetUserinfo(ctx context.Context, info *oidc.UserInfo, subject string, scopes []string) error
}

// KeyDirectory is a [Directory] of clients that authenticate with a key (private_key_jwt).
type KeyDirectory interface {
	Directory
	// ClientKey returns a client's public key.
	ClientKey(ctx context.Context, client, keyID string) (*jose.JSONWebKey, error)
}

// Options configure a storage. Secret is required.
type Options struct {
	// Secret encrypts the stored data. It must have at least 16 random bytes, and be the same in all processes.
	Secret []byte
	// OtherSecrets lists additional secrets that are used only for decryption. To rotate the secret, first add the new
	// secret here in all processes. Then make it the Secret, and list the old secret here.
	OtherSecrets [][]byte
	// AccessLifetime is how long access tokens are valid. The default is 5 min, and values above 399 days are capped.
	AccessLifetime time.Duration
	// ResourceServers are the clients that may introspect the tokens of all clients.
	ResourceServers []string
	// Family customizes the token family of each new login, for example its lifetime. If it is nil, the tenant's
	// defaults apply.
	Family func(context.Context, *jeton.NewFamily)
}

// Storage implements [op.Storage]. To support more grant types, embed it in a type that adds their methods.
type Storage struct {
	tenant    *jeton.Tenant
	directory Directory
	options   Options
	// peppers holds the pepper of Options.Secret, which encrypts new records, followed by those of Options.OtherSecrets.
	peppers []*jeton.Pepper
	// origin is nil unless [Storage.SetOrigin] was called.
	origin      func(*http.Request) jeton.Origin
	undelivered *undeliveredTokens

	mu           sync.Mutex
	keys         []*signingKey
	keysLoadedAt time.Time
	// keysRecord is the record from which the keys were loaded.
	keysRecord *jeton.Record
}

var (
	_ op.Storage                        = (*Storage)(nil)
	_ op.DeviceAuthorizationStorage     = (*Storage)(nil)
	_ op.CanTerminateSessionFromRequest = (*Storage)(nil)
	_ op.CanSetUserinfoFromRequest      = (*Storage)(nil)
	_ op.CanGetPrivateClaimsFromRequest = (*Storage)(nil)
)

var errWrongSecret = fmt.Errorf(
	"%w: the provider's data was stored with another secret: give all processes the same one. To replace it, give both",
	jeton.ErrSealUnreadable,
)

// New returns a storage that keeps its data in the tenant. It fails if a secret is shorter than 16 bytes.
func New(tenant *jeton.Tenant, directory Directory, options Options) (*Storage, error) {
	options.AccessLifetime = min(cmp.Or(options.AccessLifetime, 5*time.Minute), lifetimeMax)
	storage := &Storage{tenant: tenant.Strict(), directory: directory, options: options}
	storage.undelivered = &undeliveredTokens{tenant: storage.tenant, pending: map[jeton.Token]bool{}}
	for _, secret := range storage.secrets() {
		pepper, err := jeton.NewPepper(secret)
		if err != nil {
			return nil, fmt.Errorf("Options.Secret: %w", err)
		}
		storage.peppers = append(storage.peppers, pepper)
	}
	return storage, nil
}

func (s *Storage) secrets() [][]byte {
	return append([][]byte{s.options.Secret}, s.options.OtherSecrets...)
}

// CryptoKey returns the key for [op.Config], which all processes must share. [NewProvider] sets it.
func (s *Storage) CryptoKey() [32]byte { return cryptoKey(s.options.Secret) }

func cryptoKey(secret []byte) [32]byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("opstorage/crypto-key"))
	return [32]byte(mac.Sum(nil))
}

// crypto returns the cipher for access tokens, which encrypts with the primary secret and tries all secrets to
// decrypt.
func (s *Storage) crypto(keyID string) op.Crypto {
	var decrypters []op.Decrypter
	for _, secret := range s.secrets() {
		decrypters = append(decrypters, op.NewAES256GCMCrypto(cryptoKey(secret), keyID))
	}
	return op.NewCompositeCrypto(op.NewAES256GCMCrypto(s.CryptoKey(), keyID), decrypters)
}

// NewProvider wraps [op.NewProvider] for a [Storage], or a type that embeds one. It encrypts access tokens with the
// storage's secrets, unless you set [op.Config.CryptoKey]. If the cluster is unavailable, the provider responds with
// status 503 instead of invalid_grant, so that clients keep their tokens.
func NewProvider(
	config *op.Config, storage op.Storage, issuer func(insecure bool) (op.IssuerFromRequest, error), options ...op.Option,
) (*op.Provider, error) {
	defaults := []op.Option{op.WithHttpInterceptors(interceptOutages)}
	if value, ok := storage.(interface{ crypto(keyID string) op.Crypto }); ok && config.CryptoKey == [32]byte{} {
		defaults = append(defaults, op.WithCrypto(value.crypto(config.CryptoKeyId)))
	}
	options = append(defaults, options...)
	return op.NewProvider(config, storage, issuer, append(options, escapeSubjects)...)
}

// Health implements [op.Storage].
func (s *Storage) Health(ctx context.Context) error {
	_, err := s.tenant.Position(ctx)
	return err
}

// GetClientByClientID implements [op.Storage].
func (s *Storage) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	client, err := s.directory.Client(ctx, id)
	return client, noteDirectoryOutage(ctx, err)
}

// AuthorizeClientIDSecret implements [op.Storage].
func (s *Storage) AuthorizeClientIDSecret(ctx context.Context, id, secret string) error {
	return noteDirectoryOutage(ctx, s.directory.CheckSecret(ctx, id, secret))
}

// GetKeyByIDAndClientID implements [op.Storage].
func (s *Storage) GetKeyByIDAndClientID(ctx context.Context, keyID, client string) (*jose.JSONWebKey, error) {
	if directory, ok := s.directory.(KeyDirectory); ok {
		key, err := directory.ClientKey(ctx, client, keyID)
		return key, noteDirectoryOutage(ctx, err)
	}
	return nil, errors.New("the directory doesn't implement KeyDirectory")
}

// ValidateJWTProfileScopes implements [op.Storage]: services that authenticate with a key get no other scope than openid.
func (s *Storage) ValidateJWTProfileScopes(_ context.Context, _ string, scopes []string) ([]string, error) {
	if slices.Contains(scopes, oidc.ScopeOpenID) {
		return []string{oidc.ScopeOpenID}, nil
	}
	return nil, nil
}

// put encodes value as JSON, encrypts it, and stores it in the given record.
func (s *Storage) put(ctx context.Context, record jeton.NewRecord, value any) error {
	record, err := s.sealRecord(record, value)
	if err == nil {
		_, err = s.tenant.PutRecord(ctx, record)
	}
	return toOAuthError(ctx, err)
}

func (s *Storage) sealRecord(record jeton.NewRecord, value any) (jeton.NewRecord, error) {
	text, err := json.Marshal(value)
	if err == nil {
		record.Value, err = s.tenant.Seal(record.Kind, record.Key, text, opener(s.peppers[0]))
	}
	return record, err
}

// open decrypts a record by trying each configured secret, and decodes the resulting JSON into value.
func (s *Storage) open(record jeton.Record, value any) error {
	for _, pepper := range s.peppers {
		text, err := s.tenant.Open(record.Kind, record.Key, record.Value, opener(pepper))
		if err == nil {
			return json.Unmarshal(text, value)
		}
	}
	return errWrongSecret
}

// opener derives the secret that encrypts and decrypts the storage's records.
func opener(pepper *jeton.Pepper) jeton.Opener { return pepper.Opener("opstorage") }

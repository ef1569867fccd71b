// Package opstorage stores the logins of an OpenID provider that is built with github.com/zitadel/oidc: authorization
// requests, codes, tokens, devices and signing keys. You add clients and people:
//
//	storage, err := opstorage.New(client.Tenant("acme").Strict(), directory, opstorage.Options{Secret: secret})
//	provider, err := opstorage.NewProvider(&op.Config{GrantTypeRefreshToken: true}, storage, op.StaticIssuer(issuer))
//
// Any number of provider processes share the logins, and keep no state. Your login page does the rest:
//
//	request, err := storage.Request(ctx, id) // before you check the password
//	err = storage.ApproveBrowser(w, r, request, opstorage.Login{Subject: "alice"})
//	http.Redirect(w, r, op.AuthCallbackURL(provider)(ctx, id), http.StatusFound)
//
// What is stored:
//
//	opstorage/request   what a client has asked for, until the user answers
//	opstorage/login     the user's answer. It is found by its code, and consumed with it. All that is made from it hangs on
//	                    its grant, which is also the claim `sid` of ID tokens
//	a family            the refresh tokens of a login
//	opstorage/access    an access token, which hangs on its family, user and client
//	opstorage/device    a device that waits for its user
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
	"slices"
	"sync"
	"time"

	jose "github.com/go-jose/go-jose/v4"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// lifetimeMax is the longest lifetime that the cluster accepts, less a day for clocks that differ.
const lifetimeMax = 399 * 24 * time.Hour

// Directory is what only you know: clients and people.
type Directory interface {
	// Client returns a client. An unknown one is an error.
	Client(ctx context.Context, id string) (op.Client, error)
	// CheckSecret returns nil if this is the client's secret.
	CheckSecret(ctx context.Context, client, secret string) error
	// SetUserinfo adds what the scopes reveal about a user. The subject is set already.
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
	// Secret has at least 16 random bytes, the same in all processes. Without it, nobody can read what is stored.
	Secret []byte
	// OtherSecrets are read, too, while a secret is being replaced: the new one first, then the old one.
	OtherSecrets [][]byte
	// AccessLifetime is how long access tokens are valid. 0: 5 min. It is shortened to 399 days.
	AccessLifetime time.Duration
	// ResourceServers are the clients that may introspect the tokens of all clients.
	ResourceServers []string
	// Family changes the refresh tokens of a new login, for example their lifetime. Nil: as the tenant's settings say.
	Family func(context.Context, *jeton.NewFamily)
}

// Storage is an [op.Storage]. To add grants, embed it in a type of yours that has their methods.
type Storage struct {
	tenant    *jeton.Tenant
	directory Directory
	options   Options
	// peppers are made of the secrets. The first one stores.
	peppers []*jeton.Pepper

	mu           sync.Mutex
	keys         []*signingKey
	keysLoadedAt time.Time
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

// New creates a storage in a tenant.
func New(tenant *jeton.Tenant, directory Directory, options Options) (*Storage, error) {
	options.AccessLifetime = min(cmp.Or(options.AccessLifetime, 5*time.Minute), lifetimeMax)
	storage := &Storage{tenant: tenant.Strict(), directory: directory, options: options}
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

// crypto encrypts access tokens with the first secret, and decrypts them with each.
func (s *Storage) crypto(keyID string) op.Crypto {
	var decrypters []op.Decrypter
	for _, secret := range s.secrets() {
		decrypters = append(decrypters, op.NewAES256GCMCrypto(cryptoKey(secret), keyID))
	}
	return op.NewCompositeCrypto(op.NewAES256GCMCrypto(s.CryptoKey(), keyID), decrypters)
}

// NewProvider is [op.NewProvider] for a [Storage], or a type that embeds one. It encrypts access tokens with the storage's
// secrets, unless you set [op.Config.CryptoKey]. If the cluster gives no answer, clients get the status 503, and not an
// invalid_grant, after which they would drop their login.
func NewProvider(
	config *op.Config, storage op.Storage, issuer func(insecure bool) (op.IssuerFromRequest, error), options ...op.Option,
) (*op.Provider, error) {
	ours := []op.Option{op.WithHttpInterceptors(intercept)}
	if it, ok := storage.(interface{ crypto(keyID string) op.Crypto }); ok && config.CryptoKey == [32]byte{} {
		ours = append(ours, op.WithCrypto(it.crypto(config.CryptoKeyId)))
	}
	return op.NewProvider(config, storage, issuer, append(ours, options...)...)
}

// Health implements [op.Storage].
func (s *Storage) Health(ctx context.Context) error {
	_, err := s.tenant.Position(ctx)
	return err
}

// GetClientByClientID implements [op.Storage].
func (s *Storage) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	return s.directory.Client(ctx, id)
}

// AuthorizeClientIDSecret implements [op.Storage].
func (s *Storage) AuthorizeClientIDSecret(ctx context.Context, id, secret string) error {
	return s.directory.CheckSecret(ctx, id, secret)
}

// GetKeyByIDAndClientID implements [op.Storage].
func (s *Storage) GetKeyByIDAndClientID(ctx context.Context, keyID, client string) (*jose.JSONWebKey, error) {
	if directory, ok := s.directory.(KeyDirectory); ok {
		return directory.ClientKey(ctx, client, keyID)
	}
	return nil, errors.New("clients have no keys here")
}

// ValidateJWTProfileScopes implements [op.Storage]: services that authenticate with a key get no other scope than openid.
func (s *Storage) ValidateJWTProfileScopes(_ context.Context, _ string, scopes []string) ([]string, error) {
	if slices.Contains(scopes, oidc.ScopeOpenID) {
		return []string{oidc.ScopeOpenID}, nil
	}
	return nil, nil
}

// put stores a value, sealed. The record has everything else.
func (s *Storage) put(ctx context.Context, record jeton.NewRecord, value any) error {
	record, err := s.sealed(record, value)
	if err == nil {
		_, err = s.tenant.PutRecord(ctx, record)
	}
	return failed(ctx, err)
}

func (s *Storage) sealed(record jeton.NewRecord, value any) (jeton.NewRecord, error) {
	text, err := json.Marshal(value)
	if err == nil {
		record.Value, err = s.tenant.Seal(record.Kind, record.Key, text, opener(s.peppers[0]))
	}
	return record, err
}

// get reads a record, and its value.
func (s *Storage) get(ctx context.Context, kind string, key jeton.Digest, value any) (jeton.Record, error) {
	record, err := s.tenant.GetRecord(ctx, kind, key)
	if err == nil {
		err = s.open(record, value)
	}
	return record, err
}

// open reads the value of a record.
func (s *Storage) open(record jeton.Record, value any) error {
	for _, pepper := range s.peppers {
		text, err := s.tenant.Open(record.Kind, record.Key, record.Value, opener(pepper))
		if err == nil {
			return json.Unmarshal(text, value)
		}
	}
	return errWrongSecret
}

func opener(pepper *jeton.Pepper) jeton.Opener { return pepper.Opener("opstorage") }

package opstorage

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	jose "github.com/go-jose/go-jose/v4"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const (
	keysKind = "opstorage/keys"
	keyBits  = 2048
	// keyLifetime is how long a key is used for signing.
	keyLifetime = 90 * 24 * time.Hour
	// retainedKeys is the number of keys retained, including retired keys whose tokens may still be in use.
	retainedKeys = 3
	// keyCacheTTL is how long a process caches the signing keys. A new key is not used for signing until it is twice this
	// old, by which time every process has reloaded the keys and lists the new key in its JWKS.
	keyCacheTTL = 5 * time.Minute
	// keyRetryInterval is the delay before reloading the keys after a failed read.
	keyRetryInterval = 5 * time.Second
	// keyCheckTimeout is the longest that an outage delays the check of the cached keys.
	keyCheckTimeout = time.Second
)

// signingKey is a key that all processes share. It implements [op.SigningKey].
type signingKey struct {
	KeyID     string
	CreatedAt time.Time
	PKCS8     []byte

	private *rsa.PrivateKey
}

func (k *signingKey) ID() string                                  { return k.KeyID }
func (k *signingKey) SignatureAlgorithm() jose.SignatureAlgorithm { return jose.RS256 }
func (k *signingKey) Key() any                                    { return k.private }

// publicKey implements [op.Key].
type publicKey struct{ *signingKey }

func (k publicKey) Algorithm() jose.SignatureAlgorithm { return jose.RS256 }
func (k publicKey) Use() string                        { return "sig" }
func (k publicKey) Key() any                           { return k.private.Public() }

// SigningKey implements [op.Storage].
func (s *Storage) SigningKey(ctx context.Context) (op.SigningKey, error) {
	keys, err := s.signingKeys(ctx)
	if err != nil {
		return nil, err
	}
	signing := keys[0]
	for _, key := range keys {
		if time.Since(key.CreatedAt) > 2*keyCacheTTL {
			signing = key
		}
	}
	return signing, nil
}

// SignatureAlgorithms implements [op.Storage].
func (s *Storage) SignatureAlgorithms(context.Context) ([]jose.SignatureAlgorithm, error) {
	return []jose.SignatureAlgorithm{jose.RS256}, nil
}

// KeySet implements [op.Storage].
func (s *Storage) KeySet(ctx context.Context) ([]op.Key, error) {
	keys, err := s.signingKeys(ctx)
	published := make([]op.Key, len(keys))
	for i, key := range keys {
		published[i] = publicKey{key}
	}
	return published, err
}

// signingKeys returns the current and retired signing keys, oldest first. It generates a new signing key if none is
// younger than keyLifetime.
func (s *Storage) signingKeys(ctx context.Context) ([]*signingKey, error) {
	s.expireChangedKeys(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.keysLoadedAt) < keyCacheTTL {
		return s.keys, nil
	}

	for {
		keys, version, err := s.loadKeys(ctx)
		if err != nil {
			if len(s.keys) > 0 {
				// Keep the cached keys valid for another keyRetryInterval, so that not every request waits for the unavailable
				// cluster.
				s.keysLoadedAt = time.Now().Add(keyRetryInterval - keyCacheTTL)
				return s.keys, nil
			}
			return nil, toOAuthError(ctx, err)
		}
		if len(keys) > 0 && time.Since(keys[len(keys)-1].CreatedAt) < keyLifetime {
			s.keys = keys
			s.keysLoadedAt = time.Now()
			return keys, nil
		}

		// Store a new key and then reload, because another process may have stored its own new key first.
		private, err := rsa.GenerateKey(rand.Reader, keyBits)
		if err != nil {
			return nil, err
		}
		encoded, err := x509.MarshalPKCS8PrivateKey(private)
		if err != nil {
			return nil, err
		}
		keys = append(keys, &signingKey{KeyID: rand.Text(), CreatedAt: time.Now(), PKCS8: encoded})
		if err := s.storeKeys(ctx, keys[max(0, len(keys)-retainedKeys):], version); err != nil {
			// A suspended tenant refuses the write, but logouts still need the existing keys.
			if len(keys) > 1 {
				s.keys = keys[:len(keys)-1]
			} else if len(s.keys) == 0 || !isRefusal(err) {
				stateFromContext(ctx).outage = err
				return nil, toOAuthError(ctx, err)
			}
			s.keysLoadedAt = time.Now().Add(keyRetryInterval - keyCacheTTL)
			return s.keys, nil
		}
	}
}

// expireChangedKeys expires the cache if the keys' record has changed or ended, as after a
// revocation of the tenant. No other process could verify a token that a removed key has signed.
func (s *Storage) expireChangedKeys(ctx context.Context) {
	s.mu.Lock()
	cached := s.keysRecord
	s.mu.Unlock()
	state := stateFromContext(ctx)
	if cached == nil || state.hasCheckedKeys {
		return
	}
	state.hasCheckedKeys = true

	ctx, cancel := context.WithTimeout(ctx, keyCheckTimeout)
	defer cancel()
	stored, err := s.tenant.IncludingSuspended().GetRecord(ctx, keysKind, cached.Key)
	if errors.Is(err, jeton.ErrNotFound) || err == nil && !bytes.Equal(stored.Value, cached.Value) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.keysRecord = nil
		s.keysLoadedAt = time.Time{}
	}
}

// readKeys reads a record of signing keys. It ignores suspensions, because a logout must still be
// able to verify its token.
func (s *Storage) readKeys(
	ctx context.Context, key jeton.Digest, keys *[]*signingKey,
) (jeton.Record, error) {
	record, err := s.tenant.IncludingSuspended().GetRecord(ctx, keysKind, key)
	if err == nil {
		err = s.open(record, keys)
	}
	return record, err
}

// storeKeys replaces the stored signing keys if their record still has the given version. If another process has
// changed the record first, storeKeys does nothing and returns nil.
func (s *Storage) storeKeys(ctx context.Context, keys []*signingKey, version uint64) error {
	record, err := s.sealRecord(jeton.NewRecord{
		Kind: keysKind, Key: jeton.Key(keysKind), IfAbsent: version == 0, IfVersion: version,
	}, keys)
	if err == nil {
		_, err = s.tenant.PutRecord(ctx, record)
	}
	if errors.Is(err, jeton.ErrAlreadyExists) || errors.Is(err, jeton.ErrVersionMismatch) {
		return nil
	}

	if err == nil {
		for _, pepper := range s.peppers {
			// Older releases stored the signing keys under a record key derived from the secret. Let that record expire in an
			// hour instead of deleting it, because processes of those releases may still read it.
			_, _ = s.tenant.UpdateRecord(ctx, keysKind, pepper.Key(keysKind), jeton.RecordChange{Lifetime: time.Hour})
		}
	}
	return err
}

func (s *Storage) loadKeys(ctx context.Context) (keys []*signingKey, version uint64, err error) {
	record, err := s.readKeys(ctx, jeton.Key(keysKind), &keys)
	version = record.Version
	for _, pepper := range s.peppers {
		if errors.Is(err, jeton.ErrNotFound) || errors.Is(err, jeton.ErrSealUnreadable) {
			// Older releases stored the signing keys under a record key derived from the secret, so look there too.
			legacyRecord, legacyErr := s.readKeys(ctx, pepper.Key(keysKind), &keys)
			if !errors.Is(legacyErr, jeton.ErrNotFound) {
				record = legacyRecord
				err = legacyErr
			}
		}
	}
	if errors.Is(err, jeton.ErrNotFound) {
		return nil, 0, nil
	}

	if _, primarySecretErr := s.tenant.Open(keysKind, record.Key, record.Value, opener(s.peppers[0])); err == nil && primarySecretErr != nil {
		// The signing keys were encrypted with one of Options.OtherSecrets, which may be removed soon. Re-encrypt them with
		// Options.Secret.
		if s.storeKeys(ctx, keys, version) == nil {
			return s.loadKeys(ctx)
		}
	}

	for _, key := range keys {
		parsed, keyErr := x509.ParsePKCS8PrivateKey(key.PKCS8)
		private, ok := parsed.(*rsa.PrivateKey)
		if keyErr != nil || !ok {
			return nil, 0, fmt.Errorf("the signing key %s can't be read: %w", key.KeyID, errors.Join(keyErr))
		}
		key.private = private
	}
	if err == nil {
		s.keysRecord = &record
	}
	return keys, version, err
}

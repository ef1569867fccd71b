package opstorage

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"time"
	"unicode"

	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const deviceKind = "opstorage/device"

// Device is a pending device authorization (RFC 8628).
type Device struct {
	// Client and Scopes describe the requested access. Show them to the user.
	Client string
	Scopes []string
	// ExpiresAt is when the authorization request expires.
	ExpiresAt time.Time

	// Login is the user who approved the request, or nil if it is not approved.
	Login *Login `json:",omitempty"`
	// Denied is true if the user has denied the request.
	Denied bool

	key     jeton.Digest
	version uint64
}

// StoreDeviceAuthorization implements [op.DeviceAuthorizationStorage].
func (s *Storage) StoreDeviceAuthorization(
	ctx context.Context, client, deviceCode, userCode string, expiresAt time.Time, scopes []string,
) error {
	err := s.put(ctx, jeton.NewRecord{
		Kind: deviceKind, Key: deviceKey(s.peppers[0], userCode), IfAbsent: true, ExpiresAt: expiresAt,
		IndexKeys: []jeton.Digest{jeton.Key(deviceCode)}, Roots: jeton.Roots{Client: client, Grant: rand.Text()},
	}, Device{Client: client, Scopes: scopes, ExpiresAt: expiresAt})
	if errors.Is(err, jeton.ErrAlreadyExists) {
		return op.ErrDuplicateUserCode
	}
	return err
}

// deviceKey returns the digest of a user code, ignoring case, spaces and punctuation.
func deviceKey(pepper *jeton.Pepper, userCode string) jeton.Digest {
	return pepper.Key(strings.Map(func(char rune) rune {
		if unicode.IsLetter(char) || unicode.IsDigit(char) {
			return unicode.ToUpper(char)
		}
		return -1
	}, userCode))
}

// GetDeviceAuthorizatonState implements [op.DeviceAuthorizationStorage].
func (s *Storage) GetDeviceAuthorizatonState(
	ctx context.Context, client, deviceCode string,
) (*op.DeviceAuthorizationState, error) {
	record, err := s.tenant.NewestRecord(ctx, deviceKind, jeton.Key(deviceCode))
	if errors.Is(err, jeton.ErrNotFound) {
		return &op.DeviceAuthorizationState{ClientID: client}, nil // The authorization has expired.
	}
	if err != nil {
		return nil, toOAuthError(ctx, err)
	}

	device, err := s.decodeDevice(ctx, record)
	if err != nil {
		return nil, err
	}
	if device.Client != client {
		return nil, errors.New("the device belongs to another client")
	}

	// Remember the record and its grant for the token creation that follows in the same HTTP request.
	stateFromContext(ctx).device = record.Key
	stateFromContext(ctx).grant = record.Roots.Grant
	stateFromContext(ctx).authenticatedAt = record.OriginPosition

	state := &op.DeviceAuthorizationState{
		ClientID: client, Scopes: device.Scopes, Expires: device.ExpiresAt, Denied: device.Denied, Done: device.Login != nil,
	}
	if device.Login != nil {
		state.Subject = device.Login.Subject
		state.AMR = device.Login.Methods
		state.AuthTime = device.Login.At
	}
	return state, nil
}

// Device returns the pending authorization for a user code. It fails if the code is unknown, expired or already
// redeemed. User codes are short enough to guess, so your application must rate-limit each user's attempts.
func (s *Storage) Device(ctx context.Context, userCode string) (*Device, error) {
	if _, err := s.signingKeys(ctx); err != nil {
		return nil, err // Report a wrong secret, which would otherwise look like an unknown code.
	}

	// The record's key depends on the secret that stored it, so try each configured secret.
	var record jeton.Record
	err := error(jeton.ErrNotFound)
	for _, pepper := range s.peppers {
		if errors.Is(err, jeton.ErrNotFound) {
			record, err = s.tenant.GetRecord(ctx, deviceKind, deviceKey(pepper, userCode))
		}
	}
	if err != nil {
		return nil, toOAuthError(ctx, err)
	}
	return s.decodeDevice(ctx, record)
}

func (s *Storage) decodeDevice(ctx context.Context, record jeton.Record) (*Device, error) {
	if !record.ConsumedAt.IsZero() {
		return nil, errors.New("the device code was already redeemed")
	}
	device := &Device{key: record.Key, version: record.Version}
	return device, toOAuthError(ctx, s.open(record, device))
}

// AnswerDevice approves a device authorization for login, or denies it if login is nil. It fails if the subject is
// invalid, if the authorization has changed since it was read, or if an approval would replace a
// denial or the approval of another user.
func (s *Storage) AnswerDevice(ctx context.Context, device *Device, login *Login) error {
	updated := *device
	updated.Denied = login == nil
	if login != nil {
		checked, err := login.validate()
		if err != nil {
			return err
		}
		if device.Denied || device.Login != nil && device.Login.Subject != login.Subject {
			return errors.New("the device was already denied, or approved by another user")
		}
		updated.Login = &checked
	}

	record, err := s.sealRecord(jeton.NewRecord{Kind: deviceKind, Key: device.key}, updated)
	if err == nil {
		change := jeton.RecordChange{IfVersion: device.version, Value: record.Value}
		_, err = s.tenant.UpdateRecord(ctx, deviceKind, device.key, change)
	}
	return toOAuthError(ctx, err)
}

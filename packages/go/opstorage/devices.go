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

// Device is a device that waits for its user (RFC 8628).
type Device struct {
	// Client and Scopes are what the device asks for. Show them to the user.
	Client string
	Scopes []string
	// ExpiresAt is when it stops waiting.
	ExpiresAt time.Time

	Login  *Login `json:",omitempty"`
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

// deviceKey returns the digest of a code that people type as they like.
func deviceKey(pepper *jeton.Pepper, userCode string) jeton.Digest {
	return pepper.Key(strings.Map(func(it rune) rune {
		if unicode.IsLetter(it) || unicode.IsDigit(it) {
			return unicode.ToUpper(it)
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
		return &op.DeviceAuthorizationState{ClientID: client}, nil // It has expired.
	}
	if err != nil {
		return nil, failed(ctx, err)
	}
	device, err := s.deviceOf(ctx, record)
	if err != nil {
		return nil, err
	}
	if device.Client != client {
		return nil, errors.New("the device belongs to another client")
	}
	exchangeOf(ctx).device, exchangeOf(ctx).grant = record.Key, record.Roots.Grant
	state := &op.DeviceAuthorizationState{
		ClientID: client, Scopes: device.Scopes, Expires: device.ExpiresAt, Denied: device.Denied, Done: device.Login != nil,
	}
	if device.Login != nil {
		state.Subject, state.AMR, state.AuthTime = device.Login.Subject, device.Login.Methods, device.Login.At
	}
	return state, nil
}

// Device returns the device that waits with the code that a user has typed. Limit how often a user may try.
func (s *Storage) Device(ctx context.Context, userCode string) (*Device, error) {
	if _, err := s.signingKeys(ctx); err != nil {
		return nil, err // With a wrong secret, no code would be found.
	}
	var record jeton.Record
	err := error(jeton.ErrNotFound)
	for _, pepper := range s.peppers {
		if errors.Is(err, jeton.ErrNotFound) {
			record, err = s.tenant.GetRecord(ctx, deviceKind, deviceKey(pepper, userCode))
		}
	}
	if err != nil {
		return nil, failed(ctx, err)
	}
	return s.deviceOf(ctx, record)
}

func (s *Storage) deviceOf(ctx context.Context, record jeton.Record) (*Device, error) {
	if !record.ConsumedAt.IsZero() {
		return nil, errors.New("the device has got its tokens")
	}
	device := &Device{key: record.Key, version: record.Version}
	return device, failed(ctx, s.open(record, device))
}

// AnswerDevice stores the answer of the user who has logged in. A nil login denies the device access.
func (s *Storage) AnswerDevice(ctx context.Context, device *Device, login *Login) error {
	answered := *device
	answered.Denied = login == nil
	if login != nil {
		checked, err := login.checked()
		if err != nil {
			return err
		}
		answered.Login = &checked
	}
	record, err := s.sealed(jeton.NewRecord{Kind: deviceKind, Key: device.key}, answered)
	if err == nil {
		change := jeton.RecordChange{IfVersion: device.version, Value: record.Value}
		_, err = s.tenant.UpdateRecord(ctx, deviceKind, device.key, change)
	}
	return failed(ctx, err)
}

package jeton

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Token is a refresh token. It is a credential, so it is redacted when printed or logged. Convert it to a string to
// send it to the OAuth client.
//
// Native tokens begin with jrt_. The client library generates them, and the cluster never sees them. Others are opaque: your
// authorization server generates them, with at least 128 random bits.
type Token string

// Format implements [fmt.Formatter].
func (Token) Format(state fmt.State, verb rune) { hidden{}.Format(state, verb) }

// LogValue implements [slog.LogValuer].
func (Token) LogValue() slog.Value { return hidden{}.LogValue() }

// MarshalText implements [encoding.TextMarshaler]. It always fails.
func (Token) MarshalText() ([]byte, error) { return hidden{}.MarshalText() }

// Family returns the family id in a native token. It returns false if the token is opaque or malformed.
func (t Token) Family() (FamilyID, bool) {
	native, ok := parseNative(t)
	return native.Family, ok
}

const (
	tokenPrefix    = "jrt_"
	tokenVersion   = 1
	secretBytes    = 32
	opaqueBytesMin = 22
	opaqueBytesMax = 4096
	tokenTagBytes  = 4
)

// nativeToken is a parsed native token:
//
//	jrt_ base64url( version | kid | tenant tag | family | generation | secret | mac )
//	                   1       2        4          16         8          32      16   = 79 bytes
type nativeToken struct {
	Version    uint8
	Kid        uint16
	Tag        [tokenTagBytes]byte
	Family     FamilyID
	Generation uint64
	Secret     [secretBytes]byte
	MAC        [16]byte
}

// parseNative parses a native token. It checks only the format; the cluster verifies the MAC and the secret's digest.
func parseNative(token Token) (native nativeToken, ok bool) {
	bytes, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(string(token), tokenPrefix))
	if err == nil {
		_, err = binary.Decode(bytes, binary.BigEndian, &native)
	}
	// The decoders ignore line breaks and trailing bytes. To reject such input, re-encode the token and compare it with
	// the original.
	if err != nil || native.Version != tokenVersion || subtle.ConstantTimeCompare([]byte(native.text()), []byte(token)) != 1 {
		return nativeToken{}, false
	}
	return native, true
}

func (t nativeToken) text() Token {
	bytes, _ := binary.Append(nil, binary.BigEndian, t) // Encoding a struct of fixed-size fields can't fail.
	return Token(tokenPrefix + base64.RawURLEncoding.EncodeToString(bytes))
}

// tenantTag returns the four bytes that identify a tenant in its tokens.
func tenantTag(tenant string) [tokenTagBytes]byte {
	sum := sha256.Sum256([]byte("jeton/tenant-tag/1" + tenant))
	return [tokenTagBytes]byte(sum[:])
}

// encodePresentedToken returns the wire form of a token, with a digest instead of the secret. A malformed token is refused with
// [ErrNotFound], like a forged token.
func encodePresentedToken(token Token) (*pb.PresentedToken, error) {
	if native, ok := parseNative(token); ok {
		digest := Key(string(native.Secret[:]))
		return &pb.PresentedToken{
			Kid: uint32(native.Kid), FamilyId: native.Family[:], Generation: native.Generation,
			SecretDigest: digest[:], Mac: native.MAC[:],
		}, nil
	}
	if strings.HasPrefix(string(token), tokenPrefix) || len(token) < opaqueBytesMin || len(token) > opaqueBytesMax {
		return nil, &Refusal{Code: ErrNotFound, Message: "the token is malformed"}
	}
	digest := Key(string(token))
	return &pb.PresentedToken{OpaqueDigest: digest[:]}, nil
}

// FamilyID identifies a family of refresh tokens. The zero value means none.
type FamilyID [16]byte

// ParseFamilyID parses 32 hexadecimal digits. It fails with [ErrInvalidRequest] for any other input.
func ParseFamilyID(text string) (id FamilyID, err error) {
	bytes, err := hex.DecodeString(text)
	if err != nil || len(bytes) != len(id) {
		return id, invalidRequest(Violation{"family", fmt.Sprintf("%q is not 32 hexadecimal digits", text)})
	}
	return FamilyID(bytes), nil
}

// String returns the id as 32 hexadecimal digits, the format of the claim jeton_family.
func (id FamilyID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements [encoding.TextMarshaler].
func (id FamilyID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *FamilyID) UnmarshalText(text []byte) (err error) {
	*id, err = ParseFamilyID(string(text))
	return err
}

// bytes returns the id as a slice, or nil for the zero value.
func (id FamilyID) bytes() []byte {
	if id == (FamilyID{}) {
		return nil
	}
	return id[:]
}

func decodeFamilyID(bytes []byte) (id FamilyID) {
	copy(id[:], bytes)
	return id
}

// Digest is the hash of a key, which the cluster stores instead of the key. See [Key] and [Pepper].
type Digest [16]byte

// Format implements [fmt.Formatter]. It redacts the digest.
func (Digest) Format(state fmt.State, verb rune) { hidden{}.Format(state, verb) }

// Key returns the first 16 bytes of the SHA-256 hash of text. Use it for keys with at least 128 random bits, and for
// public names such as client ids. For guessable secrets, use a [Pepper].
func Key(text string) (digest Digest) {
	sum := sha256.Sum256([]byte(text))
	return Digest(sum[:])
}

// Pepper is a server-side secret that the cluster never sees. It protects guessable keys, such as user codes, against a
// brute-force search of the stored digests.
type Pepper struct {
	hidden
	secret []byte
}

// NewPepper returns a pepper for a random secret, which must be the same in all processes. It fails with
// [ErrInvalidRequest] if the secret is shorter than 16 bytes.
func NewPepper(secret []byte) (*Pepper, error) {
	if len(secret) < 16 {
		return nil, invalidRequest(Violation{"secret", fmt.Sprintf("has %d bytes: give at least 16 random ones", len(secret))})
	}
	return &Pepper{secret: append([]byte(nil), secret...)}, nil
}

// Key returns the HMAC of text under the pepper, truncated to 16 bytes. Use it for record keys that could be guessed.
func (p *Pepper) Key(text string) (digest Digest) { return Digest(p.mac(text)) }

// Opener derives an encryption secret for [Tenant.Seal] from the pepper and a guessable text, such as a user code.
func (p *Pepper) Opener(text string) Opener {
	// Without the prefix, the secret would begin with the digest from Pepper.Key, which the cluster knows.
	return Opener{secret: p.mac("open:" + text)}
}

func (p *Pepper) mac(text string) []byte {
	mac := hmac.New(sha256.New, p.secret)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// Opener is a secret with which [Tenant.Seal] encrypts a record's value, and [Tenant.Open] decrypts it.
type Opener struct {
	hidden
	secret []byte
}

// NewOpener returns an encryption secret for [Tenant.Seal]. The key must be unguessable; otherwise use [Pepper.Opener].
func NewOpener(key string) Opener { return Opener{secret: []byte(key)} }

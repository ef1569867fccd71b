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

// Token is a refresh token. Its holder can use the authorization that it stands for. So it doesn't print itself: convert
// it to a string to hand it to its client.
//
// Native tokens begin with jrt_. The client library generates them, and the cluster never sees them. Others are opaque: your
// authorization server generates them, with at least 128 random bits.
type Token string

// Format implements [fmt.Formatter].
func (Token) Format(to fmt.State, verb rune) { hidden{}.Format(to, verb) }

// LogValue implements [slog.LogValuer].
func (Token) LogValue() slog.Value { return hidden{}.LogValue() }

// MarshalText implements [encoding.TextMarshaler]. It always fails.
func (Token) MarshalText() ([]byte, error) { return hidden{}.MarshalText() }

// Family returns the family of a native token. It returns false for other texts.
func (t Token) Family() (FamilyID, bool) {
	native, ok := parseNative(t)
	return native.Family, ok
}

const (
	tokenPrefix   = "jrt_"
	tokenVersion  = 1
	secretBytes   = 32
	opaqueMin     = 22
	opaqueMax     = 4096
	tokenTagBytes = 4
)

// nativeToken is a native token, taken apart:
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

// parseNative takes a token apart. It checks only the form: the cluster judges the rest.
func parseNative(token Token) (it nativeToken, ok bool) {
	bytes, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(string(token), tokenPrefix))
	if err == nil {
		_, err = binary.Decode(bytes, binary.BigEndian, &it)
	}
	// The decoders ignore line breaks and further bytes, but a token has only one spelling.
	if err != nil || it.Version != tokenVersion || subtle.ConstantTimeCompare([]byte(it.text()), []byte(token)) != 1 {
		return nativeToken{}, false
	}
	return it, true
}

func (t nativeToken) text() Token {
	bytes, _ := binary.Append(nil, binary.BigEndian, t) // All its fields have fixed sizes.
	return Token(tokenPrefix + base64.RawURLEncoding.EncodeToString(bytes))
}

// tenantTag returns the four bytes by which tokens name their tenant.
func tenantTag(tenant string) [tokenTagBytes]byte {
	sum := sha256.Sum256([]byte("jeton/tenant-tag/1" + tenant))
	return [tokenTagBytes]byte(sum[:])
}

// presented returns what the cluster sees of a token: everything but its secret. The error is that of forged tokens.
func presented(token Token) (*pb.PresentedToken, error) {
	if native, ok := parseNative(token); ok {
		digest := Key(string(native.Secret[:]))
		return &pb.PresentedToken{
			Kid: uint32(native.Kid), FamilyId: native.Family[:], Generation: native.Generation,
			SecretDigest: digest[:], Mac: native.MAC[:],
		}, nil
	}
	if strings.HasPrefix(string(token), tokenPrefix) || len(token) < opaqueMin || len(token) > opaqueMax {
		return nil, &Refusal{Code: ErrNotFound, Message: "the text is no token"}
	}
	digest := Key(string(token))
	return &pb.PresentedToken{OpaqueDigest: digest[:]}, nil
}

// FamilyID identifies a family of refresh tokens. The zero value means none.
type FamilyID [16]byte

// ParseFamilyID reads 32 hexadecimal digits.
func ParseFamilyID(text string) (id FamilyID, err error) {
	bytes, err := hex.DecodeString(text)
	if err != nil || len(bytes) != len(id) {
		return id, invalid(Violation{"family", fmt.Sprintf("%q is not 32 hexadecimal digits", text)})
	}
	return FamilyID(bytes), nil
}

// String returns 32 hexadecimal digits, as the claim jeton_family has them.
func (id FamilyID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements [encoding.TextMarshaler].
func (id FamilyID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *FamilyID) UnmarshalText(text []byte) (err error) {
	*id, err = ParseFamilyID(string(text))
	return err
}

// bytes returns nothing for the zero value.
func (id FamilyID) bytes() []byte {
	if id == (FamilyID{}) {
		return nil
	}
	return id[:]
}

func familyOf(bytes []byte) (id FamilyID) {
	copy(id[:], bytes)
	return id
}

// Digest is what the cluster knows a key by: see [Key] and [Pepper].
type Digest [16]byte

// Format implements [fmt.Formatter]: digests don't print themselves.
func (Digest) Format(to fmt.State, verb rune) { hidden{}.Format(to, verb) }

// Key returns the digest of a key that nobody can guess, with at least 128 random bits: the first half of its SHA-256. For
// others, use a [Pepper]. Names that needn't be secret, such as those of clients, are fine, too.
func Key(text string) (digest Digest) {
	sum := sha256.Sum256([]byte(text))
	return Digest(sum[:])
}

// Pepper is a secret of your servers that the cluster never sees. With it, a dump of the store can't be searched for keys
// that could be guessed, such as the code that a user types.
type Pepper struct {
	hidden
	secret []byte
}

// NewPepper takes at least 16 random bytes, the same in all processes.
func NewPepper(secret []byte) (*Pepper, error) {
	if len(secret) < 16 {
		return nil, invalid(Violation{"secret", fmt.Sprintf("has %d bytes: give at least 16 random ones", len(secret))})
	}
	return &Pepper{secret: append([]byte(nil), secret...)}, nil
}

// Key returns the digest of a key that could be guessed.
func (p *Pepper) Key(text string) (digest Digest) { return Digest(p.mac(text)) }

// Opener returns what opens a value that was sealed for such a key: see [Tenant.Seal].
func (p *Pepper) Opener(text string) Opener {
	// Not the digest's bytes, half of which the cluster has.
	return Opener{secret: p.mac("open:" + text)}
}

func (p *Pepper) mac(text string) []byte {
	mac := hmac.New(sha256.New, p.secret)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// Opener opens a sealed value: see [Tenant.Seal].
type Opener struct {
	hidden
	secret []byte
}

// NewOpener takes a key that nobody can guess. For others, use [Pepper.Opener].
func NewOpener(key string) Opener { return Opener{secret: []byte(key)} }

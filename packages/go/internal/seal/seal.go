// Package seal encrypts what passes through the store without the store being able to read it: successors of refresh
// tokens, results of single flights, and values of records. docs/reference/seal.md, records.md and locks.md of the
// repository have the layouts.
//
//	seal = version | nonce (24) | XChaCha20-Poly1305(HKDF-SHA256(secret, context, purpose), nonce, aad, content)
//
// A nonce must never be used twice under one key. Nonces are 24 random bytes.
package seal

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"

	"golang.org/x/crypto/chacha20poly1305"
)

// NonceSize is the length of a nonce.
const NonceSize = chacha20poly1305.NonceSizeX

// Place is what a seal is bound to: it opens with this secret in this place, and nowhere else.
type Place struct {
	version byte
	purpose string
	secret  []byte
	context []byte
	aad     []byte
}

// Native is the place of a native token's successor. Family, generation and secret are those of the presented token.
func Native(tenant string, family []byte, generation uint64, client string, secret []byte) Place {
	context := binary.BigEndian.AppendUint64(append(text(nil, tenant), family...), generation)
	return Place{1, "jeton/seal/1", secret, context, text(context, client)}
}

// Opaque is the place of an opaque token's successor. Digest and token are those of the presented token.
func Opaque(tenant string, digest []byte, client, token string) Place {
	context := append(text(nil, tenant), digest...)
	return Place{2, "jeton/seal/2", []byte(token), context, text(context, client)}
}

// Flight is the place of the result of a single flight.
func Flight(tenant, lock string, fence uint64, secret []byte) Place {
	context := text(text(nil, tenant), lock)
	aad := binary.BigEndian.AppendUint64(context[:len(context):len(context)], fence)
	return Place{1, "jeton/flight/1", secret, context, aad}
}

// Seal encrypts content for all that know the secret of its place.
func Seal(place Place, nonce, content []byte) []byte {
	return encrypt([]byte{place.version}, derive(place.secret, place.context, place.purpose), nonce, place.aad, content)
}

// Open returns the content of a seal. It returns false if the seal was changed, or made for another place or version.
func Open(place Place, sealed []byte) ([]byte, bool) {
	if len(sealed) == 0 || sealed[0] != place.version {
		return nil, false
	}
	return decrypt(derive(place.secret, place.context, place.purpose), place.aad, sealed[1:])
}

// text appends a text with its length, so that different texts never make the same bytes. It never changes `to`.
func text(to []byte, it string) []byte {
	return append(binary.BigEndian.AppendUint16(to[:len(to):len(to)], uint16(len(it))), it...)
}

func derive(secret, salt []byte, purpose string) []byte {
	key, err := hkdf.Key(sha256.New, secret, salt, purpose, chacha20poly1305.KeySize)
	if err != nil {
		panic(err) // Only for keys of more than 8,160 bytes.
	}
	return key
}

// encrypt appends the nonce, and what it encrypts with it.
func encrypt(to, key, nonce, aad, content []byte) []byte {
	cipher, err := chacha20poly1305.NewX(key)
	if err != nil {
		panic(err) // Only for keys of another length.
	}
	return cipher.Seal(append(to, nonce...), nonce, content, aad)
}

// decrypt opens a nonce followed by what was encrypted with it.
func decrypt(key, aad, sealed []byte) ([]byte, bool) {
	cipher, err := chacha20poly1305.NewX(key)
	if err != nil || len(sealed) < NonceSize {
		return nil, false
	}
	content, err := cipher.Open(nil, sealed[:NonceSize], sealed[NonceSize:], aad)
	return content, err == nil
}

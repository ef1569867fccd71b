// Package seal encrypts the data that the cluster must not read: successors of refresh tokens, results of single
// flights, and values of records. See seal.md, records.md and locks.md in docs/reference for the formats.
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

// Scope holds the inputs of an encryption other than the nonce and the content: a secret, and context such as the
// tenant. [Open] succeeds only with the scope that was passed to [Seal].
type Scope struct {
	version byte
	purpose string
	secret  []byte
	context []byte
	aad     []byte
}

// Native returns the [Scope] for encrypting the successor of a native refresh token. The family, generation and secret
// are those of the token being exchanged.
func Native(tenant string, family []byte, generation uint64, client string, secret []byte) Scope {
	context := binary.BigEndian.AppendUint64(append(appendString(nil, tenant), family...), generation)
	return Scope{1, "jeton/seal/1", secret, context, appendString(context, client)}
}

// Opaque returns the [Scope] for encrypting the successor of an opaque refresh token. The token and digest are those of
// the token being exchanged.
func Opaque(tenant string, digest []byte, client, token string) Scope {
	context := append(appendString(nil, tenant), digest...)
	return Scope{2, "jeton/seal/2", []byte(token), context, appendString(context, client)}
}

// Flight returns the scope for the result of a single flight.
func Flight(tenant, lock string, fence uint64, secret []byte) Scope {
	context := appendString(appendString(nil, tenant), lock)
	aad := binary.BigEndian.AppendUint64(context[:len(context):len(context)], fence)
	return Scope{1, "jeton/flight/1", secret, context, aad}
}

// Seal encrypts content with a key derived from the scope.
func Seal(scope Scope, nonce, content []byte) []byte {
	return encrypt([]byte{scope.version}, deriveKey(scope.secret, scope.context, scope.purpose), nonce, scope.aad, content)
}

// Open decrypts a seal. It returns false if the seal was modified, or belongs to another scope or version.
func Open(scope Scope, sealed []byte) ([]byte, bool) {
	if len(sealed) == 0 || sealed[0] != scope.version {
		return nil, false
	}
	return decrypt(deriveKey(scope.secret, scope.context, scope.purpose), scope.aad, sealed[1:])
}

// appendString appends a length-prefixed string, which keeps concatenations unambiguous. It never modifies the given slice.
func appendString(dst []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint16(dst[:len(dst):len(dst)], uint16(len(text))), text...)
}

func deriveKey(secret, salt []byte, purpose string) []byte {
	key, err := hkdf.Key(sha256.New, secret, salt, purpose, chacha20poly1305.KeySize)
	if err != nil {
		panic(err) // HKDF fails only for keys of more than 8,160 bytes.
	}
	return key
}

// encrypt appends the nonce and the ciphertext.
func encrypt(dst, key, nonce, aad, content []byte) []byte {
	cipher, err := chacha20poly1305.NewX(key)
	if err != nil {
		panic(err) // The cipher fails only if the key is not 32 bytes long.
	}
	return cipher.Seal(append(dst, nonce...), nonce, content, aad)
}

// decrypt decrypts a nonce-prefixed ciphertext, and reports whether it is authentic.
func decrypt(key, aad, sealed []byte) ([]byte, bool) {
	cipher, err := chacha20poly1305.NewX(key)
	if err != nil || len(sealed) < NonceSize {
		return nil, false
	}
	content, err := cipher.Open(nil, sealed[:NonceSize], sealed[NonceSize:], aad)
	return content, err == nil
}

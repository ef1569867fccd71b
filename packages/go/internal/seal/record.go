package seal

import (
	"bytes"

	"golang.org/x/crypto/chacha20poly1305"
)

// A random data key encrypts the value of a record. It is encrypted once for each secret that opens the value:
//
//	context = u16 length | tenant | u16 length | kind | digest of the key (16)
//	wrap    = nonce (24) | XChaCha20-Poly1305(HKDF-SHA256(opener, context, purpose), nonce, context, data key)
//	value   = 1 | u8 count | wrap × count | nonce (24) | XChaCha20-Poly1305(data key, nonce, context, value)
const (
	recordVersion = 1
	recordPurpose = "jeton/record/1"
	wrapSize      = NonceSize + chacha20poly1305.KeySize + chacha20poly1305.Overhead

	// OpenersMax is the maximum number of secrets (openers) that can each decrypt one value. It allows one secret for the
	// record's key, and one for each of its 8 index keys.
	OpenersMax = 9
)

// RecordSize returns how many random bytes [Record] needs to encrypt a value for the given number of secrets.
func RecordSize(openers int) int {
	return chacha20poly1305.KeySize + (openers+1)*NonceSize
}

// Record encrypts the value of the record with this kind and key digest. Each secret in openers can decrypt the result.
// The argument random supplies the data key, followed by the nonces in order of use.
func Record(tenant, kind string, digest, value []byte, openers [][]byte, random []byte) []byte {
	context := recordContext(tenant, kind, digest)
	take := bytes.NewBuffer(random).Next
	dataKey := take(chacha20poly1305.KeySize)

	sealed := []byte{recordVersion, byte(len(openers))}
	for _, opener := range openers {
		sealed = encrypt(sealed, deriveKey(opener, context, recordPurpose), take(NonceSize), context, dataKey)
	}
	return encrypt(sealed, dataKey, take(NonceSize), context, value)
}

// OpenRecord decrypts a result of [Record] with the secret opener. It returns false if the value was encrypted for
// another secret, tenant, kind or digest.
func OpenRecord(tenant, kind string, digest, sealed, opener []byte) ([]byte, bool) {
	if len(sealed) < 2 || sealed[0] != recordVersion || len(sealed) < 2+int(sealed[1])*wrapSize {
		return nil, false
	}

	context := recordContext(tenant, kind, digest)
	key := deriveKey(opener, context, recordPurpose)
	wraps := sealed[2 : 2+int(sealed[1])*wrapSize]
	value := sealed[2+int(sealed[1])*wrapSize:]

	// Each wrap is the data key encrypted for one secret. Find the wrap that this secret decrypts.
	for ; len(wraps) > 0; wraps = wraps[wrapSize:] {
		if dataKey, ok := decrypt(key, context, wraps[:wrapSize]); ok {
			return decrypt(dataKey, context, value)
		}
	}
	return nil, false
}

func recordContext(tenant, kind string, digest []byte) []byte {
	return append(appendString(appendString(nil, tenant), kind), digest...)
}

package opstorage

import (
	"strings"

	"github.com/zitadel/oidc/v3/pkg/op"
)

// colonSubstitute is a control character. No valid subject has one, so an escaped subject can't be
// mistaken for another user.
const colonSubstitute = "\x1f"

// subjectEscaper lets a subject contain colons. An opaque access token is the encrypted text
// "id:subject", and the provider refuses it if it has a second colon. The storage reads the real
// subject from the token's record.
type subjectEscaper struct{ op.Crypto }

// escapeSubjects is an [op.Option] that wraps the provider's encryption in a subjectEscaper.
func escapeSubjects(provider *op.Provider) error {
	return op.WithCrypto(subjectEscaper{provider.Crypto()})(provider)
}

// Encrypt implements [op.Crypto].
func (e subjectEscaper) Encrypt(text string) (string, error) {
	if id, subject, ok := strings.Cut(text, ":"); ok && accessTokenID.MatchString(id) {
		text = id + ":" + strings.ReplaceAll(subject, ":", colonSubstitute)
	}
	return e.Crypto.Encrypt(text)
}

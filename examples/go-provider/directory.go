package main

import (
	"context"
	"crypto/subtle"
	"encoding/base64"
	"errors"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
	"golang.org/x/crypto/scrypt"

	"github.com/jeton-store/jeton/packages/go/opstorage"
)

// clients lists the registered OAuth clients. A real provider may load them from a database.
var clients = map[string]op.Client{
	"web": opstorage.NewClient(opstorage.ClientConfig{
		ID: "web", LoginPage: "/login", Public: true, Native: true,
		Redirects: []string{"http://127.0.0.1/callback", "http://127.0.0.1/oauth2/callback"}, // The second is oauth2-proxy's.
	}),
	"tv": opstorage.NewClient(opstorage.ClientConfig{
		ID: "tv", LoginPage: "/login", Public: true, Native: true,
		Grants: []oidc.GrantType{oidc.GrantTypeDeviceCode, oidc.GrantTypeRefreshToken},
	}),
}

// people maps user names to password hashes. A real provider stores them in a database.
var people = map[string]struct{ salt, hash string }{
	"anna": {"OTURAIkixdxm5f7hvmcnAg", "esbQNy5WLpNAdn6UhLv_mYXLLVrme67Ulq83p7V8yYs"}, // apple
	"ben":  {"OyWvA872EFCahZgTuB6YTQ", "Oj7Wiyb5NzcMO5Pa9RLlfqgwioyFPgMwJKRv8-2Xu74"}, // banana
}

// directory implements [opstorage.Directory].
type directory struct{}

func (directory) Client(_ context.Context, id string) (op.Client, error) {
	if client := clients[id]; client != nil {
		return client, nil
	}
	return nil, errors.New("there is no such client")
}

func (directory) CheckSecret(context.Context, string, string) error {
	return errors.New("these clients have no secrets")
}

func (directory) SetUserinfo(_ context.Context, info *oidc.UserInfo, subject string, _ []string) error {
	info.PreferredUsername = subject
	return nil
}

// authenticate reports whether the password is correct. An unknown user takes the same time.
func authenticate(name, password string) bool {
	person := people[name]
	hash, err := scrypt.Key([]byte(password), []byte(person.salt), 1<<14, 8, 5, 32)
	return err == nil && subtle.ConstantTimeCompare([]byte(base64.RawURLEncoding.EncodeToString(hash)), []byte(person.hash)) == 1
}

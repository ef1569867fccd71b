// Command provider is the zitadel/oidc server for conformance/adapters/providers, whose README lists the environment
// variables.
package main

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/opstorage"
)

// directory accepts every client id and every user.
type directory struct{}

func (directory) Client(_ context.Context, id string) (op.Client, error) {
	return opstorage.NewClient(opstorage.ClientConfig{
		ID: id, LoginPage: "/login", Public: true, Native: true, Redirects: []string{"http://127.0.0.1:1/back"},
	}), nil
}

func (directory) CheckSecret(context.Context, string, string) error {
	return errors.New("these clients have no secrets")
}

func (directory) SetUserinfo(context.Context, *oidc.UserInfo, string, []string) error { return nil }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	lifetime := must(time.ParseDuration(os.Getenv("LIFETIME_S") + "s"))
	client := must(jeton.New(jeton.Config{Endpoints: []string{os.Getenv("NODE")}, OnlyEndpoints: true}))
	storage := must(opstorage.New(client.Tenant(os.Getenv("TENANT")), directory{}, opstorage.Options{
		Secret:         []byte("a secret that all processes have"),
		AccessLifetime: lifetime,
		Family:         func(_ context.Context, family *jeton.NewFamily) { family.Lifetime, family.Idle = lifetime, lifetime },
	}))
	config := &op.Config{CodeMethodS256: true, GrantTypeRefreshToken: true}
	provider := must(opstorage.NewProvider(config, storage, op.StaticIssuer(os.Getenv("ISSUER")), op.WithAllowInsecure()))
	http.Handle("/", provider)
	http.HandleFunc("/login", func(w http.ResponseWriter, r *http.Request) {
		request, err := storage.Request(r.Context(), r.FormValue("request"))
		if err == nil {
			err = storage.ApproveBrowser(w, r, request, opstorage.Login{Subject: r.FormValue("user")})
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		http.Redirect(w, r, op.AuthCallbackURL(provider)(r.Context(), request.ID), http.StatusSeeOther)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

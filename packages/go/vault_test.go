package jeton_test

import (
	"context"
	"errors"
	"testing"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

func TestVaultGetFailsIfTheGrantIsRevokedDuringItsFirstRefresh(t *testing.T) {
	client := must[*jeton.Client](t)(jeton.New(jeton.Config{Endpoints: []string{jetontest.Dev(t)}}))
	defer client.Close()
	tenant := client.Tenant("default")
	vault := must[*jeton.Vault](t)(tenant.Vault([]byte("a key of 128 random bits")))
	for name, criterion := range map[string]jeton.Criterion{
		"subject": jeton.WhereSubject("subject"), "grant": jeton.WhereGrant("grant"), "kept": jeton.WhereSubject("another"),
	} {
		for _, isEnded := range []bool{name != "kept", false} { // The second round checks that a new grant can be stored.
			_, err := vault.Get(t.Context(), name, func(ctx context.Context, _ *jeton.Grant) (_ *jeton.Grant, err error) {
				if isEnded || name == "kept" {
					_, err = tenant.RevokeWhere(ctx, criterion)
					must[uint64](t)(tenant.RequireReauthentication(ctx, name, ""))
				}
				return &jeton.Grant{AccessToken: "a", Roots: jeton.Roots{Subject: name, Grant: name}}, err
			})
			if (err != nil) != isEnded {
				t.Errorf("%s: %v", name, err)
			}
			if isEnded {
				time.Sleep(2100 * time.Millisecond) // Wait until the shared failure expires.
			}
		}
		must[uint64](t)(tenant.RequireReauthentication(t.Context(), name, ""))
		must[*jeton.Grant](t)(vault.Get(t.Context(), name, func(context.Context, *jeton.Grant) (*jeton.Grant, error) {
			return nil, errors.New("the entry has ended, although it is not a login")
		}))
	}
}

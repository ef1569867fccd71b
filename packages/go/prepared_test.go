package jeton

import (
	"errors"
	"testing"
	"time"

	"github.com/jeton-store/jeton/packages/go/jetontest"
)

func TestRetryOfPreparedFamilyEvictsNoOtherLogin(t *testing.T) {
	tenant := newTestTenant(t, Config{Endpoints: []string{jetontest.Dev(t)}, Timeout: 30 * time.Second}).client.Tenant("default")
	family := NewFamily{Subject: "alice", Client: "web", Cap: &FamilyCap{Max: 2}}
	other, err := tenant.CreateFamily(t.Context(), family)
	if err != nil {
		t.Fatal(err)
	}
	prepared := tenant.PrepareFamily(family)
	first, err := prepared.Create(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if retried, err := prepared.Create(t.Context()); err != nil || retried.Token != first.Token {
		t.Errorf("the retry did not return the first token: %v", err)
	}
	if _, err := tenant.Validate(t.Context(), other.Token, "web"); err != nil {
		t.Errorf("the other login has ended: %v", err)
	}
	prepared.preparedAt -= callTimeoutMax
	if _, err := prepared.Create(t.Context()); !errors.Is(err, ErrStaleRequest) {
		t.Errorf("after 10 minutes: got %v, want %v", err, ErrStaleRequest)
	}
}

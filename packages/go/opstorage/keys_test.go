package opstorage

import (
	"net"
	"testing"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
)

func TestCachedSigningKeysAreServedDuringAnOutage(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // Accepts connections but never responds.
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = silent.Close() }()
	client, err := jeton.New(jeton.Config{Endpoints: []string{silent.Addr().String()}, Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	storage, err := New(client.Tenant("acme"), nil, Options{Secret: make([]byte, 16)})
	if err != nil {
		t.Fatal(err)
	}
	storage.keys = []*signingKey{{KeyID: "read before the outage"}}
	start := time.Now()
	for range 10 {
		if keys, err := storage.signingKeys(t.Context()); err != nil || len(keys) != 1 {
			t.Fatalf("%d keys: %v", len(keys), err)
		}
	}
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("each of 10 requests waited for the cluster: %v in all", took)
	}
}

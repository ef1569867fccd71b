package jeton

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func newTestTenant(t *testing.T, config Config) *Tenant {
	t.Helper()
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client.Tenant("acme")
}

var record = NewRecord{Kind: "code", Key: Key("a code"), Lifetime: time.Minute}

func TestWriteIsRetriedOnAnotherNodeWithSameID(t *testing.T) {
	silent := newFakeNode(t)
	broken := newFakeNode(t)
	healthy := newFakeNode(t)
	silent.setHandler(func(*pb.Operation) (*pb.OperationResult, error) { return nil, nil })
	broken.setHandler(func(*pb.Operation) (*pb.OperationResult, error) {
		return nil, connect.NewError(connect.CodeInternal, errors.New("a bug"))
	})
	healthy.setHandler(acceptPut)

	id := [16]byte{7}
	for _, first := range []*fakeNode{silent, broken} {
		tenant := newTestTenant(t, Config{
			Endpoints: []string{first.address, healthy.address}, AttemptTimeout: 100 * time.Millisecond, Timeout: 30 * time.Second,
			PreferLeader: Never,
		})
		tenant.client.router.failedAt["http://"+healthy.address] = time.Now() // Make this endpoint the last choice.
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if n, attemptErr := tenant.client.router.pickNode(ctx, ""); attemptErr != nil || !strings.HasSuffix(n.origin, first.address) {
			t.Fatalf("the first node is not used: %+v", attemptErr)
		}

		stored, err := tenant.PutRecord(WithRequestID(t.Context(), id), record)
		if err != nil || stored.Version != 1 {
			t.Fatal(err)
		}

		before := first.received()[0].GetPutRecord()
		after := healthy.received()
		again := after[len(after)-1].GetPutRecord()
		if !bytes.Equal(again.Request.Id, id[:]) || !bytes.Equal(before.Request.Id, id[:]) || again.Request.AgeMs < before.Request.AgeMs {
			t.Errorf("it became another request: %v, %v", before, again)
		}
	}
}

func TestRedirectsAreFollowedOnlyToKnownAddresses(t *testing.T) {
	follower := newFakeNode(t)
	leader := newFakeNode(t)
	leader.setHandler(acceptPut)
	follower.setHandler(failWith(&pb.Failure{
		Code: int32(connect.CodeUnavailable), Reason: "NOT_PROPOSED", Message: "another node leads", NotExecuted: true,
		Metadata: map[string]string{"leader": leader.address},
	}))

	config := Config{Endpoints: []string{follower.address}, Timeout: time.Second, PreferLeader: Never}
	_, err := newTestTenant(t, config).PutRecord(t.Context(), record)
	if callErr, ok := errors.AsType[*Error](err); !ok || !callErr.Retriable || len(leader.received()) > 0 {
		t.Errorf("a forged failure would lead the client anywhere: %v", err)
	}
	if !strings.Contains(err.Error(), "another node leads") {
		t.Errorf("the reason is missing: %v", err)
	}

	// Once the follower lists the leader as a cluster member, the client follows the redirect.
	follower.status.Members = append(follower.status.Members, struct {
		NodeID        string `json:"nodeId"`
		ClientAddress string `json:"clientAddress"`
	}{"2", leader.address})
	config.Timeout = 30 * time.Second
	if _, err := newTestTenant(t, config).PutRecord(t.Context(), record); err != nil || len(leader.received()) == 0 {
		t.Errorf("a member is not followed: %v", err)
	}

	config.OnlyEndpoints = true
	config.Timeout = time.Second
	if _, err := newTestTenant(t, config).PutRecord(t.Context(), record); err == nil {
		t.Error("a member is followed, although only endpoints may be used")
	}
}

func TestConnectionAttemptContinuesAfterCallDeadline(t *testing.T) {
	silent := listen(t)
	slow := listen(t)
	healthy := newFakeNode(t)
	healthy.setHandler(acceptPut)
	go func() {
		for {
			connection, err := slow.Accept()
			if err != nil {
				return
			}
			time.Sleep(300 * time.Millisecond) // Simulate a TLS handshake with a distant node.
			node, err := net.Dial("tcp", healthy.address)
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(node, connection) }()
			go func() { _, _ = io.Copy(connection, node) }()
		}
	}()

	tenant := newTestTenant(t, Config{Endpoints: []string{silent.Addr().String(), slow.Addr().String()}, PreferLeader: Never})
	tenant.client.router.failedAt["http://"+slow.Addr().String()] = time.Now() // Make this endpoint the last choice.

	// Each call times out before the handshake finishes, so a call can succeed only if the client keeps connecting in the
	// background.
	var err error
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err = tenant.PutRecord(ctx, record)
		cancel()
		if err == nil {
			return
		}
	}
	t.Errorf("no call has the time to connect, so all fail: %v", err)
}

// listen returns a listener that accepts connections but never responds, like a stopped process.
func listen(t *testing.T) net.Listener {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}

func TestErrorsReportWhetherOutcomeIsKnown(t *testing.T) {
	node := newFakeNode(t)
	node.setHandler(func(*pb.Operation) (*pb.OperationResult, error) { return nil, nil })
	tenant := newTestTenant(t, Config{Endpoints: []string{node.address}, Timeout: 200 * time.Millisecond})
	_, err := tenant.PutRecord(t.Context(), record)
	callErr, ok := errors.AsType[*Error](err)
	if !ok || callErr.OutcomeKnown || callErr.RequestID == [16]byte{} || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("after no response: %v", err)
	}
	if _, err = tenant.GetRecord(t.Context(), "code", Key("a code")); !errors.Is(err, ErrDeadlineExceeded) {
		t.Errorf("after no response: %v", err)
	} else if callErr, _ := errors.AsType[*Error](err); !callErr.OutcomeKnown {
		t.Error("a read may have changed something")
	}

	tenant = newTestTenant(t, Config{Endpoints: []string{node.address}, Timeout: 30 * time.Second})
	ctx, cancel := context.WithCancel(t.Context())
	node.setHandler(func(*pb.Operation) (*pb.OperationResult, error) {
		cancel()
		return nil, nil
	})
	_, err = tenant.PutRecord(ctx, record)
	if callErr, _ = errors.AsType[*Error](err); !errors.Is(err, context.Canceled) || callErr.OutcomeKnown {
		t.Errorf("after a cancellation: %v", err)
	}

	node.setHandler(failWith(&pb.Failure{
		Code: int32(connect.CodeInvalidArgument), Reason: "INVALID_REQUEST",
		Violations: []*pb.FieldViolation{{Field: "kind", Description: "is empty"}},
	}))
	count := len(node.received())
	_, err = tenant.PutRecord(t.Context(), record)
	callErr, _ = errors.AsType[*Error](err)
	if !errors.Is(err, ErrInvalidRequest) || len(callErr.Violations) != 1 || len(node.received()) != count+1 {
		t.Errorf("an invalid request: %v", err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = listener.Close()
	unreachable := newTestTenant(t, Config{Endpoints: []string{listener.Addr().String()}, Timeout: 200 * time.Millisecond})
	_, err = unreachable.PutRecord(t.Context(), record)
	if callErr, _ = errors.AsType[*Error](err); !errors.Is(err, ErrUnreachable) || !callErr.OutcomeKnown {
		t.Errorf("the node is unreachable: %v", err)
	}
}

func TestConfigErrorsNameInvalidField(t *testing.T) {
	for wantMessage, config := range map[string]Config{
		"Endpoints: has 0 addresses":                       {},
		`Endpoints[0]: "10.0.0.1": is not an address`:      {Endpoints: []string{"10.0.0.1"}},
		`Endpoints[1]: "b:0": is not an address`:           {Endpoints: []string{"a:1", "b:0"}},
		`Endpoints[1]: "b": is not an address`:             {Endpoints: []string{"a:1, b"}},
		"the API key would be sent there unencrypted":      {Endpoints: []string{"10.0.0.1:7401"}, APIKey: "key"},
		"Timeout: is 1h0m0s: give 1 ms to 10m0s":           {Endpoints: []string{"a:1"}, Timeout: time.Hour},
		"TLS: open missing.pem: no such file or directory": {Endpoints: []string{"a:1"}, TLS: TLSFiles("missing.pem", "", "")},
	} {
		if _, err := New(config); !errors.Is(err, ErrInvalidRequest) || !strings.Contains(err.Error(), wantMessage) {
			t.Errorf("got %v, want %s", err, wantMessage)
		}
	}
}

func TestTLSConfigIsNotModified(t *testing.T) {
	shared := new(tls.Config)
	tenant := newTestTenant(t, Config{
		Endpoints: []string{"127.0.0.1:1"}, Timeout: 50 * time.Millisecond,
		TLS: func() (*tls.Config, error) { return shared, nil },
	})
	if _, err := tenant.PutRecord(t.Context(), record); !errors.Is(err, ErrUnreachable) {
		t.Error(err)
	}
	if shared.NextProtos != nil {
		t.Errorf("other users of these settings would now offer %v", shared.NextProtos)
	}
}

func TestCollectExpiredDeletesAllBatchesWhenContextHasRequestID(t *testing.T) {
	node := newFakeNode(t)
	// Like a real node, the fake repeats its response for a known request id. A client that reused the id for the second
	// batch would never finish.
	known := map[string]*pb.CollectExpiredResponse{}
	node.setHandler(func(o *pb.Operation) (*pb.OperationResult, error) {
		id := string(o.GetCollectExpired().Request.Id)
		if known[id] == nil {
			known[id] = &pb.CollectExpiredResponse{Position: 7, Count: 1000, More: len(known) == 0}
		}
		return &pb.OperationResult{Response: &pb.OperationResult_CollectExpired{CollectExpired: known[id]}}, nil
	})

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	tenant := newTestTenant(t, Config{Endpoints: []string{node.address}})
	count, err := tenant.CollectExpired(WithRequestID(ctx, [16]byte{7}), "code", time.Now())
	if err != nil || count != 2000 {
		t.Errorf("%d records were collected: %v", count, err)
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	const secret = "a-secret-that-nobody-may-read"
	tenant := newTestTenant(t, Config{Endpoints: []string{"127.0.0.1:1"}, APIKey: secret})
	vault, err := tenant.Vault([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}
	pepper, _ := NewPepper([]byte(secret))

	var logged bytes.Buffer
	log := slog.New(slog.NewJSONHandler(&logged, nil))
	for _, value := range []any{
		Token(secret), Secret(secret), IssuedToken{Token: secret}, &IssuedToken{Token: secret}, Presenter{Successor: secret}, pepper,
		*pepper, NewOpener(secret), tenant, tenant.client, vault, Grant{AccessToken: secret}, &Grant{RefreshToken: secret},
		Config{APIKey: secret}, Key(secret),
	} {
		texts := []string{fmt.Sprintf("%v %+v %#v %s %x", value, value, value, value, value)}
		logged.Reset()
		log.Info("it", "value", value)
		for _, text := range append(texts, logged.String()) {
			digest := Key(secret)
			for _, leak := range []string{secret, fmt.Sprintf("%x", secret), fmt.Sprint([]byte(secret))[1:20], fmt.Sprintf("%x", digest[:])} {
				if strings.Contains(text, leak) {
					t.Errorf("%T prints its secret: %s", value, text)
				}
			}
		}
	}
}

func TestCloseLeaksNoGoroutines(t *testing.T) {
	node := newFakeNode(t)
	node.setHandler(acceptPut)
	before := runtime.NumGoroutine()
	for range 3 {
		client, err := New(Config{Endpoints: []string{node.address, "127.0.0.1:1"}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := client.Tenant("acme").PutRecord(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		client.Close()
	}

	// Wait for much less than the idle connection timeout. That timeout would close leaked connections, and the test would
	// pass wrongly.
	for deadline := time.Now().Add(20 * time.Second); runtime.NumGoroutine() > before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			stacks := make([]byte, 1<<20)
			t.Fatalf("%d goroutines became %d:\n%s", before, runtime.NumGoroutine(), stacks[:runtime.Stack(stacks, true)])
		}
	}
}

package jeton

import (
	"context"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// acquireFakeLease acquires a lock on a fake node. The returned channel reports each release request that the node
// receives.
func acquireFakeLease(t *testing.T) (lease *Lease, released <-chan *pb.LeaseName) {
	t.Helper()
	names := make(chan *pb.LeaseName, 10)
	node := newFakeNode(t)
	node.setHandler(func(o *pb.Operation) (*pb.OperationResult, error) {
		if release := o.GetRelease(); release != nil {
			names <- release.Lease
			return &pb.OperationResult{Response: &pb.OperationResult_Release{Release: &pb.ReleaseResponse{Position: 2}}}, nil
		}
		granted := &pb.AcquireResponse{Outcome: &pb.AcquireResponse_Granted{Granted: &pb.LockGrant{Fence: 1, TtlMs: 60_000}}}
		return &pb.OperationResult{Response: &pb.OperationResult_Acquire{Acquire: granted}}, nil
	})

	lease, err := newTestTenant(t, Config{Endpoints: []string{node.address}}).Lock(t.Context(), "nightly", LockOptions{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	return lease, names
}

func TestLockIsReleasedDespiteCancelledContext(t *testing.T) {
	lease, released := acquireFakeLease(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := lease.Release(ctx); err == nil {
		t.Error("it is unknown whether the lock was released")
	}

	select {
	case <-released:
	case <-time.After(10 * time.Second):
		t.Error("others would wait until the lease ends")
	}
}

func TestLeaseDoesNotRetainCancelledContexts(t *testing.T) {
	lease, _ := acquireFakeLease(t)

	// Store a value in a context. The weak pointer to the value becomes nil once the context is garbage collected.
	type key struct{}
	request := new([1 << 10]byte)
	weakRequest := weak.Make(request)
	ctx, cancel := context.WithCancel(context.WithValue(t.Context(), key{}, request))
	if lease.Context(ctx).Err() != nil {
		t.Error("the lease was lost")
	}

	// Drop the test's references, so that only the lease could still keep the context alive.
	request = nil
	ctx = nil
	cancel()
	cancel = nil

	for deadline := time.Now().Add(10 * time.Second); weakRequest.Value() != nil; time.Sleep(10 * time.Millisecond) {
		if runtime.GC(); time.Now().After(deadline) {
			t.Fatal("it is kept until the lease ends")
		}
	}
	runtime.KeepAlive(lease)
}

package jeton

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
	"github.com/jeton-store/jeton/packages/go/internal/seal"
)

const (
	resultTTL = 30 * time.Second
	// resultBytesMax is 64 KiB without the size of a seal.
	resultBytesMax = 65_495
	// A caller waits publishWait for its result to be published. Publishing continues in the background for publishTimeout.
	publishWait, publishTimeout = 5 * time.Second, 10 * time.Minute
)

// Flight says how callers share work. Secret is required.
type Flight struct {
	// Secret opens the result: at least 128 random bits that only those know who may have it. The cluster can't read the result.
	Secret []byte
	// TTL is how long the others wait for a caller that died at the work. 0: 15 s.
	TTL time.Duration
	// ResultTTL is how long later callers get the result, too: at most 1 h. 0: 30 s.
	ResultTTL time.Duration
	// After accepts only results of later flights than the one with this [FlightResult.Fence].
	After uint64
}

// FlightResult is the result of shared work.
type FlightResult struct {
	Result []byte
	// Fence is that of the lease under which the work was done.
	Fence uint64
	// Shared: another caller has done the work.
	Shared bool
}

// SingleFlight lets one of all concurrent callers do some work, in whatever process, and gives its result to all: at most
// 65,495 bytes. The work should stop when its context ends. If it fails or panics, its caller gets an error, and the others try
// in turn. [Config.Timeout] limits only the wait for others.
func (t *Tenant) SingleFlight(
	ctx context.Context, lock string, flight Flight, work func(context.Context, *Lease) ([]byte, error),
) (FlightResult, error) {
	if _, err := NewPepper(flight.Secret); err != nil && t.rejects(&warnedOfSecret, err) {
		return FlightResult{}, err
	}
	ctx = unnamed(ctx)
	waiting, cancel := t.client.withDeadline(ctx, 0)
	defer cancel()
	for {
		lease, err := t.Lock(waiting, lock, LockOptions{TTL: flight.TTL})
		if err == nil {
			return t.fly(ctx, lease, flight, work)
		}
		if !errors.Is(err, ErrHeld) {
			return FlightResult{}, err
		}
		deadline, _ := waiting.Deadline()
		// The rest is for the round trip.
		seen, err := t.await(waiting, lock, flight.After, time.Until(deadline)*9/10)
		if err != nil {
			return FlightResult{}, err
		}
		if seen.GetLanded() != nil {
			return t.land(lock, flight, seen.GetLanded())
		}
		if seen.GetFlying() != nil || waiting.Err() != nil {
			message := "the caller that does the work was not done by the deadline"
			return FlightResult{}, &Error{Code: ErrDeadlineExceeded, Message: message, Retriable: true, cause: context.DeadlineExceeded}
		}
	}
}

// fly does the work under the lock, unless another caller has just done it.
func (t *Tenant) fly(
	ctx context.Context, lease *Lease, flight Flight, work func(context.Context, *Lease) ([]byte, error),
) (FlightResult, error) {
	var published chan error
	defer func() {
		// Without a result, the others are next.
		if published == nil && lease.Held() {
			lease.giveBack()
		}
	}()
	seen, err := t.await(ctx, lease.Lock, flight.After, 0)
	if err != nil {
		return FlightResult{}, err
	}
	if seen.GetLanded() != nil {
		return t.land(lease.Lock, flight, seen.GetLanded())
	}
	result, err := guarded(func() ([]byte, error) { return work(lease.Context(ctx), lease) })
	if err == nil && len(result) > resultBytesMax {
		err = invalid(Violation{"result", fmt.Sprintf("has %d bytes: return at most %d", len(result), resultBytesMax)})
	}
	if err != nil {
		return FlightResult{}, err
	}
	var nonce [seal.NonceSize]byte
	_, _ = rand.Read(nonce[:])
	request := &pb.PublishRequest{
		Lease:        lease.name(),
		SealedResult: seal.Seal(seal.Flight(t.name, lease.Lock, lease.Fence, flight.Secret), nonce[:], result),
		TtlMs:        uint64(cmp.Or(flight.ResultTTL, resultTTL).Milliseconds()),
		Release:      true,
	}
	published = make(chan error, 1)
	go func() { published <- t.publish(ctx, lease, request) }()
	select {
	case err := <-published:
		// After other errors, the work is done all the same. The others repeat it.
		if errors.Is(err, ErrInvalidRequest) {
			return FlightResult{}, err
		}
	case <-time.After(publishWait):
	}
	return FlightResult{Result: result, Fence: lease.Fence}, nil
}

// publish keeps the lock until the others can have the result, since they would repeat the work.
func (t *Tenant) publish(ctx context.Context, lease *Lease, request *pb.PublishRequest) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), publishTimeout)
	defer cancel()
	_, err := t.send(ctx, request, 0)
	if err != nil {
		lease.giveBack()
	}
	lease.end(ErrLeaseLost)
	return err
}

func (t *Tenant) land(lock string, flight Flight, it *pb.FlightResult) (FlightResult, error) {
	result, ok := seal.Open(seal.Flight(t.name, lock, it.Fence, flight.Secret), it.SealedResult)
	if !ok {
		message := "the result can't be opened: it was sealed under another secret"
		return FlightResult{}, &Error{Code: ErrSealUnreadable, Message: message, OutcomeKnown: true}
	}
	return FlightResult{Result: result, Fence: it.Fence, Shared: true}, nil
}

func (t *Tenant) await(ctx context.Context, lock string, after uint64, wait time.Duration) (*pb.AwaitResponse, error) {
	request := &pb.AwaitRequest{Lock: lock, AfterFence: after, WaitMs: uint64(max(0, wait.Milliseconds()))}
	return paced[*pb.AwaitResponse](ctx, t, request, max(0, wait)+t.client.config.AttemptTimeout)
}

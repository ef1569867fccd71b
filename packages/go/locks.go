package jeton

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

const (
	leaseTTL    = 15 * time.Second
	undoTimeout = 5 * time.Second
	// lookEvery limits how late a lease's end is noticed after the machine was suspended: timers stand still meanwhile.
	lookEvery = time.Second
)

// LockOptions say how to acquire a lock. The zero value doesn't wait.
type LockOptions struct {
	// Wait is how long to wait while others hold the lock: at most 10 min.
	Wait time.Duration
	// TTL is how long the lock stays taken if its holder dies: 100 ms to 1 h. 0: 15 s.
	TTL time.Duration
	// Holder names the caller for [Tenant.GetLock]. By default, it is random. Locks are not reentrant.
	Holder string
}

// Lock acquires a lock, or waits for it, first come, first served. If another caller still holds it, the error is [ErrHeld].
//
// The client renews the lease until you release it. What the lock guards should refuse a smaller [Lease.Fence] than it has
// seen: a holder that was paused may act after its lease has ended.
func (t *Tenant) Lock(ctx context.Context, lock string, options LockOptions) (*Lease, error) {
	ctx, cancel := t.client.withDeadline(unnamed(ctx), options.Wait)
	defer cancel()
	lease := &Lease{Lock: lock, Holder: cmp.Or(options.Holder, rand.Text()), TTL: cmp.Or(options.TTL, leaseTTL), tenant: t}
	lease.ctx, lease.end = context.WithCancelCause(context.Background())
	waitEnds := monotonic() + options.Wait
	for {
		sentAt := monotonic()
		granted, err := t.acquire(ctx, lease, max(0, waitEnds-sentAt))
		if err == nil {
			lease.Fence, lease.TTL = granted.Fence, duration(granted.TtlMs)
			// After a wait, it is unknown how much of the lease is left: count from a renewal.
			if granted.Waited || monotonic()-sentAt > lease.TTL/10 {
				sentAt = monotonic()
				err = lease.renew(ctx)
			}
			if err == nil {
				lease.extend(sentAt)
				go lease.keep(sentAt)
				return lease, nil
			}
			if !errors.Is(err, ErrLost) {
				lease.giveBack()
			}
		}
		if !errors.Is(err, ErrLost) || monotonic() >= waitEnds {
			return nil, err
		}
	}
}

func (t *Tenant) acquire(ctx context.Context, lease *Lease, wait time.Duration) (*pb.LockGrant, error) {
	request := &pb.AcquireRequest{
		Lock: lease.Lock, Holder: lease.Holder, TtlMs: uint64(lease.TTL.Milliseconds()), WaitMs: uint64(wait.Milliseconds()),
	}
	// An attempt lasts as long as the wait: asking again would only find the same place in the queue.
	response, err := paced[*pb.AcquireResponse](ctx, t, request, wait+t.client.config.AttemptTimeout)
	if failed, ok := errors.AsType[*Error](err); ok && !failed.OutcomeKnown {
		go t.undo(&pb.WithdrawRequest{Lock: lease.Lock, AcquireId: failed.RequestID[:]})
	}
	return response.GetGranted(), err
}

// undo gives back what nobody waits for any more. If that fails, the wait or the lease ends by itself.
func (t *Tenant) undo(request proto.Message) {
	ctx, cancel := context.WithTimeout(context.Background(), undoTimeout)
	defer cancel()
	_, _ = t.send(ctx, request, 0)
}

// Lease is a lock that is held.
type Lease struct {
	Lock, Holder string
	// Fence is larger than that of any earlier lease of this lock.
	Fence uint64
	// TTL is how long the lease lasts after each renewal.
	TTL time.Duration

	tenant *Tenant
	ctx    context.Context
	end    context.CancelCauseFunc
	// until is when the holder must stop, by monotonic().
	until atomic.Int64
}

// Held returns whether the lease may still be acted on.
func (l *Lease) Held() bool {
	return l.ctx.Err() == nil && monotonic() < time.Duration(l.until.Load())
}

// Context returns a context for the work under the lock. It ends with its parent, and before another caller can get the lock.
// Then its cause is [ErrLeaseLost].
func (l *Lease) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	// A lease may last for months, and must not keep each context that it had.
	context.AfterFunc(ctx, func() { stop() })
	return ctx
}

// Release ends the lease. If it had ended before, the error is [ErrLost].
func (l *Lease) Release(ctx context.Context) error {
	if l.ctx.Err() != nil {
		return &Refusal{Code: ErrLost, Message: "the lease has ended before"}
	}
	// Nobody may act on it from now on, however long the call takes.
	l.end(ErrLeaseLost)
	_, err := l.tenant.send(unnamed(ctx), &pb.ReleaseRequest{Lease: l.name()}, 0)
	if _, ok := errors.AsType[*Error](err); ok {
		// Often the context has ended. Others need not wait for the lease's end.
		l.giveBack()
	}
	return err
}

// giveBack ends the lease, and releases the lock in the background.
func (l *Lease) giveBack() {
	l.end(ErrLeaseLost)
	go l.tenant.undo(&pb.ReleaseRequest{Lease: l.name()})
}

func (l *Lease) name() *pb.LeaseName {
	return &pb.LeaseName{Lock: l.Lock, Holder: l.Holder, Fence: l.Fence}
}

// extend moves the end: the holder counts from when it sent the request, and 4 % less, for the errors of both clocks.
func (l *Lease) extend(sentAt time.Duration) {
	l.until.Store(int64(sentAt + l.TTL*96/100))
}

// renew extends the lease in the cluster. The error is [ErrLost] if it has ended.
func (l *Lease) renew(ctx context.Context) error {
	request := &pb.RenewRequest{Leases: []*pb.LeaseName{l.name()}}
	response, err := paced[*pb.RenewResponse](ctx, l.tenant, request, max(l.TTL/6, 10*time.Millisecond))
	if len(response.GetLost()) > 0 {
		return &Refusal{Code: ErrLost, Message: "the lease has ended", Position: response.Position}
	}
	return err
}

// keep renews the lease until it is released or lost.
func (l *Lease) keep(sentAt time.Duration) {
	next := sentAt + l.TTL/3
	for l.Held() {
		until := time.Duration(l.until.Load())
		sleep(l.ctx, min(lookEvery, min(next, until)-monotonic()))
		if monotonic() < next || !l.Held() {
			continue
		}
		sentAt = monotonic()
		ctx, cancel := context.WithTimeout(l.ctx, until-sentAt)
		err := l.renew(ctx)
		cancel()
		switch {
		case err == nil && l.Held(): // A late response must not revive the lease.
			l.extend(sentAt)
			next = sentAt + l.TTL/3
		case errors.Is(err, ErrLost):
			l.end(ErrLeaseLost)
		default:
			next = monotonic() + l.TTL/30
		}
	}
	l.end(ErrLeaseLost)
}

// LockState is the state of a lock.
type LockState struct {
	// Held is false if the lock is free.
	Held   bool
	Holder string
	Fence  uint64
	// Remaining is the time until the lease ends, unless it is renewed.
	Remaining time.Duration
	// Waiters is how many callers wait.
	Waiters int
}

// GetLock returns who holds a lock, and how many wait for it.
func (t *Tenant) GetLock(ctx context.Context, lock string, options ...ReadOption) (LockState, error) {
	response, err := call[*pb.GetLockResponse](ctx, t, &pb.GetLockRequest{Lock: lock, Consistency: consistency(options)})
	held := response.GetLock().GetHeld()
	return LockState{
		Held: held != nil, Holder: held.GetHolder(), Fence: held.GetFence(), Remaining: duration(held.GetRemainingMs()),
		Waiters: int(response.GetLock().GetWaiters()),
	}, err
}

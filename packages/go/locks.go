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
	defaultLeaseTTL = 15 * time.Second
	cleanupTimeout  = 5 * time.Second
	// leaseCheckInterval is the longest time between checks of a lease's expiry. A single timer would fire too late,
	// because timers stop while the machine is suspended.
	leaseCheckInterval = time.Second
)

// LockOptions configures [Tenant.Lock]. With the zero value, Lock doesn't wait.
type LockOptions struct {
	// Wait is how long to wait while others hold the lock: at most 10 min.
	Wait time.Duration
	// TTL is how long the lock remains held if its holder crashes: 100 ms to 1 h. The default is 15 s.
	TTL time.Duration
	// Holder names the caller for [Tenant.GetLock]. By default, it is random. Locks are not reentrant.
	Holder string
}

// Lock acquires a lock, and returns its lease. Waiting callers are served in order of arrival. If the lock is still
// held after [LockOptions.Wait], the error is [ErrHeld].
//
// The client renews the lease until you release it. A paused holder may act after its lease has expired, so the
// guarded resource should reject any [Lease.Fence] below the highest that it has seen. Other refusals include
// [ErrLimitReached] and [ErrLost].
func (t *Tenant) Lock(ctx context.Context, lock string, options LockOptions) (*Lease, error) {
	ctx, cancel := t.client.withDeadline(withoutRequestID(ctx), options.Wait)
	defer cancel()

	lease := &Lease{Lock: lock, Holder: cmp.Or(options.Holder, rand.Text()), TTL: cmp.Or(options.TTL, defaultLeaseTTL), tenant: t}
	lease.ctx, lease.cancel = context.WithCancelCause(context.Background())

	waitDeadline := monotonic() + options.Wait
	for {
		sentAt := monotonic()
		granted, err := t.acquire(ctx, lease, max(0, waitDeadline-sentAt))
		if err == nil {
			lease.Fence = granted.Fence
			lease.TTL = durationFromMs(granted.TtlMs)
			// After a long wait, the client can't know when the cluster started the lease. Renew the lease, and count its TTL
			// from the renewal request.
			if granted.Waited || monotonic()-sentAt > lease.TTL/10 {
				sentAt = monotonic()
				err = lease.renew(ctx)
			}
			if err == nil {
				lease.extend(sentAt)
				go lease.keepAlive(sentAt)
				return lease, nil
			}
			if !errors.Is(err, ErrLost) {
				lease.releaseInBackground()
			}
		}

		// If the lease expired before it could be renewed, acquire the lock again while there is time left to wait.
		if !errors.Is(err, ErrLost) || monotonic() >= waitDeadline {
			return nil, err
		}
	}
}

func (t *Tenant) acquire(ctx context.Context, lease *Lease, wait time.Duration) (*pb.LockGrant, error) {
	request := &pb.AcquireRequest{
		Lock: lease.Lock, Holder: lease.Holder, TtlMs: uint64(lease.TTL.Milliseconds()), WaitMs: uint64(wait.Milliseconds()),
	}
	// Extend the attempt timeout by the whole wait. Retrying earlier would gain nothing, because the retry would get the
	// same position in the lock's queue.
	response, err := callWithAttemptTimeout[*pb.AcquireResponse](ctx, t, request, wait+t.client.config.AttemptTimeout)
	// If the outcome is unknown, the request may still be queued. Withdraw it, so that it doesn't block other callers.
	if callErr, ok := errors.AsType[*Error](err); ok && !callErr.OutcomeKnown {
		go t.sendCleanup(&pb.WithdrawRequest{Lock: lease.Lock, AcquireId: callErr.RequestID[:]})
	}
	return response.GetGranted(), err
}

// sendCleanup sends a request that leaves a lock's queue or releases a lock. It ignores errors, because queue entries
// and leases eventually expire anyway.
func (t *Tenant) sendCleanup(request proto.Message) {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	_, _ = t.send(ctx, request, 0)
}

// Lease represents a held lock. The client renews it until it is released or lost.
type Lease struct {
	// Lock and Holder are the names of the lock and of its holder.
	Lock, Holder string
	// Fence is the fencing token. It is greater than the fence of every earlier lease of this lock.
	Fence uint64
	// TTL is how long the lease lasts after each renewal.
	TTL time.Duration

	tenant *Tenant
	ctx    context.Context
	cancel context.CancelCauseFunc
	// expiresAt is the monotonic time at which the holder must stop working.
	expiresAt atomic.Int64
}

// Held reports whether the lease is still valid.
func (l *Lease) Held() bool {
	return l.ctx.Err() == nil && monotonic() < time.Duration(l.expiresAt.Load())
}

// Context returns a context for the work that the lock protects. The context is cancelled when parent is cancelled or
// the lease ends. In the latter case, its cause is [ErrLeaseLost], and it is cancelled before another caller can
// acquire the lock.
func (l *Lease) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	// Unregister from the lease when the context is done. A lease may last for months, and would otherwise accumulate
	// finished contexts.
	context.AfterFunc(ctx, func() { stop() })
	return ctx
}

// Release releases the lock. It returns [ErrLost] if the lease has already ended.
func (l *Lease) Release(ctx context.Context) error {
	if l.ctx.Err() != nil {
		return &Refusal{Code: ErrLost, Message: "the lease has already ended"}
	}
	// Cancel the lease's contexts first, so that the protected work stops without waiting for the cluster's response.
	l.cancel(ErrLeaseLost)

	_, err := l.tenant.send(withoutRequestID(ctx), &pb.ReleaseRequest{Lease: l.name()}, 0)
	if _, ok := errors.AsType[*Error](err); ok {
		// The context may have been cancelled. Retry in the background, so that waiters don't have to wait for expiry.
		l.releaseInBackground()
	}
	return err
}

// releaseInBackground ends the lease, and releases the lock in the background.
func (l *Lease) releaseInBackground() {
	l.cancel(ErrLeaseLost)
	go l.tenant.sendCleanup(&pb.ReleaseRequest{Lease: l.name()})
}

func (l *Lease) name() *pb.LeaseName {
	return &pb.LeaseName{Lock: l.Lock, Holder: l.Holder, Fence: l.Fence}
}

// extend updates the lease's local expiry after a successful acquisition or renewal, whose request was sent at sentAt.
// It counts only 96% of the TTL, so that the lease expires here before it does in the cluster, despite clock drift.
func (l *Lease) extend(sentAt time.Duration) {
	l.expiresAt.Store(int64(sentAt + l.TTL*96/100))
}

// renew extends the lease in the cluster. The error is [ErrLost] if it has ended.
func (l *Lease) renew(ctx context.Context) error {
	request := &pb.RenewRequest{Leases: []*pb.LeaseName{l.name()}}
	response, err := callWithAttemptTimeout[*pb.RenewResponse](ctx, l.tenant, request, max(l.TTL/6, 10*time.Millisecond))
	if len(response.GetLost()) > 0 {
		return &Refusal{Code: ErrLost, Message: "the lease has ended", Position: response.Position}
	}
	return err
}

// keepAlive renews the lease until it is released or lost.
func (l *Lease) keepAlive(sentAt time.Duration) {
	renewAt := sentAt + l.TTL/3
	for l.Held() {
		expiresAt := time.Duration(l.expiresAt.Load())
		sleep(l.ctx, min(leaseCheckInterval, min(renewAt, expiresAt)-monotonic()))
		if monotonic() < renewAt || !l.Held() {
			continue
		}

		sentAt = monotonic()
		ctx, cancel := context.WithTimeout(l.ctx, expiresAt-sentAt)
		err := l.renew(ctx)
		cancel()
		switch {
		case err == nil && l.Held(): // A late response must not revive the lease.
			l.extend(sentAt)
			renewAt = sentAt + l.TTL/3
		case errors.Is(err, ErrLost):
			l.cancel(ErrLeaseLost)
		default:
			renewAt = monotonic() + l.TTL/30
		}
	}
	l.cancel(ErrLeaseLost)
}

// LockState is the state of a lock.
type LockState struct {
	// Held is false if the lock is free.
	Held bool
	// Holder is the name of the current holder.
	Holder string
	// Fence is the fencing token of the current lease.
	Fence uint64
	// Remaining is the time until the lease ends, unless it is renewed.
	Remaining time.Duration
	// Waiters is the number of callers waiting for the lock.
	Waiters int
}

// GetLock returns the holder of a lock and the number of waiters. A free lock is not an error. Refusals include
// [ErrTenantUnknown].
func (t *Tenant) GetLock(ctx context.Context, lock string, options ...ReadOption) (LockState, error) {
	response, err := call[*pb.GetLockResponse](ctx, t, &pb.GetLockRequest{Lock: lock, Consistency: consistency(options)})
	held := response.GetLock().GetHeld()
	return LockState{
		Held: held != nil, Holder: held.GetHolder(), Fence: held.GetFence(), Remaining: durationFromMs(held.GetRemainingMs()),
		Waiters: int(response.GetLock().GetWaiters()),
	}, err
}

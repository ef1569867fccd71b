package jeton

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"
)

// ErrStale is the error of a [View] that is too old to accept tokens.
const ErrStale Code = "STALE"

const (
	forgetEvery = 10 * time.Second
	// anewEvery is when the view starts again if it received a revocation that this release doesn't know.
	anewEvery = time.Minute
)

// ViewOptions say how old a view may be.
type ViewOptions struct {
	// MaxStaleness is the age, by a monotonic clock, up to which the view accepts tokens. 0: 3 s.
	MaxStaleness time.Duration
	// AllowStale also accepts tokens if the view is older. It still denies what it knows to be revoked.
	AllowStale bool
}

// View knows all revocations of a tenant, so that a resource server can check access tokens in memory. Close it.
type View struct {
	tenant  *Tenant
	options ViewOptions
	cancel  context.CancelFunc

	mu    sync.Mutex
	marks marks
	// confirmedAt is when the view certainly knew everything, by monotonic(). 0: never.
	confirmedAt time.Duration
	position    uint64
	failed      error
	// trouble is why the view can't be updated now. Unlike `failed`, it may pass at any time.
	trouble error
	// changed is closed, and replaced, when the view changes.
	changed chan struct{}
}

// View begins to follow the revocations of the tenant. Check needs no network from then on.
func (t *Tenant) View(options ViewOptions) *View {
	options.MaxStaleness = cmp.Or(options.MaxStaleness, 3*time.Second)
	ctx, cancel := context.WithCancel(context.Background())
	view := &View{tenant: t.Strict(), options: options, cancel: cancel, changed: make(chan struct{})}
	go view.keep(ctx)
	return view
}

// Close ends the view. It becomes stale.
func (v *View) Close() { v.cancel() }

// Check returns nil if nothing revokes an access token. Its signature and expiry are yours to check. Otherwise the error is a
// [*AccessDenied], [ErrInvalidRequest] for an unusable claim, or [ErrStale] if the view is too old.
func (v *View) Check(claims Claims) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if denied := v.marks.judge(claims); denied != nil {
		return denied
	}
	for _, id := range [...]string{claims.ID, claims.Subject, claims.Client, claims.Device, claims.Session} {
		// No revocation can name it, so the cluster doesn't accept it either.
		if len(id) > 256 || !utf8.ValidString(id) || strings.ContainsFunc(id, unicode.IsControl) {
			return invalid(Violation{"claims", "include an id with a control character, or with more than 256 bytes"})
		}
	}
	if v.options.AllowStale || v.isFresh() {
		return nil
	}
	return ErrStale
}

// CheckOrAsk is [View.Check], but asks the cluster if the view is too old. Accept the token only if the error is nil.
func (v *View) CheckOrAsk(ctx context.Context, claims Claims) error {
	err := v.Check(claims)
	if !errors.Is(err, ErrStale) {
		return err
	}
	answers, err := v.tenant.CheckAccess(ctx, []Claims{claims})
	if err == nil && answers[0] != nil {
		return answers[0]
	}
	return err
}

// Fresh waits until the view is up to date, and includes a position: that of your own change, or 0. It fails at once while the
// tenant is unknown or the client is rejected. The view keeps trying nevertheless.
func (v *View) Fresh(ctx context.Context, position uint64) error {
	ctx, cancel := v.tenant.client.withDeadline(ctx, 0)
	defer cancel()
	for {
		v.mu.Lock()
		ready, failed, trouble, changed := v.isFresh() && v.position >= position, v.failed, v.trouble, v.changed
		v.mu.Unlock()
		if ready || failed != nil {
			return failed
		}
		select {
		case <-changed:
		case <-ctx.Done():
			message := "the view did not become fresh in time"
			if trouble != nil {
				message += ": " + trouble.Error()
			}
			return &Error{Code: ErrDeadlineExceeded, Message: message, Retriable: true, OutcomeKnown: true, cause: ctx.Err()}
		}
	}
}

// isFresh returns whether the view may accept tokens. The caller has the mutex.
func (v *View) isFresh() bool {
	return v.confirmedAt > 0 && !v.marks.incomplete && monotonic()-v.confirmedAt <= v.options.MaxStaleness
}

func (v *View) keep(ctx context.Context) {
	forgottenAt := monotonic()
	for {
		w := &watcher{tenant: v.tenant, needsSnapshot: true, probeEvery: 200 * time.Millisecond, silenceMax: time.Second}
		w.failed = func(err error) {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.trouble = err
			v.notify()
		}
		beganAt := monotonic()
		err := w.run(ctx, func(it feedUpdate) bool {
			v.mu.Lock()
			defer v.mu.Unlock()
			if it.isSnapshot {
				v.marks = marks{}
			}
			for _, event := range it.events {
				v.marks.take(event)
			}
			if it.echoed > 0 {
				v.confirmedAt = max(v.confirmedAt, it.echoed)
				if monotonic()-forgottenAt > forgetEvery {
					forgottenAt = monotonic()
					v.marks.forget(instant(it.at.GetAtUnixMs()))
				}
			}
			v.position, v.failed, v.trouble = it.at.GetPosition(), nil, nil
			v.notify()
			return !v.marks.incomplete || monotonic()-beganAt < anewEvery
		})
		if err == nil {
			if ctx.Err() == nil && v.tenant.client.router.ctx.Err() == nil {
				continue
			}
			err = closed("the view")
		}
		v.mu.Lock()
		v.failed = err
		v.notify()
		v.mu.Unlock()
		if errors.Is(err, ErrClosed) {
			return
		}
		sleep(ctx, time.Second+rand.N(time.Second)) // The tenant or the key may be created later.
	}
}

// notify wakes all callers that wait for the view. The caller has the mutex.
func (v *View) notify() {
	close(v.changed)
	v.changed = make(chan struct{})
}

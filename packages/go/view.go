package jeton

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"
)

// ErrStale is the error of a [View] that can't decide: it is too old, or the token is older than the revocations that it has.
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
	// AllowStale also accepts tokens if the view is older. It still denies what it knows to be revoked. It accepts no token
	// until it has loaded, and none that is older than the revocations that it has.
	AllowStale bool
}

// View knows all revocations of a tenant, so that a resource server can check access tokens in memory. Close it.
type View struct {
	tenant  *Tenant
	options ViewOptions
	cancel  context.CancelFunc

	mu    sync.Mutex
	marks marks
	// horizon is that of the latest echo. Nil: the view has not loaded.
	horizon *horizon
	cluster string
	// confirmedAt is when the view certainly knew everything, by monotonic(). 0: never.
	confirmedAt time.Duration
	// forgottenAt is when the view last removed old marks, by the same clock.
	forgottenAt time.Duration
	position    uint64
	failed      error
	// trouble is why the view can't be updated now. Unlike `failed`, it may pass at any time.
	trouble error
	// changed is closed, and replaced, when the view changes.
	changed chan struct{}
}

// horizon separates the tokens that the feed can decide about from older ones, whose revocations it may lack.
type horizon struct {
	at       time.Time // Zero: no limit.
	position uint64
	// formedAt is a further limit for tokens with a position, which may be that of a lost cluster.
	formedAt time.Time
}

func (h *horizon) hides(claims Claims) bool {
	if !claims.IssuedAt.IsZero() {
		return claims.IssuedAt.Before(h.at) || claims.Position != 0 && claims.IssuedAt.Before(h.formedAt)
	}
	return claims.Position != 0 && claims.Position < h.position
}

var warnedOfHorizon sync.Once

// View begins to follow the revocations of the tenant. Check needs no network from then on.
func (t *Tenant) View(options ViewOptions) *View {
	options.MaxStaleness = cmp.Or(options.MaxStaleness, 3*time.Second)
	ctx, cancel := context.WithCancel(t.client.router.ctx)
	view := &View{tenant: t.Strict(), options: options, cancel: cancel, changed: make(chan struct{})}
	go view.keep(ctx)
	return view
}

// Close ends the view. It becomes stale.
func (v *View) Close() { v.cancel() }

// Check returns nil if nothing revokes an access token. Its signature and expiry are yours to check. Otherwise the error is a
// [*AccessDenied], [ErrInvalidRequest] for unusable claims, or [ErrStale] if the view can't decide.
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
	if claims.ID != "" && claims.Client == "" {
		return invalid(Violation{"Client", "is empty: give the client that the token's ID was issued to"})
	}
	if v.horizon == nil {
		return ErrStale
	}
	if v.horizon.hides(claims) {
		warnedOfHorizon.Do(func() {
			slog.Warn("jeton: only the cluster can check an access token that is older than the view's revocations: " +
				"set the tenant's access_ttl_max to the lifetime of your access tokens")
		})
		return ErrStale
	}
	if v.options.AllowStale || v.isFresh() {
		return nil
	}
	return ErrStale
}

// CheckOrAsk is [View.Check], but asks the cluster if the view can't decide. Accept the token only if the error is nil.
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

// keep follows the revocations until the view or its client is closed.
func (v *View) keep(ctx context.Context) {
	for ctx.Err() == nil {
		w := &watcher{tenant: v.tenant, needsSnapshot: true, probeEvery: 200 * time.Millisecond, silenceMax: time.Second}
		w.failed = func(err error) { v.change(func() { v.trouble = err }) }
		beganAt := monotonic()
		err := w.run(ctx, func(it feedUpdate) bool {
			v.change(func() { v.take(it) })
			return !v.marks.incomplete || monotonic()-beganAt < anewEvery
		})
		if err != nil {
			v.change(func() { v.failed = err })
			sleep(ctx, time.Second+rand.N(time.Second)) // The tenant or the key may be created later.
		}
	}
	v.change(func() { v.failed = closed("the view") })
}

// take adds what the watcher has received. The caller has the mutex.
func (v *View) take(it feedUpdate) {
	if it.isSnapshot {
		v.marks = marks{byName: map[markName]mark{}}
		if cluster := string(it.at.GetClusterId()); cluster != v.cluster {
			v.cluster, v.horizon, v.confirmedAt = cluster, nil, 0 // Another cluster has its own horizon.
		}
	}
	for _, event := range it.events {
		v.marks.take(event)
	}
	v.horizon = cmp.Or(it.horizon, v.horizon)
	if !it.incomplete {
		v.confirmedAt = max(v.confirmedAt, it.echoed)
		v.position = it.at.GetPosition()
	}
	if it.echoed-v.forgottenAt > forgetEvery {
		v.forgottenAt = it.echoed
		v.marks.forget(instant(it.at.GetAtUnixMs()))
	}
	v.failed, v.trouble = nil, nil
}

// change runs a function with the mutex, and wakes all callers that wait for the view.
func (v *View) change(do func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	do()
	close(v.changed)
	v.changed = make(chan struct{})
}

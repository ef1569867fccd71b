package jeton

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"connectrpc.com/connect"
)

const (
	// hopsMax is how often an operation goes to a leader that a failure names.
	hopsMax      = 3
	backoffFirst = 10 * time.Millisecond
	backoffMax   = 200 * time.Millisecond
	// lastTry is the least time for an attempt once the cluster has given a reason: that helps more than a last attempt.
	lastTry = 50 * time.Millisecond
)

// retry decides what to repeat, when, and which error the caller gets in the end.
//
//	what came back                                | repeat                         | may have taken effect
//	never left, or the cluster says not executed  | yes                            | no
//	connection broke, or the attempt timed out    | yes: the cluster knows its id  | yes
//	UNAVAILABLE, DEADLINE_EXCEEDED, overload      | yes                            | yes
//	the rotation limit                            | after an attempt that may have | -
//	anything else                                 | no                             | as before; yes if INTERNAL
//
// Once an attempt may have taken effect, no later failure rules that out: the first request may still be on its way. Only an
// answer settles it.
//
// Pauses are random below a bound that doubles, so that a failed node's clients don't all return at once. The client keeps
// to a pause that the cluster names, except before the first attempt at the leader.
type retry struct {
	isRead   bool
	attempts int
	// timeouts counts attempts that took all their time.
	timeouts int
	hops     int
	// reached: an attempt has found a node.
	reached bool
	// unknown: an attempt may have taken effect.
	unknown bool
	// said is the last message of a node.
	said string
}

// after judges a failure. With a nil error, the next attempt follows after the pause.
func (r *retry) after(f *failure, remaining time.Duration) (pause time.Duration, err *Error) {
	r.reached = r.reached || !f.unsent
	limited := f.reason == ErrRateLimited
	overloaded := f.code == connect.CodeResourceExhausted && !limited
	passing := f.passes()
	if !f.notExecuted && !r.isRead && (passing || overloaded || f.code == connect.CodeInternal) {
		r.unknown = true
	}
	if !passing && !overloaded && (!limited || !r.unknown) {
		return 0, r.failed(cmp.Or(f.reason, Code(strings.ToUpper(f.code.String()))), f.message, f)
	}
	before := r.said
	if f.reason != "" {
		r.said = f.message
	}
	bound := min(backoffFirst<<min(r.attempts-1, 10), backoffMax)
	pause = f.retryAfter + rand.N(bound)
	needed := pause
	if r.said != "" && !r.unknown {
		needed += lastTry
	}
	if needed < remaining {
		return pause, nil
	}
	if !r.reached {
		return 0, r.failed(ErrUnreachable, "no node can be reached: "+f.message, f)
	}
	code := ErrDeadlineExceeded
	if overloaded {
		code = f.reason
	}
	message := fmt.Sprintf("no answer after %d attempts: %s", r.attempts, f.message)
	if before != "" && before != f.message {
		message += "; before it: " + before
	}
	return 0, r.failed(code, message, f)
}

func (r *retry) failed(code Code, message string, f *failure) *Error {
	err := &Error{
		Code:         code,
		Message:      message,
		Retriable:    f.passes() || f.code == connect.CodeResourceExhausted,
		OutcomeKnown: !r.unknown,
		RetryAfter:   f.retryAfter,
		Violations:   f.violations,
	}
	if code == ErrDeadlineExceeded {
		err.cause = context.DeadlineExceeded
	}
	return err
}

// ended returns the error of a call whose context or client ended first.
func (r *retry) ended(code Code, message string, cause error) *Error {
	return &Error{Code: code, Message: message, OutcomeKnown: !r.unknown, cause: cause}
}

// attempt tries a call at one node. Its context has a deadline.
type attempt func(context.Context, *node) *failure

// try repeats attempts until one succeeds, repeating is no longer safe, or the time is over. The first attempt has `pace`.
func (c *Client) try(ctx context.Context, isRead bool, pace time.Duration, do attempt) error {
	r := &retry{isRead: isRead}
	leader := ""
	for {
		deadline, _ := ctx.Deadline()
		switch {
		case c.router.ctx.Err() != nil:
			return r.ended(ErrClosed, "the client was closed", nil)
		case errors.Is(ctx.Err(), context.Canceled):
			return r.ended(ErrAborted, "the context was cancelled", errors.Join(ctx.Err(), context.Cause(ctx)))
		}
		// After quick failures a silent node must not get the time in which another one would answer.
		attemptCtx, cancel := context.WithTimeout(ctx, pace<<min(r.timeouts, 10))
		r.attempts++
		n, failed := c.router.find(attemptCtx, leader)
		if failed == nil {
			failed = do(attemptCtx, n)
		}
		// A node reports that the time is over a little before the attempt has to end.
		if attemptCtx.Err() != nil || failed != nil && failed.code == connect.CodeDeadlineExceeded {
			r.timeouts++
		}
		cancel()
		leader = ""
		if failed == nil {
			return nil
		}
		if errors.Is(ctx.Err(), context.Canceled) {
			r.unknown = r.unknown || !isRead && !failed.notExecuted
			continue
		}
		if n != nil && c.router.renews(n, failed) {
			continue
		}
		pause, err := r.after(failed, time.Until(deadline))
		if n != nil && failed.leader != "" && failed.passes() && r.hops < hopsMax && (err == nil || r.hops == 0) {
			if leader = c.router.follow(failed.leader, n); leader != "" {
				if r.hops == 0 {
					pause = 0
				}
				r.hops++
				err = nil
			}
		}
		// Also after the last attempt: otherwise the next call would find the same silence.
		if n != nil && failed.passes() {
			c.router.leave(n, failed)
		}
		if err != nil {
			return err
		}
		sleep(ctx, pause)
	}
}

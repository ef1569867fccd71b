package jeton

import (
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Code says why a call was refused or failed, as docs/reference/requests.md and the pages of the operations list it. Codes
// are errors, for errors.Is. Later clusters may return codes that are not listed here.
type Code string

func (c Code) Error() string { return "jeton: " + string(c) }

// Codes of refusals. [Refusal] has their details.
const (
	// ErrNotFound: it doesn't exist, its retention has passed, or the token is forged.
	ErrNotFound Code = "NOT_FOUND"
	// ErrRevoked: it, or something that it belongs to, is revoked or suspended.
	ErrRevoked Code = "REVOKED"
	// ErrExpired: it is past its absolute or idle lifetime.
	ErrExpired Code = "EXPIRED"
	// ErrClientMismatch: the token belongs to another client.
	ErrClientMismatch Code = "CLIENT_MISMATCH"
	// ErrBindingMismatch: the key that the token is bound to was not proved.
	ErrBindingMismatch Code = "BINDING_MISMATCH"
	// ErrIntegrity: the token is genuine, but this store has not issued it. Raise an alarm.
	ErrIntegrity Code = "INTEGRITY"
	// ErrReused: a spent token was presented again.
	ErrReused Code = "REUSED"
	// ErrSuperseded: the client has a newer token already. Nothing is lost, and this doesn't mean theft.
	ErrSuperseded Code = "SUPERSEDED"
	// ErrSpent: the token was already exchanged.
	ErrSpent Code = "SPENT"
	// ErrStaleRequest: the request is older than ten minutes.
	ErrStaleRequest Code = "STALE_REQUEST"
	// ErrNameReused: this request id was used for another request.
	ErrNameReused Code = "NAME_REUSED"
	// ErrAlreadyExists: it exists already.
	ErrAlreadyExists Code = "ALREADY_EXISTS"
	// ErrVersionMismatch: it changed since it was read.
	ErrVersionMismatch Code = "VERSION_MISMATCH"
	// ErrTenantUnknown: there is no such tenant.
	ErrTenantUnknown Code = "TENANT_UNKNOWN"
	// ErrLimitReached: a limit is reached.
	ErrLimitReached Code = "LIMIT_REACHED"
	// ErrCapReached: as many families are active as the cap allows.
	ErrCapReached Code = "CAP_REACHED"
	// ErrSessionDead: the session to bind to has ended, or doesn't exist.
	ErrSessionDead Code = "SESSION_DEAD"
	// ErrSuspended: something that it would belong to is suspended.
	ErrSuspended Code = "SUSPENDED"
	// ErrDigestInUse: the tenant already knows this opaque token: generate another one.
	ErrDigestInUse Code = "DIGEST_IN_USE"
	// ErrHeld: another caller holds the lock.
	ErrHeld Code = "HELD"
	// ErrLost: the lease has ended, and another caller may hold the lock.
	ErrLost Code = "LOST"
	// ErrPreconditionFailed: the values shown are not exactly the record's preconditions.
	ErrPreconditionFailed Code = "PRECONDITION_FAILED"
	// ErrAlready: the record was consumed before.
	ErrAlready Code = "ALREADY"
	// ErrAttemptsExceeded: too many look-ups have found nothing.
	ErrAttemptsExceeded Code = "ATTEMPTS_EXCEEDED"
	// ErrReplay: the proof was presented before.
	ErrReplay Code = "REPLAY"
	// ErrCodeNotFound: the code to make the family from doesn't exist.
	ErrCodeNotFound Code = "CODE_NOT_FOUND"
	// ErrCodePreconditionFailed: the values shown are not exactly that code's preconditions.
	ErrCodePreconditionFailed Code = "CODE_PRECONDITION_FAILED"
	// ErrCodeAlready: that code was consumed before.
	ErrCodeAlready Code = "CODE_ALREADY"
	// ErrCodeExpired: that code is past its lifetime.
	ErrCodeExpired Code = "CODE_EXPIRED"
)

// Codes of failures that only a client finds, and the most frequent ones of nodes. [Error] has their details.
const (
	// ErrUnreachable: no node can be reached.
	ErrUnreachable Code = "UNREACHABLE"
	// ErrDeadlineExceeded: the deadline passed before there was an answer.
	ErrDeadlineExceeded Code = "DEADLINE_EXCEEDED"
	// ErrAborted: the context was cancelled.
	ErrAborted Code = "ABORTED"
	// ErrClosed: the client was closed.
	ErrClosed Code = "CLOSED"
	// ErrInvalidRequest: a field is wrong: see [Error.Violations].
	ErrInvalidRequest Code = "INVALID_REQUEST"
	// ErrUnauthenticated: the client's certificate or API key is missing or unknown.
	ErrUnauthenticated Code = "UNAUTHENTICATED"
	// ErrPermissionDenied: the client lacks the role that the message names.
	ErrPermissionDenied Code = "PERMISSION_DENIED"
	// ErrRateLimited: the family rotates faster than its tenant allows.
	ErrRateLimited Code = "RATE_LIMITED"
	// ErrOverloaded: the node has too much to do, or a limit of callers is reached.
	ErrOverloaded Code = "OVERLOADED"
	// ErrMalformedResponse: the answer breaks the protocol.
	ErrMalformedResponse Code = "MALFORMED_RESPONSE"
	// ErrSealUnreadable: the client can't open what another one has sealed.
	ErrSealUnreadable Code = "SEAL_UNREADABLE"
	// ErrLeaseLost: the lease was lost before the work under it was done.
	ErrLeaseLost Code = "LEASE_LOST"
	// ErrRefreshFailed: the upstream token was not refreshed, here or by the caller that did it for all.
	ErrRefreshFailed Code = "REFRESH_FAILED"
)

// Refusal is the error of a call that the cluster has judged and refused. Repeating the call doesn't help. Fields that don't
// belong to its code are zero.
type Refusal struct {
	Code    Code
	Message string
	// Position at which this was decided, or up to which was read.
	Position uint64
	// Revoked says what revoked, ended or suspended it.
	Revoked *Revocation
	// ExpiresAt and IdleExpiresAt are the ends of the two lifetimes of what has expired.
	ExpiresAt, IdleExpiresAt time.Time
	// Reuse says how a spent token was reused.
	Reuse *Reuse
	// CurrentVersion is the one that a change has to name.
	CurrentVersion uint64
	// HeadGeneration is that of the family's newest token.
	HeadGeneration uint64
	// Limit is the name of the limit that is reached, and LimitMax its value.
	Limit    string
	LimitMax uint64
	// ConsumedAt is when the record was consumed, and Family what was made from it, if known.
	ConsumedAt time.Time
	Family     FamilyID
	// RetryAfter is how long to wait before the next look-up.
	RetryAfter time.Duration
	// Holder has the lock, and Remaining is the time until its lease ends, unless it is renewed.
	Holder    string
	Remaining time.Duration
	// Step is the index of the refused step, if this was a transaction.
	Step int
}

func (r *Refusal) Error() string {
	return fmt.Sprintf("jeton: refused: %s: %s", string(r.Code), r.Message)
}

// Is makes errors.Is work with codes.
func (r *Refusal) Is(target error) bool { return target == error(r.Code) }

// Revocation is what revoked, ended or suspended something.
type Revocation struct {
	// Cause is FAMILY, TOKEN, REUSE, CUTOFF, REAUTHENTICATION, EVICTED, SESSION, SUSPENSION, ACCESS_TOKEN, CODE_REPLAY or
	// PREDICATE. Later clusters may return others.
	Cause string
	// Position is 0 if a session or family has expired.
	Position uint64
	At       time.Time
	// Reason is the one that was given.
	Reason string
}

// Reuse says how a spent token was reused.
type Reuse struct {
	// Class is PREDECESSOR, RECENT (one of the last four) or ANCESTOR.
	Class string
	// Age is the time since the token was rotated. 0: no longer known.
	Age time.Duration
	// GenerationGap is the number of generations between it and the newest token.
	GenerationGap uint64
	// Revoked says whether this revoked the family.
	Revoked bool
}

// Error is the error of a call that got no usable answer.
type Error struct {
	Code    Code
	Message string
	// Retriable says whether the same call may succeed later.
	Retriable bool
	// OutcomeKnown: the call certainly had no effect. Otherwise it may have one, or still get it: repeat it with its RequestID.
	OutcomeKnown bool
	// RequestID is that of a change: see [WithRequestID].
	RequestID [16]byte
	// RetryAfter is when to retry, if the cluster named a time.
	RetryAfter time.Duration
	// Violations are the fields that were wrong.
	Violations []Violation

	cause error
}

func (e *Error) Error() string { return fmt.Sprintf("jeton: %s: %s", string(e.Code), e.Message) }

// Is makes errors.Is work with codes.
func (e *Error) Is(target error) bool { return target == error(e.Code) }

// Unwrap returns the error of the context that ended the call, for example.
func (e *Error) Unwrap() error { return e.cause }

// Violation is a field that was wrong.
type Violation struct {
	// Field is its path, as in the request.
	Field string
	// Problem says what was wrong, and what to do.
	Problem string
}

func invalid(violations ...Violation) *Error {
	words := convert(violations, func(it Violation) string { return it.Field + ": " + it.Problem })
	return &Error{Code: ErrInvalidRequest, Message: strings.Join(words, "; "), OutcomeKnown: true, Violations: violations}
}

// closed is the error of what was not begun because the client or the view is closed.
func closed(what string) *Error {
	return &Error{Code: ErrClosed, Message: what + " was closed", OutcomeKnown: true}
}

// guarded calls a function of the application, and returns its panic as an error.
func guarded[T any](do func() (T, error)) (result T, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("jeton: the function has panicked: %v", cause)
			slog.Error("jeton: a function of the application has panicked", "stack", string(debug.Stack()))
		}
	}()
	return do()
}

func malformed(what string) *Error {
	return &Error{Code: ErrMalformedResponse, Message: "the answer breaks the protocol: " + what}
}

func refusalOf(it *pb.Refusal, position uint64) *Refusal {
	if it == nil {
		return nil
	}
	refusal := &Refusal{
		Code:           Code(nameOf(it.GetCode(), "CODE_")),
		Message:        it.GetMessage(),
		Position:       position,
		CurrentVersion: it.GetCurrentVersion(),
		HeadGeneration: it.GetHeadGeneration(),
		Limit:          it.GetLimit(),
		LimitMax:       it.GetLimitMax(),
		RetryAfter:     duration(it.GetRetryAfterMs()),
		Holder:         it.GetHeld().GetHolder(),
		Remaining:      duration(it.GetHeld().GetRemainingMs()),
		ConsumedAt:     instant(it.GetAlready().GetAtUnixMs()),
		Family:         familyOf(it.GetAlready().GetFamilyId()),
		ExpiresAt:      instant(it.GetExpired().GetAbsoluteUnixMs()),
		IdleExpiresAt:  instant(it.GetExpired().GetIdleUnixMs()),
	}
	if it.Revoked != nil {
		refusal.Revoked = revocationOf(it.Revoked)
	}
	if it.Reused != nil {
		refusal.Reuse = &Reuse{
			Class:         nameOf(it.Reused.Class, "CLASS_"),
			Age:           duration(it.Reused.GetAgeMs()),
			GenerationGap: it.Reused.GenerationGap,
			Revoked:       it.Reused.Revoked,
		}
	}
	return refusal
}

func revocationOf(it *pb.Revoked) *Revocation {
	return &Revocation{nameOf(it.GetCause(), "CAUSE_"), it.GetPosition(), instant(it.GetAtUnixMs()), it.GetReason()}
}

// nameOf returns the name of an enum's value without the prefix that all have. Values of later releases have only a number.
func nameOf(value fmt.Stringer, prefix string) string {
	return strings.TrimPrefix(value.String(), prefix)
}

// instant returns a time in Unix milliseconds, and the zero time for 0.
func instant(unixMs uint64) time.Time {
	if unixMs == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(unixMs))
}

// duration returns milliseconds as a duration.
func duration(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

// unixMs returns a time in Unix milliseconds, and nothing for the zero time.
func unixMs(at time.Time) *uint64 {
	if at.IsZero() {
		return nil
	}
	return new(uint64(max(0, at.UnixMilli())))
}

// milliseconds returns a duration in milliseconds, and nothing for 0.
func milliseconds(it time.Duration) *uint64 {
	if it == 0 {
		return nil
	}
	return new(uint64(max(0, it.Milliseconds())))
}

// optional returns nothing for the zero value.
func optional[T comparable](it T) *T {
	var zero T
	if it == zero {
		return nil
	}
	return &it
}

package jeton

import (
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Code identifies why a call was refused or failed; see docs/reference/requests.md and the reference page of each
// operation. Code implements error for use with [errors.Is]. Later releases may return codes that are not listed here.
type Code string

// Error implements the error interface.
func (c Code) Error() string { return "jeton: " + string(c) }

// Refusal codes. See [Refusal] for the accompanying details.
const (
	// ErrNotFound means that the object doesn't exist, its retention period has passed, or the token is forged.
	ErrNotFound Code = "NOT_FOUND"
	// ErrRevoked means that the object, or one of its owners such as its subject or session, is revoked or suspended.
	ErrRevoked Code = "REVOKED"
	// ErrExpired means that the object is past its absolute or idle lifetime.
	ErrExpired Code = "EXPIRED"
	// ErrClientMismatch means that the token belongs to another client.
	ErrClientMismatch Code = "CLIENT_MISMATCH"
	// ErrBindingMismatch means that the client did not prove possession of the key that the token is bound to.
	ErrBindingMismatch Code = "BINDING_MISMATCH"
	// ErrIntegrity means that the token is authentic, but the cluster has no record of issuing it. Alert an operator.
	ErrIntegrity Code = "INTEGRITY"
	// ErrReused means that a spent token was presented again.
	ErrReused Code = "REUSED"
	// ErrSuperseded means that the client already has a newer token. The login remains active, and no theft is
	// suspected.
	ErrSuperseded Code = "SUPERSEDED"
	// ErrSpent means that the token was already exchanged.
	ErrSpent Code = "SPENT"
	// ErrStaleRequest means that the request is older than ten minutes.
	ErrStaleRequest Code = "STALE_REQUEST"
	// ErrNameReused means that this request id was used for another request.
	ErrNameReused Code = "NAME_REUSED"
	// ErrAlreadyExists means that the object to create already exists.
	ErrAlreadyExists Code = "ALREADY_EXISTS"
	// ErrVersionMismatch means that the object has changed since it was read.
	ErrVersionMismatch Code = "VERSION_MISMATCH"
	// ErrTenantUnknown means that there is no such tenant.
	ErrTenantUnknown Code = "TENANT_UNKNOWN"
	// ErrLimitReached means that the write would exceed the limit named in [Refusal.Limit].
	ErrLimitReached Code = "LIMIT_REACHED"
	// ErrCapReached means that the number of active families has reached the [FamilyCap].
	ErrCapReached Code = "CAP_REACHED"
	// ErrSessionDead means that the session to bind to has ended, or doesn't exist.
	ErrSessionDead Code = "SESSION_DEAD"
	// ErrSuspended means that an owner of the new object, such as its subject or client, is suspended.
	ErrSuspended Code = "SUSPENDED"
	// ErrDigestInUse means that the opaque token already exists in the tenant. Generate another token.
	ErrDigestInUse Code = "DIGEST_IN_USE"
	// ErrHeld means that another caller holds the lock.
	ErrHeld Code = "HELD"
	// ErrLost means that the lease has ended, and another caller may hold the lock.
	ErrLost Code = "LOST"
	// ErrPreconditionFailed means that the presented values don't match the record's preconditions.
	ErrPreconditionFailed Code = "PRECONDITION_FAILED"
	// ErrAlready means that the record was consumed before.
	ErrAlready Code = "ALREADY"
	// ErrAttemptsExceeded means that too many lookups have presented a key that doesn't exist, which suggests guessing.
	ErrAttemptsExceeded Code = "ATTEMPTS_EXCEEDED"
	// ErrReplay means that a single-use [Proof], such as a DPoP proof, was already used.
	ErrReplay Code = "REPLAY"
	// ErrCodeNotFound means that the record in [NewFamily.Code] doesn't exist.
	ErrCodeNotFound Code = "CODE_NOT_FOUND"
	// ErrCodePreconditionFailed means that the presented values don't match the preconditions of the record in
	// [NewFamily.Code].
	ErrCodePreconditionFailed Code = "CODE_PRECONDITION_FAILED"
	// ErrCodeAlready means that the record in [NewFamily.Code] was already consumed.
	ErrCodeAlready Code = "CODE_ALREADY"
	// ErrCodeExpired means that the record in [NewFamily.Code] has expired.
	ErrCodeExpired Code = "CODE_EXPIRED"
)

// Codes of an [Error]. This list has the codes that the client library generates, and the most common codes that nodes
// return.
const (
	// ErrUnreachable means that no node can be reached.
	ErrUnreachable Code = "UNREACHABLE"
	// ErrDeadlineExceeded means that the deadline passed before a response arrived.
	ErrDeadlineExceeded Code = "DEADLINE_EXCEEDED"
	// ErrAborted means that the context was cancelled.
	ErrAborted Code = "ABORTED"
	// ErrClosed means that the client was closed.
	ErrClosed Code = "CLOSED"
	// ErrInvalidRequest means that an argument is invalid. See [Error.Violations].
	ErrInvalidRequest Code = "INVALID_REQUEST"
	// ErrUnauthenticated means that the client's certificate or API key is missing or unknown.
	ErrUnauthenticated Code = "UNAUTHENTICATED"
	// ErrPermissionDenied means that the client lacks the role that the message names.
	ErrPermissionDenied Code = "PERMISSION_DENIED"
	// ErrRateLimited means that the family rotates faster than its tenant allows.
	ErrRateLimited Code = "RATE_LIMITED"
	// ErrOverloaded means that the node is overloaded, or that the caller has reached one of its usage limits.
	ErrOverloaded Code = "OVERLOADED"
	// ErrMalformedResponse means that the response violates the protocol.
	ErrMalformedResponse Code = "MALFORMED_RESPONSE"
	// ErrSealUnreadable means that a sealed value can't be decrypted.
	ErrSealUnreadable Code = "SEAL_UNREADABLE"
	// ErrLeaseLost means that a lease ended before the work that it guards had finished.
	ErrLeaseLost Code = "LEASE_LOST"
	// ErrRefreshFailed means that a [Vault] failed to refresh an upstream token, in this process or another.
	ErrRefreshFailed Code = "REFRESH_FAILED"
)

// Refusal is the error for a call that the cluster has evaluated and refused. Retrying doesn't help. Fields that don't
// apply to the code are zero.
type Refusal struct {
	// Code is the machine-readable cause.
	Code Code
	// Message describes the cause for a human reader.
	Message string
	// Position is the position at which the write was refused or the read was served.
	Position uint64
	// Revoked describes the revocation or suspension that caused the refusal.
	Revoked *Revocation
	// ExpiresAt and IdleExpiresAt are the absolute and idle expiry times of the expired object.
	ExpiresAt, IdleExpiresAt time.Time
	// Reuse describes how a spent token was reused.
	Reuse *Reuse
	// CurrentVersion is the object's version after a version mismatch.
	CurrentVersion uint64
	// HeadGeneration is the generation of the family's newest token.
	HeadGeneration uint64
	// Limit is the name of the limit that is reached, and LimitMax its value.
	Limit    string
	LimitMax uint64
	// ConsumedAt is when the record was consumed. Family is the family created from the record, if known.
	ConsumedAt time.Time
	Family     FamilyID
	// RetryAfter is how long to wait before looking up another record, if the code is [ErrAttemptsExceeded].
	RetryAfter time.Duration
	// Holder is the lock's current holder. Remaining is the time until its lease expires, unless it is renewed.
	Holder    string
	Remaining time.Duration
	// Step is the index of the refused step, if this was a transaction.
	Step int
}

// Error implements the error interface.
func (r *Refusal) Error() string {
	return fmt.Sprintf("jeton: refused: %s: %s", string(r.Code), r.Message)
}

// Is reports whether target is the refusal's [Code].
func (r *Refusal) Is(target error) bool { return target == error(r.Code) }

// Revocation describes why and when an object was revoked, ended or suspended.
type Revocation struct {
	// Cause is FAMILY, TOKEN, REUSE, CUTOFF, REAUTHENTICATION, EVICTED, SESSION, SUSPENSION, ACCESS_TOKEN, CODE_REPLAY or
	// PREDICATE. Later clusters may return others.
	Cause string
	// Position is the position of the revocation, or 0 if a session or family has expired.
	Position uint64
	// At is the time of the revocation.
	At time.Time
	// Reason is the text supplied with the revocation.
	Reason string
}

// Reuse describes how a spent token was reused.
type Reuse struct {
	// Class describes how old the reused token is: PREDECESSOR (directly before the newest token), RECENT (one of the last
	// four tokens) or ANCESTOR (any older token).
	Class string
	// Age is the time since the token was rotated, or 0 if that is no longer known.
	Age time.Duration
	// GenerationGap is the number of generations between the reused token and the newest token.
	GenerationGap uint64
	// Revoked reports whether the reuse revoked the family.
	Revoked bool
}

// Error is the error for a call that was invalid or received no usable response.
type Error struct {
	// Code is the machine-readable cause.
	Code Code
	// Message describes the cause for a human reader.
	Message string
	// Retriable reports whether the same call may succeed later.
	Retriable bool
	// OutcomeKnown is true if the call is known to have had no effect. If it is false, the write may have been applied
	// or may be applied later, so retry it with its RequestID.
	OutcomeKnown bool
	// RequestID identifies the failed write. Pass it to [WithRequestID] to retry safely.
	RequestID [16]byte
	// RetryAfter is the delay that the cluster requested before a retry, or 0.
	RetryAfter time.Duration
	// Violations lists the invalid fields.
	Violations []Violation

	cause error
}

// Error implements the error interface.
func (e *Error) Error() string { return fmt.Sprintf("jeton: %s: %s", string(e.Code), e.Message) }

// Is reports whether target is the error's [Code].
func (e *Error) Is(target error) bool { return target == error(e.Code) }

// Unwrap returns the underlying cause, such as a context error, or nil.
func (e *Error) Unwrap() error { return e.cause }

// Violation describes an invalid field of a request.
type Violation struct {
	// Field is the path of the field in the request.
	Field string
	// Problem describes what is wrong and how to correct it.
	Problem string
}

func invalidRequest(violations ...Violation) *Error {
	messages := mapSlice(violations, func(violation Violation) string { return violation.Field + ": " + violation.Problem })
	return &Error{Code: ErrInvalidRequest, Message: strings.Join(messages, "; "), OutcomeKnown: true, Violations: violations}
}

// closedError returns the error for an operation on a closed client or view.
func closedError(description string) *Error {
	return &Error{Code: ErrClosed, Message: description + " was closed", OutcomeKnown: true}
}

// callRecovering calls an application callback, and converts a panic into an error.
func callRecovering[T any](fn func() (T, error)) (result T, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("jeton: the function has panicked: %v", cause)
			slog.Error("jeton: a function of the application has panicked", "stack", string(debug.Stack()))
		}
	}()
	return fn()
}

func malformedResponse(description string) *Error {
	return &Error{Code: ErrMalformedResponse, Message: "the response violates the protocol: " + description}
}

func decodeRefusal(message *pb.Refusal, position uint64) *Refusal {
	if message == nil {
		return nil
	}
	refusal := &Refusal{
		Code:           Code(enumName(message.GetCode(), "CODE_")),
		Message:        message.GetMessage(),
		Position:       position,
		CurrentVersion: message.GetCurrentVersion(),
		HeadGeneration: message.GetHeadGeneration(),
		Limit:          message.GetLimit(),
		LimitMax:       message.GetLimitMax(),
		RetryAfter:     durationFromMs(message.GetRetryAfterMs()),
		Holder:         message.GetHeld().GetHolder(),
		Remaining:      durationFromMs(message.GetHeld().GetRemainingMs()),
		ConsumedAt:     timeFromUnixMs(message.GetAlready().GetAtUnixMs()),
		Family:         decodeFamilyID(message.GetAlready().GetFamilyId()),
		ExpiresAt:      timeFromUnixMs(message.GetExpired().GetAbsoluteUnixMs()),
		IdleExpiresAt:  timeFromUnixMs(message.GetExpired().GetIdleUnixMs()),
	}
	if message.Revoked != nil {
		refusal.Revoked = decodeRevocation(message.Revoked)
	}
	if message.Reused != nil {
		refusal.Reuse = &Reuse{
			Class:         enumName(message.Reused.Class, "CLASS_"),
			Age:           durationFromMs(message.Reused.GetAgeMs()),
			GenerationGap: message.Reused.GenerationGap,
			Revoked:       message.Reused.Revoked,
		}
	}
	return refusal
}

func decodeRevocation(revocation *pb.Revoked) *Revocation {
	return &Revocation{enumName(revocation.GetCause(), "CAUSE_"), revocation.GetPosition(), timeFromUnixMs(revocation.GetAtUnixMs()), revocation.GetReason()}
}

// enumName returns the name of an enum value without its common prefix. For an unknown value, it returns the number.
func enumName(value fmt.Stringer, prefix string) string {
	return strings.TrimPrefix(value.String(), prefix)
}

// timeFromUnixMs converts Unix milliseconds to a time. It returns the zero time for 0.
func timeFromUnixMs(unixMs uint64) time.Time {
	if unixMs == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(unixMs))
}

// durationFromMs returns milliseconds as a duration.
func durationFromMs(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

// unixMs converts a time to Unix milliseconds. It returns nil for the zero time.
func unixMs(at time.Time) *uint64 {
	if at.IsZero() {
		return nil
	}
	return new(uint64(max(0, at.UnixMilli())))
}

// milliseconds converts a duration to milliseconds. It returns nil for 0.
func milliseconds(interval time.Duration) *uint64 {
	if interval == 0 {
		return nil
	}
	return new(uint64(max(0, interval.Milliseconds())))
}

// optional returns a pointer to the value, or nil for the zero value.
func optional[T comparable](value T) *T {
	var zero T
	if value == zero {
		return nil
	}
	return &value
}

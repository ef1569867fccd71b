package jeton

import (
	"context"
	"errors"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// failure describes a failed attempt, whether a node reported the failure or the client detected it.
type failure struct {
	code connect.Code
	// reason is the error code that the node reported. It is empty if the client detected the failure itself.
	reason  Code
	message string
	// unsent is true if no node can have received the request.
	unsent bool
	// notExecuted is true if the request is known to have had no effect.
	notExecuted bool
	retryAfter  time.Duration
	violations  []Violation
	// leader is the client address of the leading node, if the failure names it.
	leader string
}

// unsentFailure returns the failure for a request that was never sent.
func unsentFailure(reason string) *failure {
	return &failure{code: connect.CodeUnavailable, message: reason, unsent: true, notExecuted: true}
}

// connectionFailure returns the failure for a request whose connection broke before the response arrived.
func connectionFailure(reason string) *failure {
	return &failure{code: connect.CodeUnavailable, message: reason}
}

// timeoutFailure returns the failure for an attempt that timed out.
func timeoutFailure(sent bool) *failure {
	return &failure{code: connect.CodeDeadlineExceeded, message: "no response in time", notExecuted: !sent}
}

// isTransient reports whether a retry may succeed, either later or on another node.
func (f *failure) isTransient() bool {
	return f.code == connect.CodeUnavailable || f.code == connect.CodeDeadlineExceeded || f.code == connect.CodeCanceled
}

// isClientRejected reports whether the node was reachable but refused to serve the client, either because of the
// client's credentials or because the node has not started yet.
func (f *failure) isClientRejected() bool {
	return f.reason == "NOT_STARTED" || f.reason == ErrUnauthenticated || f.reason == ErrPermissionDenied
}

// decodeFailure decodes the failure of one pipelined operation.
func decodeFailure(message *pb.Failure) *failure {
	attemptErr := &failure{
		code:        connect.Code(message.Code),
		reason:      Code(message.Reason),
		message:     message.Message,
		notExecuted: message.NotExecuted,
		retryAfter:  durationFromMs(message.GetRetryAfterMs()),
		leader:      message.Metadata["leader"],
	}
	for _, violation := range message.Violations {
		attemptErr.violations = append(attemptErr.violations, Violation{violation.Field, violation.Description})
	}
	return attemptErr
}

// streamFailure converts the error of a gRPC stream or unary call to a failure, including its error details.
func streamFailure(err error) *failure {
	var status *connect.Error
	if !errors.As(err, &status) || !connect.IsWireError(err) {
		if errors.Is(err, context.DeadlineExceeded) {
			return timeoutFailure(true)
		}
		return connectionFailure(err.Error())
	}

	attemptErr := &failure{code: status.Code(), message: status.Message()}
	for _, detail := range status.Details() {
		value, _ := detail.Value() // Ignore a malformed detail, because the status is usable without it.
		switch typed := value.(type) {
		case *errdetails.ErrorInfo:
			attemptErr.reason = Code(typed.Reason)
			attemptErr.leader = typed.Metadata["leader"]
			attemptErr.notExecuted = typed.Metadata["not_executed"] == "true"
		case *errdetails.RetryInfo:
			attemptErr.retryAfter = typed.RetryDelay.AsDuration()
		case *errdetails.BadRequest:
			for _, violation := range typed.FieldViolations {
				attemptErr.violations = append(attemptErr.violations, Violation{violation.Field, violation.Description})
			}
		}
	}

	if attemptErr.reason == "" && (attemptErr.code == connect.CodeUnauthenticated || attemptErr.code == connect.CodePermissionDenied) {
		attemptErr.reason = Code(strings.ToUpper(attemptErr.code.String())) // A proxy sent the status.
	}
	return attemptErr
}

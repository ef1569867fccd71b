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

// failure is what an attempt got instead of an answer, whether a node sent it or the client noticed it.
type failure struct {
	code connect.Code
	// reason is empty if no node sent this.
	reason  Code
	message string
	// unsent: no node can have received the request.
	unsent bool
	// notExecuted: it certainly had no effect.
	notExecuted bool
	retryAfter  time.Duration
	violations  []Violation
	// leader is the client address of the leading node, if the failure names it.
	leader string
}

// unsent is the failure of a request that never left.
func unsent(why string) *failure {
	return &failure{code: connect.CodeUnavailable, message: why, unsent: true, notExecuted: true}
}

// lost is the failure of a request whose connection broke before the answer.
func lost(why string) *failure {
	return &failure{code: connect.CodeUnavailable, message: why}
}

// late is the failure of an attempt whose time is over.
func late(sent bool) *failure {
	return &failure{code: connect.CodeDeadlineExceeded, message: "no answer in time", notExecuted: !sent}
}

// passes says whether the same node may serve the call later, or another one now.
func (f *failure) passes() bool {
	return f.code == connect.CodeUnavailable || f.code == connect.CodeDeadlineExceeded || f.code == connect.CodeCanceled
}

// refusedTo says whether a node doesn't serve this client, or not yet.
func (f *failure) refusedTo() bool {
	return f.reason == "NOT_STARTED" || f.reason == ErrUnauthenticated || f.reason == ErrPermissionDenied
}

// failureOf returns the failure of one operation.
func failureOf(it *pb.Failure) *failure {
	failed := &failure{
		code:        connect.Code(it.Code),
		reason:      Code(it.Reason),
		message:     it.Message,
		notExecuted: it.NotExecuted,
		retryAfter:  duration(it.GetRetryAfterMs()),
		leader:      it.Metadata["leader"],
	}
	for _, violation := range it.Violations {
		failed.violations = append(failed.violations, Violation{violation.Field, violation.Description})
	}
	return failed
}

// failureOfStream returns the failure that ended a stream or a single call.
func failureOfStream(err error) *failure {
	var status *connect.Error
	if !errors.As(err, &status) || !connect.IsWireError(err) {
		if errors.Is(err, context.DeadlineExceeded) {
			return late(true)
		}
		return lost(err.Error())
	}
	failed := &failure{code: status.Code(), message: status.Message()}
	for _, detail := range status.Details() {
		value, _ := detail.Value() // Without a detail, the status itself is still valid.
		switch it := value.(type) {
		case *errdetails.ErrorInfo:
			failed.reason = Code(it.Reason)
			failed.leader = it.Metadata["leader"]
			failed.notExecuted = it.Metadata["not_executed"] == "true"
		case *errdetails.RetryInfo:
			failed.retryAfter = it.RetryDelay.AsDuration()
		case *errdetails.BadRequest:
			for _, violation := range it.FieldViolations {
				failed.violations = append(failed.violations, Violation{violation.Field, violation.Description})
			}
		}
	}
	if failed.reason == "" && (failed.code == connect.CodeUnauthenticated || failed.code == connect.CodePermissionDenied) {
		failed.reason = Code(strings.ToUpper(failed.code.String())) // From a proxy.
	}
	return failed
}

package jeton

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"reflect"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// step is a write that has not been sent yet. Calling it returns the request for the given tenant, and a function that
// decodes the response. [Tenant] sends a step as a separate request, and [Branch] adds it to a transaction.
type step[A any] func(*Tenant) (proto.Message, func(proto.Message) (A, error), error)

// newStep builds a step from a request and a response decoder. The decoder is not called for refusals.
func newStep[R proto.Message, A any](request proto.Message, decode func(R) A) step[A] {
	return func(*Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		return request, func(response proto.Message) (A, error) { return decode(response.(R)), nil }, nil
	}
}

// invalidStep returns a step that fails with the violation before anything is sent.
func invalidStep[A any](violation Violation) step[A] {
	return func(*Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		return nil, nil, invalidRequest(violation)
	}
}

// rejectedIf adds an argument check to the step. If isInvalid is true, the step fails on a strict tenant, whereas on a
// non-strict tenant it logs a warning and still runs.
func (s step[A]) rejectedIf(isInvalid bool, warned *sync.Once, mistake Violation) step[A] {
	return func(t *Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		if isInvalid && t.rejectOrWarn(warned, invalidRequest(mistake)) {
			return nil, nil, invalidRequest(mistake)
		}
		return s(t)
	}
}

// execute runs a step outside a transaction, and returns its decoded result.
func execute[A any](ctx context.Context, t *Tenant, write step[A]) (A, error) {
	var none A
	request, decode, err := write(t)
	if err != nil {
		return none, err
	}
	response, err := t.send(ctx, request, 0)
	if err != nil {
		return none, err
	}
	return decode(response)
}

// call sends a request with the default attempt timeout, and returns the response as type R.
func call[R proto.Message](ctx context.Context, t *Tenant, request proto.Message) (R, error) {
	return callWithAttemptTimeout[R](ctx, t, request, 0)
}

// callWithAttemptTimeout sends a request with a custom timeout for the first attempt.
func callWithAttemptTimeout[R proto.Message](ctx context.Context, t *Tenant, request proto.Message, attemptTimeout time.Duration) (R, error) {
	response, err := t.send(ctx, request, attemptTimeout)
	typed, _ := response.(R)
	return typed, err
}

// ReadOption sets the consistency of a read. By default, a read is linearizable: it sees every write acknowledged
// before the call.
type ReadOption func(*pb.Consistency)

// AtLeast makes a read see all writes up to a position, such as the position of your own write.
func AtLeast(position uint64) ReadOption {
	return func(consistency *pb.Consistency) {
		consistency.Level = &pb.Consistency_AtLeastPosition{AtLeastPosition: position}
	}
}

// MaxAge lets any node serve a read from local data that is at most age old. The maximum is one minute.
func MaxAge(age time.Duration) ReadOption {
	return func(consistency *pb.Consistency) {
		consistency.Level = &pb.Consistency_BoundedMaxAgeMs{BoundedMaxAgeMs: uint64(age.Milliseconds())}
	}
}

func consistency(options []ReadOption) *pb.Consistency {
	var last *pb.Consistency
	for _, option := range options {
		consistency := new(pb.Consistency)
		option(consistency)
		if last != nil && reflect.TypeOf(consistency.Level) != reflect.TypeOf(last.Level) {
			return nil // A request can't carry both AtLeast and MaxAge. A linearizable read satisfies both.
		}
		last = consistency
	}
	return last
}

// paginate iterates over a listing. It fetches pages as they are needed.
func paginate[T any](fetch func(pageToken string) ([]T, string, error)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for token, more := "", true; more; more = token != "" {
			items, next, err := fetch(token)
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			for _, item := range items {
				if !yield(item, nil) {
					return
				}
			}
			token = next
		}
	}
}

// send sends a request over the client's shared stream, and returns the response. A refusal is returned as an error. If
// attemptTimeout is 0, the first attempt uses [Config.AttemptTimeout].
func (t *Tenant) send(ctx context.Context, request proto.Message, attemptTimeout time.Duration) (proto.Message, error) {
	id, ok := ctx.Value(requestIDKey{}).(*requestID)
	if !ok || id.id == [16]byte{} {
		id = new(requestID)
		_, _ = rand.Read(id.id[:]) // rand.Read never fails.
	}

	o, err := encodeRequest(t.name, request, id.id)
	if err != nil {
		return nil, err
	}
	if parent := t.client.config.Traceparent; parent != nil {
		o.Traceparent = strings.ToValidUTF8(parent(ctx), "")
	}

	response, err := t.client.call(ctx, o, attemptTimeout)
	if err == nil {
		err = refusalIn(response)
		if isReused := errors.Is(err, ErrNameReused); isReused && id.hasResponse.Load() {
			// An earlier write with this context's request id has completed, and the cluster reports that the current write is
			// not a retry of it. The caller has merely reused the context, so resend the write with a random id.
			return t.send(withoutRequestID(ctx), request, attemptTimeout)
		} else if !isReused && o.name != nil && !errors.Is(err, ErrMalformedResponse) {
			id.hasResponse.Store(true)
		}
	}

	// These refusals indicate a mistake in the application, not in the user's token. A strict tenant returns them as an
	// *Error, so that the application doesn't report them as invalid_grant.
	if refusal, ok := err.(*Refusal); ok && (refusal.Code == ErrTenantUnknown || refusal.Code == ErrNameReused || refusal.Code == ErrStaleRequest) {
		if t.rejectOrWarn(&warnedOfRefusal, refusal) {
			err = &Error{Code: refusal.Code, Message: refusal.Message, OutcomeKnown: refusal.Code != ErrStaleRequest}
		}
	}

	if callErr, ok := err.(*Error); ok && o.name != nil {
		callErr.RequestID = id.id
	}
	if err != nil {
		return nil, err
	}
	return response, nil
}

// encodeRequest wraps a request in a pipeline operation, and fills in the tenant and, for a write, the request id. It
// fails if the request can't be serialized.
func encodeRequest(tenant string, request proto.Message, id [16]byte) (*operation, error) {
	message := request.ProtoReflect()
	fields := message.Descriptor().Fields()
	message.Set(fields.ByName("tenant"), protoreflect.ValueOfString(tenant))

	o := &operation{Operation: new(pb.Operation), startedAt: monotonic()}
	if field := fields.ByName("request"); field != nil {
		o.name = &pb.RequestName{Id: id[:]}
		message.Set(field, protoreflect.ValueOfMessage(o.name.ProtoReflect()))
	}

	setOneof(o.Operation, "request", request)
	if _, err := o.encode(0, 0); err != nil {
		return nil, invalidRequest(Violation{string(message.Descriptor().Name()), err.Error()})
	}
	return o, nil
}

// call sends an operation, with retries, and returns its response.
func (c *Client) call(ctx context.Context, o *operation, attemptTimeout time.Duration) (response proto.Message, err error) {
	ctx, cancel := c.withDeadline(ctx, 0)
	defer cancel()

	err = c.withRetries(ctx, o.name == nil, cmp.Or(attemptTimeout, c.config.AttemptTimeout), func(ctx context.Context, n *node) (attemptErr *failure) {
		response, attemptErr = n.pipe.call(ctx, o)
		return attemptErr
	})
	if err == nil && !isResponseTo(response, getOneof(o.Operation, "request")) {
		return nil, malformedResponse("it belongs to another operation")
	}
	return response, err
}

// withDeadline returns the context for one call. If ctx has no deadline, the call may take [Config.Timeout] plus the
// duration wait. No call may take longer than 10 minutes.
func (c *Client) withDeadline(ctx context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	timeout := callTimeoutMax
	if _, ok := ctx.Deadline(); !ok {
		timeout = min(timeout, c.config.Timeout+wait)
	}
	return context.WithTimeout(ctx, timeout)
}

// refusalIn returns nil if the response reports success, and a [*Refusal] if it reports a refusal. If the response
// reports neither, the error is [ErrMalformedResponse].
func refusalIn(response proto.Message) error {
	position := uint64(0)
	switch typed := response.(type) {
	case interface{ GetPosition() uint64 }:
		position = typed.GetPosition()
	case interface{ GetRead() *pb.ReadMark }:
		position = typed.GetRead().GetPosition()
	}

	if message, ok := response.(interface{ GetRefusal() *pb.Refusal }); ok && message.GetRefusal() != nil {
		return decodeRefusal(message.GetRefusal(), position)
	}

	// A successful response sets its "outcome" field. If its type has no such field, it must have a position.
	message := response.ProtoReflect()
	isDecided := position != 0
	if outcome := message.Descriptor().Oneofs().ByName("outcome"); outcome != nil {
		isDecided = message.WhichOneof(outcome) != nil
	}
	if !isDecided {
		return malformedResponse("it has neither a result nor a refusal")
	}
	return nil
}

// isResponseTo reports whether the message types of a response and a request match, as RotateResponse and RotateRequest
// do.
func isResponseTo(response, request proto.Message) bool {
	return string(proto.MessageName(response)) == strings.TrimSuffix(string(proto.MessageName(request)), "Request")+"Response"
}

// setOneof stores value in the field of a oneof that has value's message type. It panics if there is no such field.
func setOneof(parent proto.Message, oneof protoreflect.Name, value proto.Message) {
	fields := parent.ProtoReflect().Descriptor().Oneofs().ByName(oneof).Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); field.Message() == value.ProtoReflect().Descriptor() {
			parent.ProtoReflect().Set(field, protoreflect.ValueOfMessage(value.ProtoReflect()))
			return
		}
	}
	panic("jeton: " + string(proto.MessageName(value)) + " is not one of " + string(oneof))
}

// getOneof returns the message in a oneof, or nil if the oneof is unset or its field is unknown to this release.
func getOneof(parent proto.Message, oneof protoreflect.Name) proto.Message {
	message := parent.ProtoReflect()
	field := message.WhichOneof(message.Descriptor().Oneofs().ByName(oneof))
	if field == nil || field.Message() == nil {
		return nil
	}
	return message.Get(field).Message().Interface()
}

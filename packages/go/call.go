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

// step is a change, described once: its request in a tenant, and what the response means. A method of [Tenant] performs it
// alone, a method of [Branch] as part of a transaction.
type step[A any] func(*Tenant) (proto.Message, func(proto.Message) (A, error), error)

// changeOf makes a step of a request and of what its response means. Refusals don't reach that function.
func changeOf[R proto.Message, A any](request proto.Message, read func(R) A) step[A] {
	return func(*Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		return request, func(response proto.Message) (A, error) { return read(response.(R)), nil }, nil
	}
}

// invalidStep returns a step that fails with the violation before anything is sent.
func invalidStep[A any](violation Violation) step[A] {
	return func(*Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		return nil, nil, invalid(violation)
	}
}

// rejectedIf returns a step that fails on a strict tenant if its arguments have a mistake.
func (s step[A]) rejectedIf(isMistaken bool, warned *sync.Once, mistake Violation) step[A] {
	return func(t *Tenant) (proto.Message, func(proto.Message) (A, error), error) {
		if isMistaken && t.rejects(warned, invalid(mistake)) {
			return nil, nil, invalid(mistake)
		}
		return s(t)
	}
}

// change performs a step alone.
func change[A any](ctx context.Context, t *Tenant, it step[A]) (A, error) {
	var none A
	request, read, err := it(t)
	if err != nil {
		return none, err
	}
	response, err := t.send(ctx, request, 0)
	if err != nil {
		return none, err
	}
	return read(response)
}

// call sends a request whose response needs no further checks.
func call[R proto.Message](ctx context.Context, t *Tenant, request proto.Message) (R, error) {
	return paced[R](ctx, t, request, 0)
}

// paced is call with the time for the first attempt.
func paced[R proto.Message](ctx context.Context, t *Tenant, request proto.Message, pace time.Duration) (R, error) {
	response, err := t.send(ctx, request, pace)
	typed, _ := response.(R)
	return typed, err
}

// ReadOption says how fresh a read must be. By default, it sees everything that was acknowledged before the call.
type ReadOption func(*pb.Consistency)

// AtLeast makes a read see everything up to a position, such as that of your own change.
func AtLeast(position uint64) ReadOption {
	return func(it *pb.Consistency) { it.Level = &pb.Consistency_AtLeastPosition{AtLeastPosition: position} }
}

// MaxAge lets any node answer by itself, from data of at most this age: up to a minute.
func MaxAge(age time.Duration) ReadOption {
	return func(it *pb.Consistency) {
		it.Level = &pb.Consistency_BoundedMaxAgeMs{BoundedMaxAgeMs: uint64(age.Milliseconds())}
	}
}

func consistency(options []ReadOption) *pb.Consistency {
	var last *pb.Consistency
	for _, option := range options {
		it := new(pb.Consistency)
		option(it)
		if last != nil && reflect.TypeOf(it.Level) != reflect.TypeOf(last.Level) {
			return nil // A request has room for one bound. The default satisfies both.
		}
		last = it
	}
	return last
}

// pages iterates over a listing. It fetches pages as they are needed.
func pages[T any](fetch func(pageToken string) ([]T, string, error)) iter.Seq2[T, error] {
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

// send performs a request of the pipeline for the tenant, and returns refusals as errors. The first attempt has `pace`, or
// the configured time if that is 0.
func (t *Tenant) send(ctx context.Context, request proto.Message, pace time.Duration) (proto.Message, error) {
	name, ok := ctx.Value(requestIDKey{}).(*requestID)
	if !ok || name.id == [16]byte{} {
		name = new(requestID)
		_, _ = rand.Read(name.id[:]) // It never fails.
	}
	o, err := encodeRequest(t.name, request, name.id)
	if err != nil {
		return nil, err
	}
	if parent := t.client.config.Traceparent; parent != nil {
		o.Traceparent = strings.ToValidUTF8(parent(ctx), "")
	}
	response, err := t.client.call(ctx, o, pace)
	if err == nil {
		err = refusalIn(response)
		if isReused := errors.Is(err, ErrNameReused); isReused && name.decided.Load() {
			// The context has outlived the change that it named. Only the cluster can tell a repetition from another change.
			return t.send(unnamed(ctx), request, pace)
		} else if !isReused && o.name != nil && !errors.Is(err, ErrMalformedResponse) {
			name.decided.Store(true)
		}
	}
	if it, ok := err.(*Refusal); ok && (it.Code == ErrTenantUnknown || it.Code == ErrNameReused || it.Code == ErrStaleRequest) {
		if t.rejects(&warnedOfRefusal, it) {
			err = &Error{Code: it.Code, Message: it.Message, OutcomeKnown: it.Code != ErrStaleRequest}
		}
	}
	if failed, ok := err.(*Error); ok && o.name != nil {
		failed.RequestID = name.id
	}
	if err != nil {
		return nil, err
	}
	return response, nil
}

// encodeRequest completes a request. Reads have no id.
func encodeRequest(tenant string, request proto.Message, id [16]byte) (*operation, error) {
	message := request.ProtoReflect()
	fields := message.Descriptor().Fields()
	message.Set(fields.ByName("tenant"), protoreflect.ValueOfString(tenant))
	o := &operation{Operation: new(pb.Operation), began: monotonic()}
	if name := fields.ByName("request"); name != nil {
		o.name = &pb.RequestName{Id: id[:]}
		message.Set(name, protoreflect.ValueOfMessage(o.name.ProtoReflect()))
	}
	wrap(o.Operation, "request", request)
	if _, err := o.encode(0, 0); err != nil {
		return nil, invalid(Violation{string(message.Descriptor().Name()), err.Error()})
	}
	return o, nil
}

// call sends an operation until it is answered.
func (c *Client) call(ctx context.Context, o *operation, pace time.Duration) (response proto.Message, err error) {
	ctx, cancel := c.withDeadline(ctx, 0)
	defer cancel()
	err = c.try(ctx, o.name == nil, cmp.Or(pace, c.config.AttemptTimeout), func(ctx context.Context, n *node) (failed *failure) {
		response, failed = n.pipe.call(ctx, o)
		return failed
	})
	if err == nil && !responds(response, unwrap(o.Operation, "request")) {
		return nil, malformed("it is that of another operation")
	}
	return response, err
}

// withDeadline gives a context the configured timeout and the time of a wait, unless it has a deadline. Ten minutes are the
// maximum.
func (c *Client) withDeadline(ctx context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	timeout := timeoutMax
	if _, ok := ctx.Deadline(); !ok {
		timeout = min(timeout, c.config.Timeout+wait)
	}
	return context.WithTimeout(ctx, timeout)
}

// refusalIn returns the refusal in a response, or an error if the response has no outcome at all.
func refusalIn(response proto.Message) error {
	position := uint64(0)
	switch it := response.(type) {
	case interface{ GetPosition() uint64 }:
		position = it.GetPosition()
	case interface{ GetRead() *pb.ReadMark }:
		position = it.GetRead().GetPosition()
	}
	if it, ok := response.(interface{ GetRefusal() *pb.Refusal }); ok && it.GetRefusal() != nil {
		return refusalOf(it.GetRefusal(), position)
	}
	message, isDecided := response.ProtoReflect(), position != 0
	if outcome := message.Descriptor().Oneofs().ByName("outcome"); outcome != nil {
		isDecided = message.WhichOneof(outcome) != nil
	}
	if !isDecided {
		return malformed("it has neither a result nor a refusal")
	}
	return nil
}

// responds returns whether a response is of the same operation as a request.
func responds(response, request proto.Message) bool {
	return string(proto.MessageName(response)) == strings.TrimSuffix(string(proto.MessageName(request)), "Request")+"Response"
}

// wrap sets a oneof to the field that has messages of the type of `value`.
func wrap(in proto.Message, oneof protoreflect.Name, value proto.Message) {
	fields := in.ProtoReflect().Descriptor().Oneofs().ByName(oneof).Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); field.Message() == value.ProtoReflect().Descriptor() {
			in.ProtoReflect().Set(field, protoreflect.ValueOfMessage(value.ProtoReflect()))
			return
		}
	}
	panic("jeton: " + string(proto.MessageName(value)) + " is not one of " + string(oneof))
}

// unwrap returns the message in a oneof, or nil if there is none that this release knows.
func unwrap(in proto.Message, oneof protoreflect.Name) proto.Message {
	message := in.ProtoReflect()
	field := message.WhichOneof(message.Descriptor().Oneofs().ByName(oneof))
	if field == nil || field.Message() == nil {
		return nil
	}
	return message.Get(field).Message().Interface()
}

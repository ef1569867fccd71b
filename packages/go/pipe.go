package jeton

import (
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

const (
	// batchOperationsMax is how many operations one message may have.
	batchOperationsMax = 1024
	// batchBytesMax is a message size that every node accepts, regardless of its configuration. A larger operation is
	// sent in its own message.
	batchBytesMax = 128 << 10
)

// operation is a request to send over a pipe. Each attempt updates its tag, deadline and age. This needs no lock,
// because only one attempt runs at a time.
type operation struct {
	*pb.Operation
	// name holds the request's id and age. It is nil for reads.
	name *pb.RequestName
	// startedAt is when the first attempt began.
	startedAt time.Duration
}

// encode serializes a PipelineRequest that contains only this operation. Several results can be concatenated into a
// batch, because protobuf decodes concatenated messages as a single merged message.
func (o *operation) encode(tag uint64, remaining time.Duration) ([]byte, error) {
	o.Tag = tag
	o.DeadlineMs = uint64(max(1, remaining.Milliseconds()))
	if o.name != nil {
		o.name.AgeMs = uint64((monotonic() - o.startedAt).Milliseconds())
	}
	return proto.Marshal(&pb.PipelineRequest{Operations: []*pb.Operation{o.Operation}})
}

// pipe multiplexes operations over one stream. The writer sends queued operations in batches. Responses arrive in any
// order, and the reader matches them to pending calls by tag.
type pipe struct {
	stream *connect.BidiStreamForClient[pb.PipelineRequest, pb.PipelineResponse]
	// node is the connection that carries the stream. It is closed when the stream ends.
	node *node
	// wake signals the writer that operations are queued.
	wake chan struct{}

	mu          sync.Mutex
	closeReason *failure
	tag         uint64
	pending     map[uint64]*pendingCall
	queue       []uint64
}

// pendingCall is an operation that waits for its response.
type pendingCall struct {
	operation *operation
	deadline  time.Time
	// result receives exactly one value.
	result chan callResult
	// sentBytes is the encoded size of the operation, or 0 if it has not been sent.
	sentBytes int
}

type callResult struct {
	response proto.Message
	failure  *failure
}

// openPipe opens the operation stream to a node, and waits for the response headers to confirm that the node is
// running. An established TCP connection is not enough, since the kernel accepts connections even for a stopped
// process.
func openPipe(ctx context.Context, n *node) (*pipe, *failure) {
	stop := context.AfterFunc(ctx, n.close)
	const path = "/jeton.v1.PipelineService/Pipeline"
	stream := procedure[pb.PipelineRequest, pb.PipelineResponse](n, path).CallBidiStream(n.ctx)
	// Sending nil sends only the request headers.
	err := stream.Send(nil)
	if header := stream.ResponseHeader(); err == nil && (header.Get("Content-Type") == "" || header.Get("Grpc-Status") != "") {
		_, err = stream.Receive() // Fetch the error with which the node rejected the stream.
	}

	if !stop() {
		return nil, unsentFailure("the node didn't respond in time")
	}
	if err != nil {
		n.close()
		attemptErr := streamFailure(err)
		attemptErr.unsent = attemptErr.reason == ""
		attemptErr.notExecuted = true
		return nil, attemptErr
	}

	p := &pipe{stream: stream, node: n, wake: make(chan struct{}, 1), pending: map[uint64]*pendingCall{}}
	go p.writeLoop()
	go p.readLoop()
	return p, nil
}

// call sends an operation, and waits for its response until the context ends.
func (p *pipe) call(ctx context.Context, o *operation) (proto.Message, *failure) {
	deadline, _ := ctx.Deadline()
	pending := &pendingCall{operation: o, deadline: deadline, result: make(chan callResult, 1)}

	p.mu.Lock()
	if p.closeReason != nil {
		defer p.mu.Unlock()
		return nil, unsentFailure(p.closeReason.message)
	}
	p.tag++
	tag := p.tag
	p.pending[tag] = pending
	p.queue = append(p.queue, tag)
	p.mu.Unlock()

	// Wake the write loop, unless a wake-up is already pending.
	select {
	case p.wake <- struct{}{}:
	default:
	}

	select {
	case got := <-pending.result:
		return got.response, got.failure
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.pending, tag)
		return nil, timeoutFailure(pending.sentBytes > 0)
	}
}

func (p *pipe) writeLoop() {
	for {
		select {
		case <-p.wake:
		case <-p.node.ctx.Done():
			return
		}
		for message := p.nextBatch(); len(message) > 0; message = p.nextBatch() {
			request := new(pb.PipelineRequest)
			request.ProtoReflect().SetUnknown(message) // Protobuf writes these bytes as they are.
			if p.stream.Send(request) != nil {
				return // The read loop receives the error.
			}
		}
	}
}

// nextBatch dequeues and encodes as many operations as fit into one message.
func (p *pipe) nextBatch() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	var message []byte
	for count := 0; len(p.queue) > 0 && count < batchOperationsMax; count++ {
		tag := p.queue[0]
		pending := p.pending[tag]
		if pending == nil { // The call was cancelled or timed out.
			p.queue = p.queue[1:]
			continue
		}

		encoded, _ := pending.operation.encode(tag, time.Until(pending.deadline)) // encodeRequest has checked that it encodes.
		if len(message) > 0 && len(message)+len(encoded) > batchBytesMax {
			break
		}
		p.queue = p.queue[1:]
		pending.sentBytes = len(encoded)
		message = append(message, encoded...)
	}
	return message
}

func (p *pipe) readLoop() {
	for {
		response, err := p.stream.Receive()
		if err != nil {
			p.closeWith(streamFailure(err))
			return
		}
		for _, result := range response.Results {
			got := callResult{response: getOneof(result, "response")}
			if reported := result.GetFailure(); reported != nil {
				got = callResult{failure: decodeFailure(reported)}
			}

			p.mu.Lock()
			pending := p.pending[result.Tag]
			delete(p.pending, result.Tag)
			p.mu.Unlock()
			if pending != nil {
				pending.result <- got
			}
		}
	}
}

// closeWith closes the stream, and fails all pending operations.
func (p *pipe) closeWith(reason *failure) {
	p.node.close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeReason = reason

	largest := 0
	for _, pending := range p.pending {
		largest = max(largest, pending.sentBytes)
	}

	for tag, pending := range p.pending {
		attemptErr := connectionFailure(reason.message)
		if pending.sentBytes == 0 {
			attemptErr = unsentFailure(reason.message)
		} else if reason.code == connect.CodeOutOfRange && pending.sentBytes == largest && largest > batchBytesMax {
			// The node closed the shared stream because this operation was too large.
			message := fmt.Sprintf("the operation has %d bytes, more than a node accepts", largest)
			attemptErr = &failure{code: connect.CodeInvalidArgument, reason: "TOO_LARGE", message: message, notExecuted: true}
		}
		delete(p.pending, tag)
		pending.result <- callResult{failure: attemptErr}
	}
}

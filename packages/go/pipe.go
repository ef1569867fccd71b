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
	// operationsMax is how many operations one message may have.
	operationsMax = 1024
	// messageBytes is what every node accepts, however it is configured. A larger operation gets a message of its own.
	messageBytes = 128 << 10
)

// operation is a request as a stream carries it. Its attempts follow one another, so each can change it.
type operation struct {
	*pb.Operation
	// name is the request's id and age. Nil: it is a read.
	name *pb.RequestName
	// began is when the first attempt began.
	began time.Duration
}

// encode returns a message with this operation. Protobuf reads several messages in a row as one.
func (o *operation) encode(tag uint64, remaining time.Duration) ([]byte, error) {
	o.Tag, o.DeadlineMs = tag, uint64(max(1, remaining.Milliseconds()))
	if o.name != nil {
		o.name.AgeMs = uint64((monotonic() - o.began).Milliseconds())
	}
	return proto.Marshal(&pb.PipelineRequest{Operations: []*pb.Operation{o.Operation}})
}

// pipe carries many operations on one stream. They are answered in any order.
//
//	call -> queue -> all that wait, in one message -> stream
//	     <- slots <- all that came, by their tags  <- stream
type pipe struct {
	stream *connect.BidiStreamForClient[pb.PipelineRequest, pb.PipelineResponse]
	// node is closed when the stream ends.
	node *node
	// wake has a value if the queue isn't empty.
	wake chan struct{}

	mu    sync.Mutex
	ended *failure
	tag   uint64
	slots map[uint64]*slot
	queue []uint64
}

// slot is an operation that waits for its answer.
type slot struct {
	operation *operation
	deadline  time.Time
	// answer gets one value.
	answer chan answer
	// sent is its size once it was sent.
	sent int
}

type answer struct {
	response proto.Message
	failure  *failure
}

// openPipe opens the stream, and waits until the node has accepted it: a stopped process accepts connections, too.
func openPipe(ctx context.Context, n *node) (*pipe, *failure) {
	stop := context.AfterFunc(ctx, n.close)
	const path = "/jeton.v1.PipelineService/Pipeline"
	stream := procedure[pb.PipelineRequest, pb.PipelineResponse](n, path).CallBidiStream(n.ctx)
	err := stream.Send(nil)
	if header := stream.ResponseHeader(); err == nil && (header.Get("Content-Type") == "" || header.Get("Grpc-Status") != "") {
		_, err = stream.Receive() // It returns why the node has not accepted the stream.
	}
	if !stop() {
		return nil, unsent("it didn't answer in time")
	}
	if err != nil {
		n.close()
		failed := failureOfStream(err)
		failed.unsent, failed.notExecuted = failed.reason == "", true
		return nil, failed
	}
	p := &pipe{stream: stream, node: n, wake: make(chan struct{}, 1), slots: map[uint64]*slot{}}
	go p.write()
	go p.read()
	return p, nil
}

// call sends an operation, and waits for its answer until the context ends.
func (p *pipe) call(ctx context.Context, o *operation) (proto.Message, *failure) {
	deadline, _ := ctx.Deadline()
	waiting := &slot{operation: o, deadline: deadline, answer: make(chan answer, 1)}
	p.mu.Lock()
	if p.ended != nil {
		defer p.mu.Unlock()
		return nil, unsent(p.ended.message)
	}
	p.tag++
	tag := p.tag
	p.slots[tag] = waiting
	p.queue = append(p.queue, tag)
	p.mu.Unlock()
	select {
	case p.wake <- struct{}{}:
	default:
	}
	select {
	case got := <-waiting.answer:
		return got.response, got.failure
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.slots, tag)
		return nil, late(waiting.sent > 0)
	}
}

func (p *pipe) write() {
	for {
		select {
		case <-p.wake:
		case <-p.node.ctx.Done():
			return
		}
		for message := p.next(); len(message) > 0; message = p.next() {
			request := new(pb.PipelineRequest)
			request.ProtoReflect().SetUnknown(message) // Protobuf writes these bytes as they are.
			if p.stream.Send(request) != nil {
				return // The reader learns why.
			}
		}
	}
}

// next takes as many operations from the queue as one message may have. While one message is being sent, others gather.
func (p *pipe) next() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	var message []byte
	for count := 0; len(p.queue) > 0 && count < operationsMax; count++ {
		tag := p.queue[0]
		waiting := p.slots[tag]
		if waiting == nil { // Its caller has given up.
			p.queue = p.queue[1:]
			continue
		}
		encoded, _ := waiting.operation.encode(tag, time.Until(waiting.deadline)) // encodeRequest has tried it.
		if len(message) > 0 && len(message)+len(encoded) > messageBytes {
			break
		}
		p.queue = p.queue[1:]
		waiting.sent = len(encoded)
		message = append(message, encoded...)
	}
	return message
}

func (p *pipe) read() {
	for {
		response, err := p.stream.Receive()
		if err != nil {
			p.end(failureOfStream(err))
			return
		}
		for _, result := range response.Results {
			got := answer{response: unwrap(result, "response")}
			if failed := result.GetFailure(); failed != nil {
				got = answer{failure: failureOf(failed)}
			}
			p.mu.Lock()
			waiting := p.slots[result.Tag]
			delete(p.slots, result.Tag)
			p.mu.Unlock()
			if waiting != nil {
				waiting.answer <- got
			}
		}
	}
}

// end ends the stream. Its operations fail.
func (p *pipe) end(why *failure) {
	p.node.close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = why
	largest := 0
	for _, waiting := range p.slots {
		largest = max(largest, waiting.sent)
	}
	for tag, waiting := range p.slots {
		failed := lost(why.message)
		if waiting.sent == 0 {
			failed = unsent(why.message)
		} else if why.code == connect.CodeOutOfRange && waiting.sent == largest && largest > messageBytes {
			// The node ended the stream of all over the size of one.
			message := fmt.Sprintf("the operation has %d bytes, more than a node accepts", largest)
			failed = &failure{code: connect.CodeInvalidArgument, reason: "TOO_LARGE", message: message, notExecuted: true}
		}
		delete(p.slots, tag)
		waiting.answer <- answer{failure: failed}
	}
}

package jeton

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// fakeNode records the operations that it receives, and responds through a handler set by the test.
type fakeNode struct {
	address string
	// status is the response to GetStatus.
	status status
	// mux lets tests register additional procedures.
	mux *http.ServeMux
	// isSweeping simulates a bulk revocation whose events have not all been written yet. While it is true, the node's
	// heartbeat responses report that the revocation feed is incomplete.
	isSweeping atomic.Bool

	mu         sync.Mutex
	handler    operationHandler
	operations []*pb.Operation
}

// operationHandler handles one operation. A nil result sends no response, and an error ends the stream.
type operationHandler func(*pb.Operation) (*pb.OperationResult, error)

func (f *fakeNode) setHandler(with operationHandler) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handler = with
}

func newFakeNode(t *testing.T) *fakeNode {
	mux := http.NewServeMux()
	fake := &fakeNode{mux: mux}
	path := "/jeton.v1.PipelineService/Pipeline"
	mux.Handle(path, connect.NewBidiStreamHandler(path, fake.serve))
	mux.HandleFunc("/admin/v1/ClusterService/GetStatus", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(fake.status)
	})

	server := httptest.NewUnstartedServer(mux)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.CloseClientConnections)
	fake.address = strings.TrimPrefix(server.URL, "http://")
	return fake
}

func (f *fakeNode) serve(_ context.Context, stream *connect.BidiStream[pb.PipelineRequest, pb.PipelineResponse]) error {
	// Sending nil flushes the response headers, which the client waits for.
	if err := stream.Send(nil); err != nil {
		return err
	}

	for {
		request, err := stream.Receive()
		if err != nil {
			return err
		}
		for _, operation := range request.Operations {
			f.mu.Lock()
			f.operations = append(f.operations, operation)
			handler := f.handler
			f.mu.Unlock()

			result, err := handler(operation)
			if err != nil {
				return err
			}
			if result != nil {
				result.Tag = operation.Tag
				if err := stream.Send(&pb.PipelineResponse{Results: []*pb.OperationResult{result}}); err != nil {
					return err
				}
			}
		}
	}
}

func (f *fakeNode) received() []*pb.Operation {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.operations
}

func failWith(with *pb.Failure) operationHandler {
	return func(*pb.Operation) (*pb.OperationResult, error) {
		return &pb.OperationResult{Response: &pb.OperationResult_Failure{Failure: with}}, nil
	}
}

func acceptPut(*pb.Operation) (*pb.OperationResult, error) {
	put := &pb.PutRecordResponse{Position: 2048, Version: 1}
	return &pb.OperationResult{Response: &pb.OperationResult_PutRecord{PutRecord: put}}, nil
}

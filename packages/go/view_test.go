package jeton

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func TestWaitingForAFreshViewReportsTheConnectionError(t *testing.T) {
	view := newTestTenant(t, Config{Endpoints: []string{"127.0.0.1:1"}}).View(ViewOptions{})
	defer view.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := view.Fresh(ctx, 0); err == nil || !strings.Contains(err.Error(), "connection refused") {
		t.Errorf("it doesn't say that the node is unreachable: %v", err)
	}
}

func TestViewRejectsUnpairedSurrogate(t *testing.T) {
	view := &View{options: ViewOptions{AllowStale: true}}
	if err := view.Check(Claims{Device: "phone\xed\xa0\xbd"}); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("no revocation could name this device: %v", err)
	}
}

func TestSuspendingAnAllZeroFamilyIDDoesNotSuspendTheTenant(t *testing.T) {
	zeros := &pb.SuspendedRoot{Root: &pb.SuspendedRoot_FamilyId{FamilyId: make([]byte, 16)}}
	index := revocationIndex{entries: map[revocationKey]revocationEntry{}}
	index.apply(&pb.RevocationEvent{Changes: []*pb.RevocationChange{{Change: &pb.RevocationChange_Suspended{Suspended: zeros}}}})
	if denied := index.check(Claims{Subject: "alice", Client: "web"}); denied != nil {
		t.Errorf("alice is denied: %v", denied)
	}
}

// serveFeed makes the fake node serve a revocation feed with an empty snapshot. The node sends the given messages to
// each watch, and then responds to the watch's heartbeats.
func (f *fakeNode) serveFeed(messages ...*pb.WatchResponse) {
	at := &pb.FeedPosition{Position: 1}
	const snapshots, watches = "/jeton.v1.WatchService/SnapshotRevocations", "/jeton.v1.WatchService/Watch"
	f.mux.Handle(snapshots, connect.NewServerStreamHandler(snapshots, func(
		_ context.Context, _ *connect.Request[pb.SnapshotRevocationsRequest], to *connect.ServerStream[pb.SnapshotRevocationsResponse],
	) error {
		return to.Send(&pb.SnapshotRevocationsResponse{CompleteAt: at})
	}))

	f.mux.Handle(watches, connect.NewBidiStreamHandler(watches, func(
		_ context.Context, stream *connect.BidiStream[pb.WatchRequest, pb.WatchResponse],
	) error {
		for _, message := range messages {
			_ = stream.Send(message)
		}
		for {
			request, err := stream.Receive()
			if err != nil {
				return err
			}
			if probe := request.GetProbe(); probe != nil {
				echo := &pb.WatchEcho{
					Nonce: probe.Nonce, At: at, Incomplete: f.isSweeping.Load(),
					HorizonUnixMs: 5000, HorizonPosition: 50, FormedUnixMs: 6000,
				}
				_ = stream.Send(&pb.WatchResponse{Response: &pb.WatchResponse_Echo{Echo: echo}})
			}
		}
	}))
}

func TestViewRejectsTokenOlderThanItsHistory(t *testing.T) {
	node := newFakeNode(t)
	ended := &pb.RevocationChange{Change: &pb.RevocationChange_SessionEnded{SessionEnded: "ended"}}
	event := &pb.RevocationEvent{At: &pb.FeedPosition{Position: 1}, Changes: []*pb.RevocationChange{ended}}
	node.serveFeed(&pb.WatchResponse{Response: &pb.WatchResponse_Event{Event: event}})

	view := newTestTenant(t, Config{Endpoints: []string{node.address}, Timeout: 30 * time.Second}).View(ViewOptions{AllowStale: true})
	defer view.Close()
	if err := view.Fresh(t.Context(), 0); err != nil {
		t.Fatal(err)
	}

	// The fake node's history starts at 5000 ms and position 50, and its cluster was created at 6000 ms.
	for claims, expected := range map[Claims]error{
		{IssuedAt: time.UnixMilli(4999)}:               ErrStale,
		{IssuedAt: time.UnixMilli(5000)}:               nil,
		{IssuedAt: time.UnixMilli(5999), Position: 50}: ErrStale,
		{IssuedAt: time.UnixMilli(6000), Position: 49}: nil,
		{Position: 49}:                   ErrStale,
		{Position: 50}:                   nil,
		{Position: 49, Session: "ended"}: ErrRevoked,
		{Subject: "alice"}:               nil,
	} {
		if err := view.Check(claims); !errors.Is(err, expected) {
			t.Errorf("%+v: %v instead of %v", claims, err, expected)
		}
	}
}

func TestViewLoadsButStaysStaleWhileRevocationEventsArePending(t *testing.T) {
	node := newFakeNode(t)
	node.isSweeping.Store(true)
	node.serveFeed()
	view := newTestTenant(t, Config{Endpoints: []string{node.address}, Timeout: 30 * time.Second}).View(ViewOptions{AllowStale: true})
	defer view.Close()
	for deadline := time.Now().Add(30 * time.Second); view.Check(Claims{Subject: "alice"}) != nil; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the view has not loaded")
		}
	}

	expired, cancel := context.WithCancel(t.Context())
	cancel()
	if view.Fresh(expired, 0) == nil {
		t.Error("the view is fresh during a sweep")
	}

	node.isSweeping.Store(false)
	if err := view.Fresh(t.Context(), 0); err != nil {
		t.Error(err)
	}
}

func TestViewAcceptsNoTokenBeforeFirstHeartbeatResponse(t *testing.T) {
	view := &View{options: ViewOptions{AllowStale: true}}
	view.apply(feedUpdate{isSnapshot: true})
	if err := view.Check(Claims{Subject: "alice"}); !errors.Is(err, ErrStale) {
		t.Errorf("the view decides without a horizon: %v", err)
	}

	view.apply(feedUpdate{historyStart: &historyStart{}})
	view.apply(feedUpdate{isSnapshot: true, cursor: &pb.FeedPosition{ClusterId: []byte("another")}})
	if err := view.Check(Claims{Subject: "alice"}); !errors.Is(err, ErrStale) {
		t.Errorf("the view decides with another cluster's horizon: %v", err)
	}
}

func TestViewIsStaleAfterUnknownMessage(t *testing.T) {
	eventOf := func(change *pb.RevocationChange) *pb.WatchResponse {
		event := &pb.RevocationEvent{At: &pb.FeedPosition{Position: 1}, Changes: []*pb.RevocationChange{change}}
		return &pb.WatchResponse{Response: &pb.WatchResponse_Event{Event: event}}
	}
	for name, message := range map[string]*pb.WatchResponse{
		"message": {},
		"change":  eventOf(&pb.RevocationChange{}),
		"root":    eventOf(&pb.RevocationChange{Change: &pb.RevocationChange_Suspended{Suspended: &pb.SuspendedRoot{}}}),
	} {
		node := newFakeNode(t)
		node.serveFeed(message)
		view := newTestTenant(t, Config{Endpoints: []string{node.address}, Timeout: 500 * time.Millisecond}).View(ViewOptions{})
		if view.Fresh(t.Context(), 0) == nil || !errors.Is(view.Check(Claims{Subject: "alice"}), ErrStale) {
			t.Errorf("an unknown %s is skipped", name)
		}
		view.Close()
	}
}

func TestWatchStartsOnCurrentNode(t *testing.T) {
	current := newFakeNode(t)
	other := newFakeNode(t)
	current.setHandler(acceptPut)
	current.serveFeed()
	tenant := newTestTenant(t, Config{Endpoints: []string{current.address, other.address}, Timeout: 30 * time.Second})
	router := tenant.client.router
	router.failedAt["http://"+other.address] = time.Now() // Make this endpoint the last choice.
	if _, err := tenant.PutRecord(t.Context(), record); err != nil {
		t.Fatal(err)
	}

	router.recordFailure("http://"+current.address, connectionFailure("it is now the last in the order"))
	other.mux.HandleFunc("/jeton.v1.WatchService/", func(http.ResponseWriter, *http.Request) { t.Error("another node is watched") })
	view := tenant.View(ViewOptions{})
	defer view.Close()
	if err := view.Fresh(t.Context(), 0); err != nil {
		t.Error(err)
	}
}

func TestViewDropsExpiredRevocationsByTheClusterClock(t *testing.T) {
	ended := &pb.RevocationChange{Change: &pb.RevocationChange_SessionEnded{SessionEnded: "s1"}}
	event := &pb.RevocationEvent{UntilUnixMs: new(uint64(2000)), Changes: []*pb.RevocationChange{ended}}
	view := &View{options: ViewOptions{AllowStale: true}}
	view.apply(feedUpdate{isSnapshot: true, events: []*pb.RevocationEvent{event}})

	view.apply(feedUpdate{probeSentAt: time.Minute, cursor: &pb.FeedPosition{AtUnixMs: 1999}})
	if err := view.Check(Claims{Session: "s1"}); !errors.Is(err, ErrRevoked) {
		t.Errorf("it has forgotten by its own clock: %v", err)
	}

	view.apply(feedUpdate{probeSentAt: 2 * time.Minute, cursor: &pb.FeedPosition{AtUnixMs: 2000}, historyStart: &historyStart{}})
	if err := view.Check(Claims{Session: "s1"}); err != nil {
		t.Errorf("it never forgets: %v", err)
	}
}

func TestViewDeniesOnlyTokensThatMatchAllRevocationCriteriaAndNoException(t *testing.T) {
	cutoff := &pb.CutoffMade{Subject: "alice", Device: "phone", ExceptSessions: []string{"kept"}}
	index := revocationIndex{entries: map[revocationKey]revocationEntry{}}
	index.apply(&pb.RevocationEvent{
		At: &pb.FeedPosition{Position: 7}, Changes: []*pb.RevocationChange{{Change: &pb.RevocationChange_Cutoff{Cutoff: cutoff}}},
	})

	for claims, isDenied := range map[Claims]bool{
		{Subject: "alice", Client: "web", Device: "phone", Session: "s1", Position: 6}: true,
		{Subject: "alice", Device: "phone"}:                                            true,
		{Subject: "alice", Device: "phone", Position: 7}:                               false,
		{Subject: "alice", Device: "phone", Session: "kept", Position: 6}:              false,
		{Subject: "alice", Position: 6}:                                                false,
	} {
		if denied := index.check(claims); (denied != nil) != isDenied {
			t.Errorf("%+v: %v", claims, denied)
		}
	}
}

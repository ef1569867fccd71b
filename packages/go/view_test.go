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

func TestAViewSaysWhyItIsNotFresh(t *testing.T) {
	view := clientOf(t, Config{Endpoints: []string{"127.0.0.1:1"}}).View(ViewOptions{})
	defer view.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := view.Fresh(ctx, 0); err == nil || !strings.Contains(err.Error(), "connection refused") {
		t.Errorf("it doesn't say that nobody is there: %v", err)
	}
}

func TestAViewRefusesHalfASurrogatePair(t *testing.T) {
	view := &View{options: ViewOptions{AllowStale: true}}
	if err := view.Check(Claims{Device: "phone\xed\xa0\xbd"}); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("no revocation could name this device: %v", err)
	}
}

func TestTheFamilyOfZerosIsNotTheWholeTenant(t *testing.T) {
	zeros := &pb.SuspendedRoot{Root: &pb.SuspendedRoot_FamilyId{FamilyId: make([]byte, 16)}}
	known := marks{byName: map[markName]mark{}}
	known.take(&pb.RevocationEvent{Changes: []*pb.RevocationChange{{Change: &pb.RevocationChange_Suspended{Suspended: zeros}}}})
	if denied := known.judge(Claims{Subject: "alice", Client: "web"}); denied != nil {
		t.Errorf("alice is denied: %v", denied)
	}
}

// feeds makes a node send an empty snapshot, and to each watch these messages and then its echoes.
func (f *fakeNode) feeds(messages ...*pb.WatchResponse) {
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
				_ = stream.Send(&pb.WatchResponse{Response: &pb.WatchResponse_Echo{Echo: &pb.WatchEcho{Nonce: probe.Nonce, At: at}}})
			}
		}
	}))
}

func TestAViewIsStaleAfterWhatItDoesNotKnow(t *testing.T) {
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
		node.feeds(message)
		view := clientOf(t, Config{Endpoints: []string{node.address}, Timeout: 500 * time.Millisecond}).View(ViewOptions{})
		if view.Fresh(t.Context(), 0) == nil || !errors.Is(view.Check(Claims{Subject: "alice"}), ErrStale) {
			t.Errorf("an unknown %s is skipped", name)
		}
		view.Close()
	}
}

func TestAWatchBeginsAtTheNodeOfTheCalls(t *testing.T) {
	current, other := newFakeNode(t), newFakeNode(t)
	current.answers(stores)
	current.feeds()
	tenant := clientOf(t, Config{Endpoints: []string{current.address, other.address}, Timeout: 30 * time.Second})
	router := tenant.client.router
	router.failedAt["http://"+other.address] = time.Now() // So the other one is tried first.
	if _, err := tenant.PutRecord(t.Context(), record); err != nil {
		t.Fatal(err)
	}
	router.avoid("http://"+current.address, lost("it is now the last in the order"))
	other.mux.HandleFunc("/jeton.v1.WatchService/", func(http.ResponseWriter, *http.Request) { t.Error("another node is watched") })
	view := tenant.View(ViewOptions{})
	defer view.Close()
	if err := view.Fresh(t.Context(), 0); err != nil {
		t.Error(err)
	}
}

func TestAViewForgetsByTheClustersClock(t *testing.T) {
	ended := &pb.RevocationChange{Change: &pb.RevocationChange_SessionEnded{SessionEnded: "s1"}}
	event := &pb.RevocationEvent{UntilUnixMs: new(uint64(2000)), Changes: []*pb.RevocationChange{ended}}
	view := &View{options: ViewOptions{AllowStale: true}}
	view.take(feedUpdate{isSnapshot: true, events: []*pb.RevocationEvent{event}})
	view.take(feedUpdate{echoed: time.Minute, at: &pb.FeedPosition{AtUnixMs: 1999}})
	if err := view.Check(Claims{Session: "s1"}); !errors.Is(err, ErrRevoked) {
		t.Errorf("it has forgotten by its own clock: %v", err)
	}
	view.take(feedUpdate{echoed: 2 * time.Minute, at: &pb.FeedPosition{AtUnixMs: 2000}})
	if err := view.Check(Claims{Session: "s1"}); err != nil {
		t.Errorf("it never forgets: %v", err)
	}
}

func TestACutoffNeedsAllItsNamesAndSparesItsExceptions(t *testing.T) {
	cutoff := &pb.CutoffMade{Subject: "alice", Device: "phone", ExceptSessions: []string{"kept"}}
	known := marks{byName: map[markName]mark{}}
	known.take(&pb.RevocationEvent{
		At: &pb.FeedPosition{Position: 7}, Changes: []*pb.RevocationChange{{Change: &pb.RevocationChange_Cutoff{Cutoff: cutoff}}},
	})
	for claims, isDenied := range map[Claims]bool{
		{Subject: "alice", Client: "web", Device: "phone", Session: "s1", Position: 6}: true,
		{Subject: "alice", Device: "phone"}:                                            true,
		{Subject: "alice", Device: "phone", Position: 7}:                               false,
		{Subject: "alice", Device: "phone", Session: "kept", Position: 6}:              false,
		{Subject: "alice", Position: 6}:                                                false,
	} {
		if denied := known.judge(claims); (denied != nil) != isDenied {
			t.Errorf("%+v: %v", claims, denied)
		}
	}
}

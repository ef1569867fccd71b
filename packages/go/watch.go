package jeton

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"iter"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

const (
	// snapshotTimeout is for a whole snapshot.
	snapshotTimeout = time.Minute
	// watchPauseMax is the longest pause after a node that could not be watched.
	watchPauseMax = 5 * time.Second
	// probesMax limits the probes that are not echoed.
	probesMax = 32
)

// Place says where to begin to watch: at one of the constants, or after a [Notice.Place].
type Place string

const (
	// FromLatest begins with what happens from now on.
	FromLatest Place = "latest"
	// FromNow is the zero Place. It means FromLatest, but logs a warning, because it may be a place that was never saved.
	FromNow Place = ""
	// FromSnapshot begins with everything that is in force.
	FromSnapshot Place = "snapshot"
)

var warnedOfPlace sync.Once

// Notice is what one command has revoked, suspended or resumed.
type Notice struct {
	Position uint64
	At       time.Time
	Changes  []Change
	// Place is where to continue after this notice, also in another process: for 24 hours. Before the end of a snapshot, it is
	// FromSnapshot.
	Place Place
	// Reset: a snapshot begins. It replaces everything that was received before. If it is empty, there are no Changes.
	Reset bool
}

// Change is one thing that was revoked, suspended or resumed. Fields that don't belong to its kind are zero.
type Change struct {
	// Kind is FAMILY_REVOKED, SESSION_ENDED, CUTOFF (everything older that matches all given fields is revoked),
	// REAUTHENTICATION, ACCESS_TOKEN_REVOKED, SUSPENDED or RESUMED (without fields: the whole tenant), or UNRECOGNIZED if only a
	// later release knows it.
	Kind                             string
	Subject, Client, Device, Session string
	Family                           FamilyID
	ID                               string // `jti` of an access token.
	ExceptFamilies                   []FamilyID
	ExceptSessions                   []string
}

// Watch iterates over revocations as they happen: each once, in order, whatever nodes fail. It ends with its context, and
// with an [*Error] if there is no such tenant, or if the cluster rejects the client's certificate or API key.
func (t *Tenant) Watch(ctx context.Context, from Place) iter.Seq2[Notice, error] {
	if from == FromNow {
		from = FromLatest
		warnedOfPlace.Do(func() {
			slog.Warn("jeton: a watch from an empty place skips all earlier revocations: pass FromSnapshot or FromLatest")
		})
	}
	return func(yield func(Notice, error) bool) {
		w := &watcher{tenant: t, probeEvery: 500 * time.Millisecond, silenceMax: 2 * time.Second}
		if w.needsSnapshot = from == FromSnapshot; !w.needsSnapshot && from != FromLatest {
			bytes, err := base64.RawURLEncoding.DecodeString(string(from))
			w.place = new(pb.FeedPosition)
			if err != nil || proto.Unmarshal(bytes, w.place) != nil || len(w.place.ClusterId) != 16 {
				yield(Notice{}, invalid(Violation{"from", "is no place of a notice"}))
				return
			}
		}
		err := w.run(ctx, func(it feedUpdate) bool {
			if it.isSnapshot && len(it.events) == 0 {
				it.events = []*pb.RevocationEvent{{At: it.at}}
			}
			for i, event := range it.events {
				notice := noticeOf(event, it.at, it.isSnapshot && i == 0)
				if it.isSnapshot && i < len(it.events)-1 {
					notice.Place = FromSnapshot // Without the rest, a process that continues there would miss revocations.
				}
				if !yield(notice, nil) {
					return false
				}
			}
			return true
		})
		if err != nil {
			yield(Notice{}, err)
		}
	}
}

func noticeOf(event *pb.RevocationEvent, place *pb.FeedPosition, reset bool) Notice {
	encoded, _ := proto.Marshal(place)
	return Notice{
		Position: event.GetAt().GetPosition(),
		At:       instant(event.GetAt().GetAtUnixMs()),
		Changes:  convert(event.Changes, changeFrom),
		Place:    Place(base64.RawURLEncoding.EncodeToString(encoded)),
		Reset:    reset,
	}
}

func changeFrom(change *pb.RevocationChange) Change {
	switch it := change.Change.(type) {
	case *pb.RevocationChange_FamilyRevoked:
		return Change{Kind: "FAMILY_REVOKED", Family: familyOf(it.FamilyRevoked.FamilyId)}
	case *pb.RevocationChange_SessionEnded:
		return Change{Kind: "SESSION_ENDED", Session: it.SessionEnded}
	case *pb.RevocationChange_Cutoff:
		cutoff := it.Cutoff
		return Change{
			Kind: "CUTOFF", Subject: cutoff.Subject, Client: cutoff.Client, Device: cutoff.Device, Session: cutoff.Session,
			ExceptFamilies: convert(cutoff.ExceptFamilyIds, familyOf), ExceptSessions: cutoff.ExceptSessions,
		}
	case *pb.RevocationChange_ReauthenticationOf:
		return Change{Kind: "REAUTHENTICATION", Subject: it.ReauthenticationOf}
	case *pb.RevocationChange_AccessTokenRevoked:
		return Change{Kind: "ACCESS_TOKEN_REVOKED", ID: it.AccessTokenRevoked.Jti, Client: it.AccessTokenRevoked.Client}
	case *pb.RevocationChange_Suspended:
		return rootOf("SUSPENDED", it.Suspended)
	case *pb.RevocationChange_Resumed:
		return rootOf("RESUMED", it.Resumed)
	}
	return Change{Kind: "UNRECOGNIZED"}
}

func rootOf(kind string, it *pb.SuspendedRoot) Change {
	if it.GetRoot() == nil {
		return Change{Kind: "UNRECOGNIZED"}
	}
	return Change{Kind: kind, Subject: it.GetSubject(), Client: it.GetClient(), Family: familyOf(it.GetFamilyId())}
}

// feedUpdate is what a watcher receives: events, or the echo of a probe.
type feedUpdate struct {
	events     []*pb.RevocationEvent
	isSnapshot bool
	// echoed is when the probe was sent: everything that was acknowledged before has arrived.
	echoed time.Duration
	at     *pb.FeedPosition
	// horizon is set in every echo.
	horizon *horizon
	// incomplete marks an echo that proves no freshness: a sweep has yet to write the events of a revocation.
	incomplete bool
}

// watcher follows revocations on one node after the other, without gaps or repetitions.
//
//	snapshot -> watch from its place -> events, echoes -> broken or silent -> another node, from the last place
//
// An echo proves that the node had applied everything that was committed when the probe was sent. So neither a node that was
// cut off nor a process that was paused seems up to date.
type watcher struct {
	tenant        *Tenant
	place         *pb.FeedPosition
	needsSnapshot bool
	probeEvery    time.Duration
	silenceMax    time.Duration
	// failed, if set, receives why a node could not be watched.
	failed func(error)
}

// run calls a function with everything that it receives, until that returns false or the context ends.
func (w *watcher) run(ctx context.Context, receive func(feedUpdate) bool) error {
	router := w.tenant.client.router
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(router.ctx, cancel)()
	for failures, endpoint := 0, ""; ; failures++ {
		// The node of the client's calls is near, so it is the first choice, unless the watch has just left it.
		if current := router.usable(); current != nil && current.origin != endpoint {
			endpoint = current.origin
		} else {
			endpoint = router.endpoints()[0]
		}
		n, err := router.newNode(ctx, endpoint)
		if err == nil {
			err = w.runAt(n, func(it feedUpdate) bool {
				failures = 0
				return receive(it)
			})
			n.close()
		}
		if err == nil || ctx.Err() != nil {
			return nil
		}
		failed := failureOfStream(err)
		router.avoid(endpoint, failed)
		switch failed.reason {
		case ErrNotFound: // Release 0.2.0 returned this code, and errors.Is still finds it.
			return &Error{Code: ErrTenantUnknown, Message: failed.message, OutcomeKnown: true, cause: ErrNotFound}
		case ErrInvalidRequest, ErrUnauthenticated, ErrPermissionDenied:
			if !router.renews(n, failed) {
				return &Error{Code: failed.reason, Message: failed.message, OutcomeKnown: true, Violations: failed.violations}
			}
		case "COMPACTED", "WRONG_CLUSTER":
			w.needsSnapshot = true
		}
		if w.failed != nil {
			w.failed(err)
		}
		sleep(ctx, failed.retryAfter+rand.N(min(50*time.Millisecond<<min(failures, 10), watchPauseMax)))
	}
}

// runAt follows one node, and returns why that has ended. Nil: the receiver wants no more.
func (w *watcher) runAt(n *node, receive func(feedUpdate) bool) error {
	if w.needsSnapshot {
		it, err := w.snapshot(n)
		if err != nil {
			return err
		}
		w.place, w.needsSnapshot = it.at, false
		if !receive(it) {
			return nil
		}
	}
	// A resource server may make no other calls, from which the client would learn the members.
	go func() {
		router := w.tenant.client.router
		for pause := time.Duration(0); !router.config.OnlyEndpoints && sleep(n.ctx, pause); pause = learnEvery {
			router.learn(n)
		}
	}()
	stream := procedure[pb.WatchRequest, pb.WatchResponse](n, "/jeton.v1.WatchService/Watch").CallBidiStream(n.ctx)
	start := &pb.WatchStart{Tenant: w.tenant.name, From: w.place}
	if err := stream.Send(&pb.WatchRequest{Request: &pb.WatchRequest_Start{Start: start}}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	// probes has the nonces that are not echoed yet. The nonce of a probe is the time at which it was sent.
	probes := make(chan uint64, probesMax)
	go func() {
		for pause := time.Duration(0); sleep(n.ctx, pause); pause = w.probeEvery {
			if nonce := uint64(monotonic()); len(probes) < probesMax {
				probes <- nonce
				// If this fails, the stream ends.
				_ = stream.Send(&pb.WatchRequest{Request: &pb.WatchRequest_Probe{Probe: &pb.WatchProbe{Nonce: nonce}}})
			}
		}
	}()
	for {
		silence := time.AfterFunc(w.silenceMax, n.close) // A slow receiver is not the node's silence.
		response, err := stream.Receive()
		if !silence.Stop() {
			return errors.New("no sign of life")
		} else if err != nil {
			return err
		}
		var it feedUpdate
		switch got := response.Response.(type) {
		case *pb.WatchResponse_Started:
			w.place = got.Started
			continue
		case *pb.WatchResponse_Event:
			it = feedUpdate{events: []*pb.RevocationEvent{got.Event}, at: got.Event.At}
		case *pb.WatchResponse_Echo:
			for it.at == nil && len(probes) > 0 {
				if <-probes == got.Echo.Nonce {
					it = feedUpdate{
						echoed: time.Duration(got.Echo.Nonce), at: got.Echo.At, incomplete: got.Echo.Incomplete,
						horizon: &horizon{instant(got.Echo.HorizonUnixMs), got.Echo.HorizonPosition, instant(got.Echo.FormedUnixMs)},
					}
				}
			}
		}
		if it.at == nil {
			// It may be a revocation, so no later echo may count.
			return errors.New("it sent a message that this release doesn't know")
		}
		if w.place = it.at; !receive(it) {
			return nil
		}
	}
}

func (w *watcher) snapshot(n *node) (feedUpdate, error) {
	ctx, cancel := context.WithTimeout(n.ctx, snapshotTimeout)
	defer cancel()
	const path = "/jeton.v1.WatchService/SnapshotRevocations"
	calls := procedure[pb.SnapshotRevocationsRequest, pb.SnapshotRevocationsResponse](n, path)
	it := feedUpdate{isSnapshot: true}
	stream, err := calls.CallServerStream(ctx, connect.NewRequest(&pb.SnapshotRevocationsRequest{Tenant: w.tenant.name}))
	if err != nil {
		return it, err
	}
	defer func() { _ = stream.Close() }()
	for stream.Receive() {
		it.events = append(it.events, stream.Msg().Events...)
		it.at = stream.Msg().CompleteAt // Only the last part has it.
	}
	if stream.Err() == nil && it.at == nil {
		return it, errors.New("the snapshot is incomplete")
	}
	return it, stream.Err()
}

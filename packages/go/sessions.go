package jeton

import (
	"context"
	"iter"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// SignIn says how a user has authenticated, for services that ask for more.
type SignIn struct {
	// Methods is `amr` (RFC 8176), such as pwd or otp: at most 16.
	Methods []string
	// Context is `acr`.
	Context string
	// At is `auth_time`. Zero: now.
	At time.Time
}

func (s *SignIn) wire() *pb.Proof {
	if s == nil {
		return nil
	}
	return &pb.Proof{Methods: s.Methods, Context: s.Context, AtUnixMs: unixMs(s.At)}
}

// NewSession describes a session. ID and Subject are required.
type NewSession struct {
	// ID is the session's `sid`: not guessable.
	ID string
	// Subject is the user who signed in (`sub`).
	Subject string
	Device  string
	// Attributes and Payload are yours, as in [NewFamily].
	Attributes map[string]string
	Payload    []byte
	// Lifetime and Idle are the absolute and the idle lifetime. 0: as the tenant's settings say.
	Lifetime, Idle time.Duration
	// AuthenticatedAt is the position that you read before you checked the user's credentials: see [Tenant.Position].
	AuthenticatedAt uint64
	SignIn          *SignIn
}

// CreatedSession is a new session.
type CreatedSession struct {
	ExpiresAt, IdleExpiresAt time.Time
	Position                 uint64
}

// CreateSession starts a session.
func (t *Tenant) CreateSession(ctx context.Context, session NewSession) (CreatedSession, error) {
	return change(ctx, t, createSession(session))
}

func createSession(session NewSession) step[CreatedSession] {
	request := &pb.CreateSessionRequest{
		Session:                 session.ID,
		Subject:                 session.Subject,
		Device:                  session.Device,
		Attributes:              session.Attributes,
		Payload:                 session.Payload,
		LifetimeMs:              milliseconds(session.Lifetime),
		IdleMs:                  milliseconds(session.Idle),
		AuthenticatedAtPosition: optional(session.AuthenticatedAt),
		Proof:                   session.SignIn.wire(),
	}
	return changeOf(request, func(it *pb.CreateSessionResponse) CreatedSession {
		created := it.GetCreated()
		return CreatedSession{instant(created.GetExpiresAtUnixMs()), instant(created.GetIdleExpiresAtUnixMs()), it.Position}
	})
}

// SessionChange changes a session. Zero fields stay as they are.
type SessionChange struct {
	// Version must be the session's. It is required for Attributes and Payload.
	Version    uint64
	Attributes map[string]string
	Payload    []byte
	// Client is one that the user signed in to without getting a refresh token, so that it is notified of the logout, too.
	Client string
	// SignIn says how the user has authenticated now.
	SignIn *SignIn
}

// TouchSession restarts a session's idle lifetime, and changes the session.
func (t *Tenant) TouchSession(ctx context.Context, id string, to SessionChange) (StoredVersion, error) {
	return change(ctx, t, touchSession(id, to))
}

func touchSession(id string, to SessionChange) step[StoredVersion] {
	request := &pb.TouchSessionRequest{
		Session: id, Version: optional(to.Version), Attributes: attributes(to.Attributes), Payload: to.Payload,
		Client: to.Client, Proof: to.SignIn.wire(),
	}
	return changeOf(request, func(it *pb.TouchSessionResponse) StoredVersion {
		return StoredVersion{it.GetTouched().GetVersion(), it.Position}
	})
}

// EndedSession is the result of ending a session.
type EndedSession struct {
	RevocationResult
	// Clients are to be notified (OpenID Connect Back-Channel Logout): at most 128.
	Clients []string
	// More: there are others. [Tenant.ListSessionClients] returns all.
	More bool
}

// EndSession ends a session and all that is bound to it. The reason may be empty.
func (t *Tenant) EndSession(ctx context.Context, id, reason string) (EndedSession, error) {
	return change(ctx, t, endSession(id, reason))
}

func endSession(id, reason string) step[EndedSession] {
	return changeOf(&pb.EndSessionRequest{Session: id, Reason: reason}, func(it *pb.EndSessionResponse) EndedSession {
		ended := it.GetEnded()
		return EndedSession{revokedOf(ended.GetResult(), it.Position), ended.GetClients(), ended.GetNextPageToken() != ""}
	})
}

// Session is one sign-on of a user.
type Session struct {
	ID, Subject, Device      string
	Attributes               map[string]string
	Payload                  []byte // Not in listings.
	Version                  uint64 // For [Tenant.TouchSession].
	Clients                  int
	CreatedPosition          uint64
	CreatedAt                time.Time
	AuthenticatedAt          uint64 // What revocations are compared with.
	TouchedAt                time.Time
	ExpiresAt, IdleExpiresAt time.Time
	SignIn                   *SignIn // Nil: unknown.
	// Dead says why the session is not active. Nil: it is active.
	Dead *Refusal
}

func sessionFrom(it *pb.Session) Session {
	session := Session{
		ID:              it.GetSession(),
		Subject:         it.GetSubject(),
		Device:          it.GetDevice(),
		Attributes:      it.GetAttributes(),
		Payload:         it.GetPayload(),
		Version:         it.GetVersion(),
		Clients:         int(it.GetClients()),
		CreatedPosition: it.GetCreatedPosition(),
		CreatedAt:       instant(it.GetCreatedAtUnixMs()),
		AuthenticatedAt: it.GetAuthenticatedAtPosition(),
		TouchedAt:       instant(it.GetTouchedAtUnixMs()),
		ExpiresAt:       instant(it.GetExpiresAtUnixMs()),
		IdleExpiresAt:   instant(it.GetIdleExpiresAtUnixMs()),
		Dead:            refusalOf(it.GetDead(), 0),
	}
	if proof := it.GetProof(); proof != nil {
		session.SignIn = &SignIn{proof.Methods, proof.Context, instant(proof.GetAtUnixMs())}
	}
	return session
}

// GetSession returns a session, even if it has ended.
func (t *Tenant) GetSession(ctx context.Context, id string, options ...ReadOption) (Session, error) {
	response, err := call[*pb.GetSessionResponse](ctx, t, &pb.GetSessionRequest{Session: id, Consistency: consistency(options)})
	return sessionFrom(response.GetSession()), err
}

// ListSessions iterates over a user's active sessions, without payloads. It can include those that were suspended, and for 24
// hours those that have ended.
func (t *Tenant) ListSessions(
	ctx context.Context, subject string, includeEnded bool, options ...ReadOption,
) iter.Seq2[Session, error] {
	return pages(func(token string) ([]Session, string, error) {
		request := &pb.ListSessionsRequest{
			Subject: subject, IncludeEnded: includeEnded, PageToken: token, Consistency: consistency(options),
		}
		response, err := call[*pb.ListSessionsResponse](ctx, t, request)
		return convert(response.GetPage().GetSessions(), sessionFrom), response.GetPage().GetNextPageToken(), err
	})
}

// ListSessionClients iterates over the clients that the user signed in to with a session.
func (t *Tenant) ListSessionClients(ctx context.Context, id string, options ...ReadOption) iter.Seq2[string, error] {
	return pages(func(token string) ([]string, string, error) {
		request := &pb.ListSessionClientsRequest{Session: id, PageToken: token, Consistency: consistency(options)}
		response, err := call[*pb.ListSessionClientsResponse](ctx, t, request)
		return response.GetPage().GetClients(), response.GetPage().GetNextPageToken(), err
	})
}

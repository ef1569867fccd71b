package jeton

import (
	"context"
	"iter"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// SignIn describes how a user authenticated, for services that require step-up authentication.
type SignIn struct {
	// Methods lists up to 16 authentication methods (`amr`, RFC 8176), such as pwd or otp.
	Methods []string
	// Context is the authentication context class (`acr`).
	Context string
	// At is the time of authentication (`auth_time`). The zero time means now.
	At time.Time
}

func (s *SignIn) toProto() *pb.Proof {
	if s == nil {
		return nil
	}
	return &pb.Proof{Methods: s.Methods, Context: s.Context, AtUnixMs: unixMs(s.At)}
}

// NewSession describes a session. ID and Subject are required.
type NewSession struct {
	// ID is the session's `sid`. It must be unguessable.
	ID string
	// Subject is the user who signed in (`sub`).
	Subject string
	// Device identifies the device on which the user signed in.
	Device string
	// Attributes and Payload hold application-defined data, with the same limits as in [NewFamily].
	Attributes map[string]string
	Payload    []byte
	// Lifetime and Idle are the absolute and idle lifetimes. Zero selects the tenant's default.
	Lifetime, Idle time.Duration
	// AuthenticatedAt is the result of a call to [Tenant.Position] made before checking the user's credentials. A
	// revocation after that position also applies to this session, even if the session did not exist yet.
	AuthenticatedAt uint64
	// SignIn describes how the user authenticated. It is optional.
	SignIn *SignIn
}

// CreatedSession is the result of [Tenant.CreateSession].
type CreatedSession struct {
	// ExpiresAt and IdleExpiresAt are when the session's absolute and idle lifetimes end.
	ExpiresAt, IdleExpiresAt time.Time
	// Position is the position of the write in the cluster's log.
	Position uint64
}

// CreateSession starts a session, and returns its expiry times. An id that is in use is refused with
// [ErrAlreadyExists]. Other refusals include [ErrRevoked] and [ErrSuspended].
func (t *Tenant) CreateSession(ctx context.Context, session NewSession) (CreatedSession, error) {
	return execute(ctx, t, createSession(session))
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
		Proof:                   session.SignIn.toProto(),
	}
	return newStep(request, func(response *pb.CreateSessionResponse) CreatedSession {
		created := response.GetCreated()
		return CreatedSession{timeFromUnixMs(created.GetExpiresAtUnixMs()), timeFromUnixMs(created.GetIdleExpiresAtUnixMs()), response.Position}
	})
}

// SessionChange describes an update to a session. Zero fields are left unchanged.
type SessionChange struct {
	// Version must equal the session's current version. It is required to update Attributes or Payload.
	Version uint64
	// Attributes replaces all existing attributes.
	Attributes map[string]string
	// Payload replaces the application-defined data: at most 64 KiB.
	Payload []byte
	// Client adds an OAuth client to notify at logout. Set it if the user signed in to a client that received no
	// refresh token.
	Client string
	// SignIn describes the user's latest authentication.
	SignIn *SignIn
}

// TouchSession restarts a session's idle lifetime, applies the update, and returns the session's version. Refusals
// include [ErrNotFound], [ErrRevoked], [ErrExpired], [ErrVersionMismatch] and [ErrLimitReached].
func (t *Tenant) TouchSession(ctx context.Context, id string, update SessionChange) (StoredVersion, error) {
	return execute(ctx, t, touchSession(id, update))
}

func touchSession(id string, update SessionChange) step[StoredVersion] {
	request := &pb.TouchSessionRequest{
		Session: id, Version: optional(update.Version), Attributes: encodeAttributes(update.Attributes), Payload: update.Payload,
		Client: update.Client, Proof: update.SignIn.toProto(),
	}
	return newStep(request, func(response *pb.TouchSessionResponse) StoredVersion {
		return StoredVersion{response.GetTouched().GetVersion(), response.Position}
	})
}

// EndedSession is the result of ending a session.
type EndedSession struct {
	RevocationResult
	// Clients lists up to 128 OAuth clients to notify (OpenID Connect Back-Channel Logout).
	Clients []string
	// More is true if Clients is truncated. [Tenant.ListSessionClients] returns the full list.
	More bool
}

// EndSession ends a session and everything bound to it, and returns the OAuth clients to notify. The reason is
// optional. An unknown session gives the result UNKNOWN, without an error.
func (t *Tenant) EndSession(ctx context.Context, id, reason string) (EndedSession, error) {
	return execute(ctx, t, endSession(id, reason))
}

func endSession(id, reason string) step[EndedSession] {
	return newStep(&pb.EndSessionRequest{Session: id, Reason: reason}, func(response *pb.EndSessionResponse) EndedSession {
		ended := response.GetEnded()
		return EndedSession{decodeRevocationResult(ended.GetResult(), response.Position), ended.GetClients(), ended.GetNextPageToken() != ""}
	})
}

// Session is a user's single sign-on session.
type Session struct {
	// ID, Subject and Device identify the session (`sid`), its user (`sub`) and the user's device.
	ID, Subject, Device string
	// Attributes holds the application-defined attributes.
	Attributes map[string]string
	Payload    []byte // Application-defined data. Omitted from listings.
	Version    uint64 // The version to pass to [Tenant.TouchSession].
	// Clients is the number of distinct OAuth clients that joined the session. [Tenant.ListSessionClients] lists them.
	Clients int
	// CreatedPosition is the position of the write that created the session.
	CreatedPosition uint64
	// CreatedAt is when the session was created.
	CreatedAt       time.Time
	AuthenticatedAt uint64 // Position at which the user's credentials were checked. Later revocations apply.
	// TouchedAt is when the session was last used.
	TouchedAt time.Time
	// ExpiresAt and IdleExpiresAt are when the session's absolute and idle lifetimes end.
	ExpiresAt, IdleExpiresAt time.Time
	SignIn                   *SignIn // How the user authenticated, or nil if unknown.
	// Dead is the reason why the session is not active, or nil if it is active.
	Dead *Refusal
}

func decodeSession(message *pb.Session) Session {
	session := Session{
		ID:              message.GetSession(),
		Subject:         message.GetSubject(),
		Device:          message.GetDevice(),
		Attributes:      message.GetAttributes(),
		Payload:         message.GetPayload(),
		Version:         message.GetVersion(),
		Clients:         int(message.GetClients()),
		CreatedPosition: message.GetCreatedPosition(),
		CreatedAt:       timeFromUnixMs(message.GetCreatedAtUnixMs()),
		AuthenticatedAt: message.GetAuthenticatedAtPosition(),
		TouchedAt:       timeFromUnixMs(message.GetTouchedAtUnixMs()),
		ExpiresAt:       timeFromUnixMs(message.GetExpiresAtUnixMs()),
		IdleExpiresAt:   timeFromUnixMs(message.GetIdleExpiresAtUnixMs()),
		Dead:            decodeRefusal(message.GetDead(), 0),
	}
	if proof := message.GetProof(); proof != nil {
		session.SignIn = &SignIn{proof.Methods, proof.Context, timeFromUnixMs(proof.GetAtUnixMs())}
	}
	return session
}

// GetSession returns a session, even if it has ended. An unknown id is refused with [ErrNotFound].
func (t *Tenant) GetSession(ctx context.Context, id string, options ...ReadOption) (Session, error) {
	response, err := call[*pb.GetSessionResponse](ctx, t, &pb.GetSessionRequest{Session: id, Consistency: consistency(options)})
	return decodeSession(response.GetSession()), err
}

// ListSessions iterates over a user's active sessions, without payloads. With includeEnded, it also yields suspended
// sessions, and sessions that ended in the last 24 hours. If a page can't be read, it yields the error, such as
// [ErrTenantUnknown], and stops.
func (t *Tenant) ListSessions(
	ctx context.Context, subject string, includeEnded bool, options ...ReadOption,
) iter.Seq2[Session, error] {
	return paginate(func(token string) ([]Session, string, error) {
		request := &pb.ListSessionsRequest{
			Subject: subject, IncludeEnded: includeEnded, PageToken: token, Consistency: consistency(options),
		}
		response, err := call[*pb.ListSessionsResponse](ctx, t, request)
		return mapSlice(response.GetPage().GetSessions(), decodeSession), response.GetPage().GetNextPageToken(), err
	})
}

// ListSessionClients iterates over the clients that the user signed in to with a session. For an unknown session, it
// yields [ErrNotFound] and stops.
func (t *Tenant) ListSessionClients(ctx context.Context, id string, options ...ReadOption) iter.Seq2[string, error] {
	return paginate(func(token string) ([]string, string, error) {
		request := &pb.ListSessionClientsRequest{Session: id, PageToken: token, Consistency: consistency(options)}
		response, err := call[*pb.ListSessionClientsResponse](ctx, t, request)
		return response.GetPage().GetClients(), response.GetPage().GetNextPageToken(), err
	})
}

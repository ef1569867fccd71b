package jeton

import (
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Family is the chain of refresh tokens of one authorization.
type Family struct {
	// ID identifies the family.
	ID FamilyID
	// Subject, Client and Device identify the user, the OAuth client and the device that the tokens were issued to.
	Subject, Client, Device string
	// Session and Grant identify the session and the grant that the family belongs to, if any.
	Session, Grant string
	// Binding identifies the keys that the family's tokens are bound to.
	Binding Binding
	// IP is the IP address that was last seen.
	IP string
	// Attributes holds the application-defined attributes.
	Attributes map[string]string
	Payload    []byte // Application-defined data. Omitted from listings.
	Version    uint64 // The version to pass to [Tenant.UpdateFamily].
	Generation uint64 // Generation of the newest token.
	// CreatedPosition is the position of the write that created the family.
	CreatedPosition uint64
	// CreatedAt is when the family was created.
	CreatedAt       time.Time
	OriginPosition  uint64 // Revocations after this position apply.
	AuthenticatedAt uint64 // Position at which the user's credentials were checked, if known.
	// RotatedAt is when the newest token was issued.
	RotatedAt time.Time
	// ExpiresAt and IdleExpiresAt are when the family's absolute and idle lifetimes end.
	ExpiresAt, IdleExpiresAt time.Time
	// Grace is how long a spent token can still be exchanged for its successor.
	Grace time.Duration
	// GraceUntilUsed is true if the grace period also lasts until the successor is first used.
	GraceUntilUsed bool
	Opaque         bool // True if your server generates the tokens.
	// Parent is the family whose token was exchanged for this family (RFC 8693), if any.
	Parent FamilyID
	// Dead is the reason why the family is not active, or nil if it is active.
	Dead *Refusal
}

func decodeFamily(family *pb.Family) Family {
	return Family{
		ID:              decodeFamilyID(family.GetFamilyId()),
		Subject:         family.GetSubject(),
		Client:          family.GetClient(),
		Device:          family.GetDevice(),
		Session:         family.GetSession(),
		Grant:           family.GetGrant(),
		Binding:         Binding{family.GetBinding().GetJkt(), family.GetBinding().GetX5TS256()},
		IP:              family.GetIp(),
		Attributes:      family.GetAttributes(),
		Payload:         family.GetPayload(),
		Version:         family.GetVersion(),
		Generation:      family.GetGeneration(),
		CreatedPosition: family.GetCreatedPosition(),
		CreatedAt:       timeFromUnixMs(family.GetCreatedAtUnixMs()),
		OriginPosition:  family.GetOriginPosition(),
		AuthenticatedAt: family.GetAuthenticatedAtPosition(),
		RotatedAt:       timeFromUnixMs(family.GetRotatedAtUnixMs()),
		ExpiresAt:       timeFromUnixMs(family.GetExpiresAtUnixMs()),
		IdleExpiresAt:   timeFromUnixMs(family.GetIdleExpiresAtUnixMs()),
		Grace:           durationFromMs(family.GetGraceMs()),
		GraceUntilUsed:  family.GetGraceUntilUsed(),
		Opaque:          family.GetOpaque(),
		Parent:          decodeFamilyID(family.GetParentFamilyId()),
		Dead:            decodeRefusal(family.GetDead(), 0),
	}
}

// Validate returns the family of a token if the token is the newest of an active family, and a [*Refusal] otherwise.
// It never triggers reuse detection. An empty client matches any client. Refusals include [ErrNotFound], [ErrRevoked],
// [ErrExpired], [ErrClientMismatch], [ErrBindingMismatch], [ErrIntegrity] and [ErrSpent].
func (t *Tenant) Validate(ctx context.Context, token Token, client string, options ...ReadOption) (Family, error) {
	presented, err := encodePresentedToken(token)
	if err != nil {
		return Family{}, err
	}
	request := &pb.ValidateRequest{Token: presented, Client: client, Consistency: consistency(options)}
	response, err := call[*pb.ValidateResponse](ctx, t, request)
	return decodeFamily(response.GetActive()), err
}

// Touch confirms that the OAuth client has received the family's newest token. Soon afterwards, the grace period of the
// previous token ends. Refusals include [ErrNotFound], [ErrRevoked], [ErrExpired], [ErrIntegrity] and [ErrSpent].
func (t *Tenant) Touch(ctx context.Context, token Token) error {
	_, err := execute(ctx, t, touch(token))
	return err
}

func touch(token Token) step[struct{}] {
	return func(*Tenant) (proto.Message, func(proto.Message) (struct{}, error), error) {
		presented, err := encodePresentedToken(token)
		return &pb.TouchRequest{Token: presented}, func(proto.Message) (struct{}, error) { return struct{}{}, nil }, err
	}
}

// GetFamily returns a family, even if it is no longer active. An unknown id is refused with [ErrNotFound].
func (t *Tenant) GetFamily(ctx context.Context, id FamilyID, options ...ReadOption) (Family, error) {
	return t.getFamily(ctx, &pb.GetFamilyRequest{FamilyId: id[:], Consistency: consistency(options)})
}

// FamilyOf returns the family of a current or spent token, even if the family is no longer active. An unknown token is
// refused with [ErrNotFound].
func (t *Tenant) FamilyOf(ctx context.Context, token Token, options ...ReadOption) (Family, error) {
	presented, err := encodePresentedToken(token)
	if err != nil {
		return Family{}, err
	}
	return t.getFamily(ctx, &pb.GetFamilyRequest{Token: presented, Consistency: consistency(options)})
}

func (t *Tenant) getFamily(ctx context.Context, request *pb.GetFamilyRequest) (Family, error) {
	response, err := call[*pb.GetFamilyResponse](ctx, t, request)
	return decodeFamily(response.GetFamily()), err
}

// FamilyFilter selects the families that match all of its criteria. At least one of Subject, Client, Device, Session
// and Grant is required.
type FamilyFilter struct {
	// Subject, Client, Device, Session and Grant each select the families with that value. Empty fields are ignored.
	Subject, Client, Device, Session, Grant string
	// Attributes selects families that have each of these attributes with the given value.
	Attributes map[string]string
	// IncludeDead also selects families that are suspended, or that were revoked or expired in the last 24 hours.
	IncludeDead bool
	// AnySubject confirms that Subject is intentionally empty. A strict tenant requires either Subject or AnySubject.
	AnySubject bool
}

func (f FamilyFilter) toProto(t *Tenant) (*pb.FamilyFilter, error) {
	if f.Subject == "" && !f.AnySubject {
		mistake := invalidRequest(Violation{"Subject", "is empty, and would match all users: set AnySubject if you mean that"})
		if t.rejectOrWarn(&warnedOfFilter, mistake) {
			return nil, mistake
		}
	}
	return &pb.FamilyFilter{
		Subject: f.Subject, Client: f.Client, Device: f.Device, Session: f.Session, Grant: f.Grant,
		Attributes: f.Attributes, IncludeDead: f.IncludeDead,
	}, nil
}

// ListFamilies iterates over the matching families in order of creation, without payloads. An empty filter yields
// [ErrInvalidRequest].
func (t *Tenant) ListFamilies(ctx context.Context, filter FamilyFilter, options ...ReadOption) iter.Seq2[Family, error] {
	return paginate(func(token string) ([]Family, string, error) {
		encodedFilter, err := filter.toProto(t)
		if err != nil {
			return nil, "", err
		}
		request := &pb.ListFamiliesRequest{Filter: encodedFilter, PageToken: token, Consistency: consistency(options)}
		response, err := call[*pb.ListFamiliesResponse](ctx, t, request)
		return mapSlice(response.GetPage().GetFamilies(), decodeFamily), response.GetPage().GetNextPageToken(), err
	})
}

func mapSlice[A, B any](list []A, transform func(A) B) []B {
	results := make([]B, len(list))
	for i, value := range list {
		results[i] = transform(value)
	}
	return results
}

// CountFamilies returns how many families match. If there are more than 10,000, counting stops, and `exact` is false.
// Refusals include [ErrTenantUnknown].
func (t *Tenant) CountFamilies(
	ctx context.Context, filter FamilyFilter, options ...ReadOption,
) (count int, exact bool, err error) {
	encodedFilter, err := filter.toProto(t)
	if err != nil {
		return 0, false, err
	}
	request := &pb.CountFamiliesRequest{Filter: encodedFilter, Consistency: consistency(options)}
	response, err := call[*pb.CountFamiliesResponse](ctx, t, request)
	return int(response.GetCount().GetFamilies()), !response.GetCount().GetAtLeast(), err
}

// FamilyChange describes an update to a family. Version must be the family's current version. Nil fields are left
// unchanged.
type FamilyChange struct {
	// Version must equal the family's current version.
	Version uint64
	// Attributes replaces all existing attributes.
	Attributes map[string]string
	// Payload replaces the application-defined data: at most 64 KiB.
	Payload []byte
	// Grace is how long a spent token can still be exchanged for its successor.
	Grace *time.Duration
	// GraceUntilUsed, if true, extends a spent token's grace period until its successor is first used. To turn that
	// behaviour off, leave this field false and set Grace.
	GraceUntilUsed bool
}

// StoredVersion is the result of a write that creates a new version of an object.
type StoredVersion struct {
	// Version is the new version. Pass it to the next conditional write.
	Version uint64
	// Position is the position of the write in the cluster's log.
	Position uint64
}

// UpdateFamily updates a family, and returns its new version. It is refused with [ErrVersionMismatch] if the family
// has changed since it was read. Other refusals include [ErrNotFound], [ErrRevoked] and [ErrExpired].
func (t *Tenant) UpdateFamily(ctx context.Context, id FamilyID, update FamilyChange) (StoredVersion, error) {
	return execute(ctx, t, updateFamily(id, update))
}

func updateFamily(id FamilyID, update FamilyChange) step[StoredVersion] {
	request := &pb.UpdateFamilyRequest{
		FamilyId: id[:], Version: update.Version, Attributes: encodeAttributes(update.Attributes), Payload: update.Payload,
		GraceMs: encodeGrace(update.Grace), GraceUntilUsed: update.GraceUntilUsed,
	}
	return newStep(request, func(response *pb.UpdateFamilyResponse) StoredVersion {
		return StoredVersion{response.Version, response.Position}
	})
}

func encodeAttributes(values map[string]string) *pb.Attributes {
	if values == nil {
		return nil
	}
	return &pb.Attributes{Values: values}
}

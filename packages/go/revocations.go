package jeton

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// RevocationResult is the result of revoking a single token, family or session. The revocation is in force on every
// node from Position on.
type RevocationResult struct {
	// Position is the position of the write in the cluster's log.
	Position uint64
	// Result is REVOKED, ALREADY (it was revoked or had ended before) or UNKNOWN (there was nothing to revoke).
	Result string
}

func decodeRevocationResult(result pb.RevocationResult, position uint64) RevocationResult {
	return RevocationResult{position, enumName(result, "REVOCATION_RESULT_")}
}

// RevokeToken revokes the family of a current or spent refresh token (RFC 7009). A malformed token gives the result
// UNKNOWN, without an error. A token of another client is refused with [ErrClientMismatch].
func (t *Tenant) RevokeToken(ctx context.Context, token Token, client string) (RevocationResult, error) {
	presented, err := encodePresentedToken(token)
	if err != nil {
		return RevocationResult{Result: "UNKNOWN"}, nil
	}
	response, err := call[*pb.RevokeTokenResponse](ctx, t, &pb.RevokeTokenRequest{Token: presented, Client: client})
	return decodeRevocationResult(response.GetResult(), response.GetPosition()), err
}

// RevokeFamily revokes one family. Later refusals contain the optional reason. An unknown family gives the result
// UNKNOWN, without an error.
func (t *Tenant) RevokeFamily(ctx context.Context, id FamilyID, reason string) (RevocationResult, error) {
	return execute(ctx, t, revokeFamily(id, reason))
}

func revokeFamily(id FamilyID, reason string) step[RevocationResult] {
	request := &pb.RevokeFamilyRequest{FamilyId: id[:], Reason: reason}
	decode := func(response *pb.RevokeFamilyResponse) RevocationResult {
		return decodeRevocationResult(response.GetResult(), response.Position)
	}
	return newStep(request, decode).rejectedIf(id == FamilyID{}, &warnedOfFamily, zeroFamilyViolation)
}

// Criterion selects what [Tenant.RevokeWhere] revokes or exempts.
type Criterion func(*pb.RevokeWhereRequest) *Violation

// uncheckedCriterion returns a criterion that needs no validation.
func uncheckedCriterion(set func(*pb.RevokeWhereRequest)) Criterion {
	return func(request *pb.RevokeWhereRequest) *Violation {
		set(request)
		return nil
	}
}

// nonEmptyCriterion returns a criterion that rejects an empty value, which would match all users.
func nonEmptyCriterion(name, value string, set func(*pb.RevokeWhereRequest)) Criterion {
	if value != "" {
		return uncheckedCriterion(set)
	}
	return func(*pb.RevokeWhereRequest) *Violation {
		return &Violation{name, "is empty, and would match all users: leave it out if you mean that"}
	}
}

// WhereSubject matches everything that belongs to a user.
func WhereSubject(subject string) Criterion {
	return nonEmptyCriterion("subject", subject, func(request *pb.RevokeWhereRequest) { request.Subject = subject })
}

// WhereClient matches everything that was issued to a client.
func WhereClient(client string) Criterion {
	return nonEmptyCriterion("client", client, func(request *pb.RevokeWhereRequest) { request.Client = client })
}

// WhereDevice matches everything that was issued to a device.
func WhereDevice(device string) Criterion {
	return nonEmptyCriterion("device", device, func(request *pb.RevokeWhereRequest) { request.Device = device })
}

// WhereSession matches a session and everything bound to it.
func WhereSession(session string) Criterion {
	return nonEmptyCriterion("session", session, func(request *pb.RevokeWhereRequest) { request.Session = session })
}

// WhereGrant matches the records and families of a grant, including any created later from those records. A grant is an
// application-defined name for one consent. WhereGrant can't be combined with other criteria.
func WhereGrant(grant string) Criterion {
	return nonEmptyCriterion("grant", grant, func(request *pb.RevokeWhereRequest) { request.Grant = grant })
}

// WhereIP matches an address, or a range such as 10.0.0.0/8.
func WhereIP(ip string) Criterion {
	return nonEmptyCriterion("ip", ip, func(request *pb.RevokeWhereRequest) { request.Ip = ip })
}

// WhereRegion matches the value of the attribute `region`.
func WhereRegion(region string) Criterion {
	return nonEmptyCriterion("region", region, func(request *pb.RevokeWhereRequest) { request.Region = region })
}

// WhereAttribute matches an attribute with exactly this value.
func WhereAttribute(name, value string) Criterion {
	return nonEmptyCriterion("attribute", name, func(request *pb.RevokeWhereRequest) {
		if request.Attributes == nil {
			request.Attributes = map[string]string{}
		}
		request.Attributes[name] = value
	})
}

// CreatedBefore matches objects created before a time, which must be neither zero nor in the future.
func CreatedBefore(at time.Time) Criterion {
	return func(request *pb.RevokeWhereRequest) *Violation {
		if request.CreatedBeforeUnixMs = unixMs(at); at.IsZero() {
			return &Violation{"createdBefore", "is the zero time"}
		}
		return nil
	}
}

// WholeTenant matches everything in the tenant, including registered clients and consents. To end only logins, use
// [Tenant.LogOutAllUsers].
func WholeTenant() Criterion {
	return uncheckedCriterion(func(request *pb.RevokeWhereRequest) { request.WholeTenant = true })
}

// ExceptFamilies exempts active families from a revocation. At most 16 families and sessions can be exempted in total.
func ExceptFamilies(ids ...FamilyID) Criterion {
	return uncheckedCriterion(func(request *pb.RevokeWhereRequest) {
		request.ExceptFamilyIds = append(request.ExceptFamilyIds, mapSlice(ids, func(id FamilyID) []byte { return id[:] })...)
	})
}

// ExceptSessions exempts active sessions, and everything bound to them, from a revocation.
func ExceptSessions(sessions ...string) Criterion {
	return uncheckedCriterion(func(request *pb.RevokeWhereRequest) {
		request.ExceptSessions = append(request.ExceptSessions, sessions...)
	})
}

// Because sets the reason of a revocation. Later refusals contain the reason.
func Because(reason string) Criterion {
	return uncheckedCriterion(func(request *pb.RevokeWhereRequest) { request.Reason = reason })
}

// MatchCount counts the objects that match a revocation's criteria. An object that doesn't match, but ends because its
// session is revoked, is not counted.
type MatchCount struct {
	// Position identifies the revocation for [Tenant.GetRevocation]. All matching objects created before this position
	// are revoked.
	Position uint64
	// Families is the number of matching families.
	Families int
	// Sessions is the number of matching sessions.
	Sessions int
	// Exact reports whether Families and Sessions are exact. If it is false, Families is an estimate and Sessions a
	// lower bound, or counting timed out.
	Exact bool
	// Records and RedisKeys are the numbers of matching records and Redis keys. They are lower bounds, unless OthersExact
	// is true.
	Records   int
	RedisKeys int
	// OthersExact reports whether the counts Records and RedisKeys are exact.
	OthersExact bool
	// KeptFamilies and KeptSessions list the families and sessions that stay active because of [ExceptFamilies] and
	// [ExceptSessions].
	KeptFamilies []FamilyID
	KeptSessions []string
}

// LogOut revokes all logins of a user, and returns their counts. The reason is optional. An empty subject or an unknown
// tenant is an [*Error].
func (t *Tenant) LogOut(ctx context.Context, subject, reason string) (MatchCount, error) {
	return t.Strict().RevokeWhere(ctx, WhereSubject(subject), Because(reason))
}

// LogOutAllUsers ends every login of the tenant, and returns their counts. It keeps other records, such as registered
// clients, consents, lockouts and used proofs. The reason is optional. It fails unless all nodes run release 0.4.0 or
// later.
func (t *Tenant) LogOutAllUsers(ctx context.Context, reason string) (MatchCount, error) {
	allUsers := uncheckedCriterion(func(request *pb.RevokeWhereRequest) { request.AllUsers = true })
	count, err := t.Strict().RevokeWhere(ctx, allUsers, Because(reason))

	// An older node ignores the field all_users, and its error suggests whole_tenant instead. Replace that advice,
	// because whole_tenant would destroy the records that the caller wants to keep.
	advisesWholeTenant := func(violation Violation) bool { return violation.Field == "whole_tenant" }
	if callErr, ok := errors.AsType[*Error](err); ok && slices.ContainsFunc(callErr.Violations, advisesWholeTenant) {
		advice := invalidRequest(Violation{"all_users", "needs release 0.4.0: upgrade all nodes first"})
		callErr.Message = advice.Message
		callErr.Violations = advice.Violations
	}
	return count, err
}

// RevokeWhere atomically revokes everything that matches all criteria, and returns the counts. It fails with
// [ErrInvalidRequest] if there is no criterion, or if a criterion is empty.
func (t *Tenant) RevokeWhere(ctx context.Context, criteria ...Criterion) (MatchCount, error) {
	return t.revokeWhere(ctx, false, criteria)
}

// CountWhere counts the objects that [Tenant.RevokeWhere] would revoke, without revoking them. It validates the
// criteria in the same way.
func (t *Tenant) CountWhere(ctx context.Context, criteria ...Criterion) (MatchCount, error) {
	return t.revokeWhere(ctx, true, criteria)
}

func (t *Tenant) revokeWhere(ctx context.Context, dryRun bool, criteria []Criterion) (MatchCount, error) {
	request := &pb.RevokeWhereRequest{DryRun: dryRun}
	var violations []Violation
	check := func(isMistake bool, warned *sync.Once, mistake Violation) {
		if isMistake && t.rejectOrWarn(warned, invalidRequest(mistake)) {
			violations = append(violations, mistake)
		}
	}

	for _, criterion := range criteria {
		before := proto.CloneOf(request)
		if violation := criterion(request); violation != nil {
			violations = append(violations, *violation)
		}

		// Detect whether this criterion overwrote a value set by an earlier criterion: copy the earlier values back, and see
		// whether the request changes. Exceptions and reasons may be given repeatedly, so they are not copied back.
		before.ExceptFamilyIds = nil
		before.ExceptSessions = nil
		before.Reason = ""
		restored := proto.CloneOf(request)
		proto.Merge(restored, before)
		check(!proto.Equal(restored, request), &warnedOfRepetition, Violation{"criterion", "has two values: make one call for each"})
	}

	isEarly := request.CreatedBeforeUnixMs != nil && *request.CreatedBeforeUnixMs < plausibleUnixMsMin
	check(isEarly, &warnedOfTime, Violation{"createdBefore", "is before 2001, and would match nothing: check its unit"})
	check(slices.Contains(mapSlice(request.ExceptFamilyIds, decodeFamilyID), FamilyID{}), &warnedOfFamily, zeroFamilyViolation)
	if len(violations) > 0 {
		return MatchCount{}, invalidRequest(violations...)
	}

	response, err := call[*pb.RevokeWhereResponse](ctx, t, request)
	return MatchCount{
		Position:     response.GetPosition(),
		Families:     int(response.GetMatched().GetFamilies()),
		Sessions:     int(response.GetMatched().GetSessions()),
		Exact:        response.GetMatched().GetExact(),
		Records:      int(response.GetMatched().GetRecords()),
		RedisKeys:    int(response.GetMatched().GetRedisKeys()),
		OthersExact:  response.GetMatched().GetOthersExact(),
		KeptFamilies: mapSlice(response.GetKeptFamilyIds(), decodeFamilyID),
		KeptSessions: response.GetKeptSessions(),
	}, err
}

// RevocationState describes a revocation made by [Tenant.RevokeWhere].
type RevocationState struct {
	// At is the time of the revocation.
	At time.Time
	// Reason is the text supplied with the revocation.
	Reason string
	// Swept reports whether the cluster's background sweep has marked every matching object as revoked. The revocation is
	// in force even before the sweep finishes.
	Swept bool
}

// GetRevocation returns the revocation at a position that [Tenant.RevokeWhere] returned. It is refused with
// [ErrNotFound] if there is none, or if its sweep finished more than 24 hours ago.
func (t *Tenant) GetRevocation(ctx context.Context, position uint64, options ...ReadOption) (RevocationState, error) {
	request := &pb.GetRevocationRequest{Revocation: position, Consistency: consistency(options)}
	response, err := call[*pb.GetRevocationResponse](ctx, t, request)
	revocation := response.GetRevocation()
	swept := revocation.GetSweep() == nil || revocation.GetSweep().DoneAtUnixMs != nil
	return RevocationState{timeFromUnixMs(revocation.GetAtUnixMs()), revocation.GetReason(), swept}, err
}

// RequireReauthentication revokes everything derived from a user's earlier logins, so that the user must log in again.
// It returns the position of the write. Refusals include [ErrTenantUnknown], [ErrNameReused] and [ErrStaleRequest].
func (t *Tenant) RequireReauthentication(ctx context.Context, subject, reason string) (position uint64, err error) {
	request := &pb.RequireReauthenticationRequest{Subject: subject, Reason: reason}
	response, err := call[*pb.RequireReauthenticationResponse](ctx, t, request)
	return response.GetPosition(), err
}

// Suspendable is the target of [Tenant.Suspend] or [Tenant.Resume].
type Suspendable struct{ target *pb.Suspendable }

// Subject returns a suspension target that covers everything of a user.
func Subject(subject string) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_Subject{Subject: subject}}}
}

// ClientID returns a suspension target that covers everything issued to an OAuth client.
func ClientID(client string) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_Client{Client: client}}}
}

// OneFamily returns a suspension target that covers one family.
func OneFamily(id FamilyID) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_FamilyId{FamilyId: id[:]}}}
}

// Everything returns a suspension target that covers the whole tenant.
func Everything() Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_WholeTenant{WholeTenant: true}}}
}

// Suspend blocks the target until [Tenant.Resume] is called, and returns the position of the write. Refusals include
// [ErrNotFound], [ErrRevoked] and [ErrExpired].
func (t *Tenant) Suspend(ctx context.Context, target Suspendable, reason string) (position uint64, err error) {
	response, err := call[*pb.SuspendResponse](ctx, t, &pb.SuspendRequest{What: target.target, Reason: reason})
	return response.GetPosition(), err
}

// Resume lifts a suspension, and returns the position of the write. Objects that are neither revoked nor expired
// become active again. Refusals include [ErrNotFound], [ErrRevoked] and [ErrExpired].
func (t *Tenant) Resume(ctx context.Context, target Suspendable) (position uint64, err error) {
	response, err := call[*pb.ResumeResponse](ctx, t, &pb.ResumeRequest{What: target.target})
	return response.GetPosition(), err
}

// SendSignal sends a security event about a user to the receivers of revocation events, and returns the position of
// the write. The event is the last segment of an OpenID CAEP event URI, such as credential-change. The details are a
// JSON object with the event's fields. Refusals include [ErrTenantUnknown], [ErrNameReused] and [ErrStaleRequest].
func (t *Tenant) SendSignal(ctx context.Context, subject, event, details string) (position uint64, err error) {
	request := &pb.SendSignalRequest{Subject: subject, Event: event, Details: details}
	response, err := call[*pb.SendSignalResponse](ctx, t, request)
	return response.GetPosition(), err
}

// WaitForAll waits until all members of the cluster have applied the write at a position, and returns the addresses of
// members that did not confirm within the duration wait. Lagging members don't cause an error, because the write is
// already committed.
func (c *Client) WaitForAll(ctx context.Context, position uint64, wait time.Duration) (pending []string, err error) {
	ctx, cancel := c.withDeadline(ctx, wait)
	defer cancel()
	request := &pb.WaitForAllRequest{Position: position, WaitMs: uint64(max(1, wait.Milliseconds()))}
	err = c.withRetries(ctx, true, c.config.AttemptTimeout+wait, func(ctx context.Context, n *node) *failure {
		const path = "/jeton.v1.RevocationService/WaitForAll"
		response, err := procedure[pb.WaitForAllRequest, pb.WaitForAllResponse](n, path).CallUnary(ctx, connect.NewRequest(request))
		if err != nil {
			return streamFailure(err)
		}
		pending = mapSlice(response.Msg.Pending, (*pb.PendingNode).GetClientAddr)
		return nil
	})
	return pending, err
}

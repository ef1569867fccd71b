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

// RevocationResult is the result of revoking one thing. It is in force on every node from its position on.
type RevocationResult struct {
	Position uint64
	// Result is REVOKED, ALREADY (it was revoked or had ended before) or UNKNOWN (there was nothing to revoke).
	Result string
}

func revokedOf(result pb.RevocationResult, position uint64) RevocationResult {
	return RevocationResult{position, nameOf(result, "REVOCATION_RESULT_")}
}

// RevokeToken revokes the family of a token, the newest or an old one (RFC 7009). A text that is no token is UNKNOWN.
func (t *Tenant) RevokeToken(ctx context.Context, token Token, client string) (RevocationResult, error) {
	shown, err := presented(token)
	if err != nil {
		return RevocationResult{Result: "UNKNOWN"}, nil
	}
	response, err := call[*pb.RevokeTokenResponse](ctx, t, &pb.RevokeTokenRequest{Token: shown, Client: client})
	return revokedOf(response.GetResult(), response.GetPosition()), err
}

// RevokeFamily revokes one family. Later refusals contain the reason, which may be empty.
func (t *Tenant) RevokeFamily(ctx context.Context, id FamilyID, reason string) (RevocationResult, error) {
	return change(ctx, t, revokeFamily(id, reason))
}

func revokeFamily(id FamilyID, reason string) step[RevocationResult] {
	request := &pb.RevokeFamilyRequest{FamilyId: id[:], Reason: reason}
	read := func(it *pb.RevokeFamilyResponse) RevocationResult { return revokedOf(it.GetResult(), it.Position) }
	return changeOf(request, read).rejectedIf(id == FamilyID{}, &warnedOfFamily, zeroFamily)
}

// Criterion says what [Tenant.RevokeWhere] revokes, or what it spares.
type Criterion func(*pb.RevokeWhereRequest) *Violation

// setting makes a criterion that can't be wrong.
func setting(set func(*pb.RevokeWhereRequest)) Criterion {
	return func(it *pb.RevokeWhereRequest) *Violation {
		set(it)
		return nil
	}
}

// where makes a criterion of a value that must not be empty: that would match all users.
func where(name, value string, set func(*pb.RevokeWhereRequest)) Criterion {
	if value != "" {
		return setting(set)
	}
	return func(*pb.RevokeWhereRequest) *Violation {
		return &Violation{name, "is empty, and would match all users: leave it out if you mean that"}
	}
}

// WhereSubject matches all that belongs to a user.
func WhereSubject(subject string) Criterion {
	return where("subject", subject, func(it *pb.RevokeWhereRequest) { it.Subject = subject })
}

// WhereClient matches all that was issued to a client.
func WhereClient(client string) Criterion {
	return where("client", client, func(it *pb.RevokeWhereRequest) { it.Client = client })
}

// WhereDevice matches all that was issued to a device.
func WhereDevice(device string) Criterion {
	return where("device", device, func(it *pb.RevokeWhereRequest) { it.Device = device })
}

// WhereSession matches a session and all that is bound to it.
func WhereSession(session string) Criterion {
	return where("session", session, func(it *pb.RevokeWhereRequest) { it.Session = session })
}

// WhereGrant matches the records and families of a grant, and what is made later from these records. A grant is your name
// for one consent. It can't be combined with other criteria.
func WhereGrant(grant string) Criterion {
	return where("grant", grant, func(it *pb.RevokeWhereRequest) { it.Grant = grant })
}

// WhereIP matches an address, or a range such as 10.0.0.0/8.
func WhereIP(ip string) Criterion {
	return where("ip", ip, func(it *pb.RevokeWhereRequest) { it.Ip = ip })
}

// WhereRegion matches the value of the attribute `region`.
func WhereRegion(region string) Criterion {
	return where("region", region, func(it *pb.RevokeWhereRequest) { it.Region = region })
}

// WhereAttribute matches an attribute with exactly this value.
func WhereAttribute(name, value string) Criterion {
	return where("attribute", name, func(it *pb.RevokeWhereRequest) {
		if it.Attributes == nil {
			it.Attributes = map[string]string{}
		}
		it.Attributes[name] = value
	})
}

// CreatedBefore matches what was created before a time, which must not be in the future.
func CreatedBefore(at time.Time) Criterion {
	return func(it *pb.RevokeWhereRequest) *Violation {
		if it.CreatedBeforeUnixMs = unixMs(at); at.IsZero() {
			return &Violation{"createdBefore", "is the zero time"}
		}
		return nil
	}
}

// WholeTenant matches everything of the tenant, also registered clients and consents. [Tenant.LogOutAllUsers] keeps those.
func WholeTenant() Criterion {
	return setting(func(it *pb.RevokeWhereRequest) { it.WholeTenant = true })
}

// ExceptFamilies spares active families: together with sessions at most 16.
func ExceptFamilies(ids ...FamilyID) Criterion {
	return setting(func(it *pb.RevokeWhereRequest) {
		it.ExceptFamilyIds = append(it.ExceptFamilyIds, convert(ids, func(id FamilyID) []byte { return id[:] })...)
	})
}

// ExceptSessions spares active sessions, and what is bound to them.
func ExceptSessions(sessions ...string) Criterion {
	return setting(func(it *pb.RevokeWhereRequest) { it.ExceptSessions = append(it.ExceptSessions, sessions...) })
}

// Because gives the reason that later refusals contain.
func Because(reason string) Criterion {
	return setting(func(it *pb.RevokeWhereRequest) { it.Reason = reason })
}

// MatchCount is how much a revocation matches. What ends only because its session ends is not counted.
type MatchCount struct {
	// Position identifies the revocation: see [Tenant.GetRevocation]. Everything that matches and was made before is revoked.
	Position uint64
	Families int
	Sessions int
	// Exact: otherwise Families is an estimate and Sessions a minimum, or there was no time to count.
	Exact bool
	// Records and RedisKeys are minimums, unless OthersExact is set.
	Records     int
	RedisKeys   int
	OthersExact bool
	// KeptFamilies and KeptSessions are the exceptions that stay active.
	KeptFamilies []FamilyID
	KeptSessions []string
}

// LogOut revokes all logins of a user. The subject must not be empty, and the reason may be. An unknown tenant is an [*Error].
func (t *Tenant) LogOut(ctx context.Context, subject, reason string) (MatchCount, error) {
	return t.Strict().RevokeWhere(ctx, WhereSubject(subject), Because(reason))
}

// LogOutAllUsers ends every login of the tenant. It keeps the records that are no logins, such as registered clients, consents,
// lockouts and used proofs. The reason may be empty. It fails unless all nodes run release 0.4.0 or later.
func (t *Tenant) LogOutAllUsers(ctx context.Context, reason string) (MatchCount, error) {
	allUsers := setting(func(request *pb.RevokeWhereRequest) { request.AllUsers = true })
	count, err := t.Strict().RevokeWhere(ctx, allUsers, Because(reason))
	// A node that doesn't know all_users advises whole_tenant, which would destroy the records that the caller wants to keep.
	advisesWholeTenant := func(violation Violation) bool { return violation.Field == "whole_tenant" }
	if callErr, ok := errors.AsType[*Error](err); ok && slices.ContainsFunc(callErr.Violations, advisesWholeTenant) {
		advice := invalid(Violation{"all_users", "needs release 0.4.0: upgrade all nodes first"})
		callErr.Message = advice.Message
		callErr.Violations = advice.Violations
	}
	return count, err
}

// RevokeWhere revokes everything that matches all criteria, in one log entry, however much that is.
func (t *Tenant) RevokeWhere(ctx context.Context, criteria ...Criterion) (MatchCount, error) {
	return t.revokeWhere(ctx, false, criteria)
}

// CountWhere returns how much [Tenant.RevokeWhere] would revoke.
func (t *Tenant) CountWhere(ctx context.Context, criteria ...Criterion) (MatchCount, error) {
	return t.revokeWhere(ctx, true, criteria)
}

func (t *Tenant) revokeWhere(ctx context.Context, dryRun bool, criteria []Criterion) (MatchCount, error) {
	request := &pb.RevokeWhereRequest{DryRun: dryRun}
	var wrong []Violation
	check := func(isMistake bool, warned *sync.Once, mistake Violation) {
		if isMistake && t.rejects(warned, invalid(mistake)) {
			wrong = append(wrong, mistake)
		}
	}
	for _, criterion := range criteria {
		before := proto.CloneOf(request)
		if violation := criterion(request); violation != nil {
			wrong = append(wrong, *violation)
		}
		// A criterion was replaced if writing the earlier values back changes the request. Exceptions and reasons may be repeated.
		before.ExceptFamilyIds, before.ExceptSessions, before.Reason = nil, nil, ""
		restored := proto.CloneOf(request)
		proto.Merge(restored, before)
		check(!proto.Equal(restored, request), &warnedOfRepetition, Violation{"criterion", "has two values: make one call for each"})
	}
	isEarly := request.CreatedBeforeUnixMs != nil && *request.CreatedBeforeUnixMs < plausibleUnixMsMin
	check(isEarly, &warnedOfTime, Violation{"createdBefore", "is before 2001, and would match nothing: check its unit"})
	check(slices.Contains(convert(request.ExceptFamilyIds, familyOf), FamilyID{}), &warnedOfFamily, zeroFamily)
	if len(wrong) > 0 {
		return MatchCount{}, invalid(wrong...)
	}
	it, err := call[*pb.RevokeWhereResponse](ctx, t, request)
	return MatchCount{
		Position:     it.GetPosition(),
		Families:     int(it.GetMatched().GetFamilies()),
		Sessions:     int(it.GetMatched().GetSessions()),
		Exact:        it.GetMatched().GetExact(),
		Records:      int(it.GetMatched().GetRecords()),
		RedisKeys:    int(it.GetMatched().GetRedisKeys()),
		OthersExact:  it.GetMatched().GetOthersExact(),
		KeptFamilies: convert(it.GetKeptFamilyIds(), familyOf),
		KeptSessions: it.GetKeptSessions(),
	}, err
}

// RevocationState is a [Tenant.RevokeWhere], in force since its position.
type RevocationState struct {
	At     time.Time
	Reason string
	// Swept: nothing is left to mark. No answer depends on it.
	Swept bool
}

// GetRevocation returns a revocation, by the position that [Tenant.RevokeWhere] returned.
func (t *Tenant) GetRevocation(ctx context.Context, position uint64, options ...ReadOption) (RevocationState, error) {
	request := &pb.GetRevocationRequest{Revocation: position, Consistency: consistency(options)}
	response, err := call[*pb.GetRevocationResponse](ctx, t, request)
	it := response.GetRevocation()
	swept := it.GetSweep() == nil || it.GetSweep().DoneAtUnixMs != nil
	return RevocationState{instant(it.GetAtUnixMs()), it.GetReason(), swept}, err
}

// RequireReauthentication revokes what was made from earlier logins of a user, who has to log in again.
func (t *Tenant) RequireReauthentication(ctx context.Context, subject, reason string) (position uint64, err error) {
	request := &pb.RequireReauthenticationRequest{Subject: subject, Reason: reason}
	response, err := call[*pb.RequireReauthenticationResponse](ctx, t, request)
	return response.GetPosition(), err
}

// Suspendable is what can be suspended.
type Suspendable struct{ it *pb.Suspendable }

// Subject is everything of a user.
func Subject(subject string) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_Subject{Subject: subject}}}
}

// ClientID is everything that was issued to a client.
func ClientID(client string) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_Client{Client: client}}}
}

// OneFamily is one family.
func OneFamily(id FamilyID) Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_FamilyId{FamilyId: id[:]}}}
}

// Everything is the whole tenant.
func Everything() Suspendable {
	return Suspendable{&pb.Suspendable{Root: &pb.Suspendable_WholeTenant{WholeTenant: true}}}
}

// Suspend blocks something until [Tenant.Resume].
func (t *Tenant) Suspend(ctx context.Context, what Suspendable, reason string) (position uint64, err error) {
	response, err := call[*pb.SuspendResponse](ctx, t, &pb.SuspendRequest{What: what.it, Reason: reason})
	return response.GetPosition(), err
}

// Resume ends a suspension. Whatever was not revoked and has not expired is active again.
func (t *Tenant) Resume(ctx context.Context, what Suspendable) (position uint64, err error) {
	response, err := call[*pb.ResumeResponse](ctx, t, &pb.ResumeRequest{What: what.it})
	return response.GetPosition(), err
}

// SendSignal sends another event about a user to the receivers of revocation events. The event is the last word of its URI
// in OpenID CAEP, such as credential-change, and the details are a JSON object with its fields.
func (t *Tenant) SendSignal(ctx context.Context, subject, event, details string) (position uint64, err error) {
	request := &pb.SendSignalRequest{Subject: subject, Event: event, Details: details}
	response, err := call[*pb.SendSignalResponse](ctx, t, request)
	return response.GetPosition(), err
}

// WaitForAll waits until all members of the cluster have applied a position. It returns the addresses of those that have not
// confirmed that in time. The change is in force all the same.
func (c *Client) WaitForAll(ctx context.Context, position uint64, wait time.Duration) (pending []string, err error) {
	ctx, cancel := c.withDeadline(ctx, wait)
	defer cancel()
	request := &pb.WaitForAllRequest{Position: position, WaitMs: uint64(max(1, wait.Milliseconds()))}
	err = c.try(ctx, true, c.config.AttemptTimeout+wait, func(ctx context.Context, n *node) *failure {
		const path = "/jeton.v1.RevocationService/WaitForAll"
		response, err := procedure[pb.WaitForAllRequest, pb.WaitForAllResponse](n, path).CallUnary(ctx, connect.NewRequest(request))
		if err != nil {
			return failureOfStream(err)
		}
		pending = convert(response.Msg.Pending, (*pb.PendingNode).GetClientAddr)
		return nil
	})
	return pending, err
}

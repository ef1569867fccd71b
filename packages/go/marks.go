package jeton

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// accessSkew is how far clocks may differ: a token that has only its time of issue counts as older than a cutoff if it was
// issued up to this long after it.
const accessSkew = 5 * time.Second

// marks are all revocations in force in a tenant, by what they name. They judge access tokens by the rules of CheckAccess, in
// the same order: docs/reference/access.md.
type marks struct {
	byName map[markName]mark
	// incomplete: something was revoked in a way that this release doesn't know. It may affect any token.
	incomplete bool
}

// markName is what a revocation is about. A cutoff has the names of a [Change], and its kind.
type markName struct {
	kind                             string
	subject, client, device, session string
	family                           FamilyID
	id                               string
}

type mark struct {
	Revocation
	// until is when no access token can be affected any more. Zero: never.
	until time.Time
	// over: a suspension that has ended. It is kept, so that nothing older brings it back.
	over           bool
	exceptFamilies []FamilyID
	exceptSessions []string
}

// take adds what one command has changed.
func (m *marks) take(event *pb.RevocationEvent) {
	position := event.GetAt().GetPosition()
	for _, it := range event.Changes {
		change := changeFrom(it)
		if change.Kind == "UNRECOGNIZED" {
			m.incomplete = true
			continue
		}
		// The family of zeros is the one that no token can name here. Its mark would look like the whole tenant's.
		isOfFamily := it.GetFamilyRevoked() != nil || cmp.Or(it.GetSuspended(), it.GetResumed()).GetFamilyId() != nil
		if isOfFamily && change.Family == (FamilyID{}) {
			continue
		}
		made := mark{
			Revocation:     Revocation{Position: position, At: instant(event.GetAt().GetAtUnixMs())},
			until:          instant(event.GetUntilUnixMs()),
			exceptFamilies: change.ExceptFamilies,
			exceptSessions: change.ExceptSessions,
		}
		switch change.Kind {
		case "FAMILY_REVOKED":
			made.Cause = nameOf(it.GetFamilyRevoked().Cause, "CAUSE_")
		case "SESSION_ENDED":
			made.Cause = "SESSION"
		case "ACCESS_TOKEN_REVOKED":
			made.Cause = "ACCESS_TOKEN"
		case "SUSPENDED", "RESUMED":
			made.Cause, made.over = "SUSPENSION", change.Kind == "RESUMED"
			// A suspension lasts until it is ended. Nothing is issued for a suspended family, so its older tokens expire.
			if change.Kind == "SUSPENDED" && change.Family == (FamilyID{}) {
				made.until = time.Time{}
			}
			change.Kind = "SUSPENDED"
		default:
			made.Cause = change.Kind
		}
		name := markName{change.Kind, change.Subject, change.Client, change.Device, change.Session, change.Family, change.ID}
		if known, ok := m.byName[name]; !ok || known.Position <= position {
			m.byName[name] = made
		}
	}
}

// forget removes what can affect no token any more, by the cluster's clock.
func (m *marks) forget(now time.Time) {
	maps.DeleteFunc(m.byName, func(_ markName, it mark) bool { return !it.until.IsZero() && !now.Before(it.until) })
}

// judge returns why an access token must not be accepted, or nil.
func (m *marks) judge(claims Claims) *AccessDenied {
	// A claim that is missing names no mark, or the suspension of the whole tenant.
	suspended := []markName{
		{kind: "SUSPENDED"}, {kind: "SUSPENDED", subject: claims.Subject}, {kind: "SUSPENDED", client: claims.Client},
	}
	return cmp.Or(
		m.first("JTI", markName{kind: "ACCESS_TOKEN_REVOKED", id: claims.ID, client: claims.Client}),
		m.first("SUSPENSION", suspended...),
		m.first("SESSION", markName{kind: "SESSION_ENDED", session: claims.Session}),
		m.first("FAMILY", markName{kind: "FAMILY_REVOKED", family: claims.Family}),
		m.first("FAMILY", markName{kind: "SUSPENDED", family: claims.Family}),
		m.cutoff(claims),
	)
}

// cutoff finds the first cutoff that the token is older than.
func (m *marks) cutoff(claims Claims) *AccessDenied {
	names := make([]markName, 0, 17)
	names = append(names, markName{kind: "REAUTHENTICATION", subject: claims.Subject})
	// A cutoff names any of these four. It matches if the token has all that it names.
	orAny := func(claim string) []string { return slices.Compact([]string{"", claim}) }
	for _, subject := range orAny(claims.Subject) {
		for _, client := range orAny(claims.Client) {
			for _, device := range orAny(claims.Device) {
				for _, session := range orAny(claims.Session) {
					names = append(names, markName{kind: "CUTOFF", subject: subject, client: client, device: device, session: session})
				}
			}
		}
	}
	names = slices.DeleteFunc(names, func(name markName) bool { return !m.byName[name].cuts(claims) })
	if claims.Position == 0 {
		return m.first("IAT", names...)
	}
	return m.first("POSITION", names...)
}

// cuts returns whether a token is older than this cutoff, and not one of its exceptions.
func (m mark) cuts(claims Claims) bool {
	older := claims.Position != 0 && claims.Position < m.Position ||
		// Without a time of issue, the token may be older than anything.
		claims.Position == 0 && !claims.IssuedAt.After(m.At.Add(accessSkew))
	spared := claims.Family != (FamilyID{}) && slices.Contains(m.exceptFamilies, claims.Family) ||
		claims.Session != "" && slices.Contains(m.exceptSessions, claims.Session)
	return older && !spared
}

// first returns the earliest of the marks with these names.
func (m *marks) first(basis string, names ...markName) *AccessDenied {
	var found *AccessDenied
	for _, name := range names {
		it, ok := m.byName[name]
		if ok && !it.over && (found == nil || it.Position < found.Position) {
			found = &AccessDenied{basis, it.Revocation}
		}
	}
	return found
}

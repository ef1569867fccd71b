package jeton

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// clockSkewMax is the tolerated skew between the clocks of the token issuer and the cluster. If an access token has no
// position claim, a cutoff revokes it even if its issue time is up to this long after the cutoff.
const clockSkewMax = 5 * time.Second

// revocationIndex indexes a tenant's revocations by target. It checks access tokens by the same rules, in the same order, as
// CheckAccess. See docs/reference/access.md.
type revocationIndex struct {
	entries map[revocationKey]revocationEntry
	// incomplete is true once the index has received a kind of revocation that this release doesn't know. The index then
	// can't confirm that any token is still active.
	incomplete bool
}

// revocationKey identifies the target of a revocation by the kind and the ids of its [Change].
type revocationKey struct {
	kind                             string
	subject, client, device, session string
	family                           FamilyID
	id                               string
}

type revocationEntry struct {
	Revocation
	// expiresAt is when all affected access tokens have expired. The zero time means never.
	expiresAt time.Time
	// isLifted is true for a suspension that has been lifted. The entry stays in the index, so that a suspension event
	// with an earlier position can't take effect again.
	isLifted       bool
	exceptFamilies []FamilyID
	exceptSessions []string
}

// apply adds the changes of one event to the index.
func (m *revocationIndex) apply(event *pb.RevocationEvent) {
	position := event.GetAt().GetPosition()
	for _, encodedChange := range event.Changes {
		change := decodeChange(encodedChange)
		if change.Kind == "UNRECOGNIZED" {
			m.incomplete = true
			continue
		}

		// Ignore changes to the family whose id is all zeros. No token can name that family, and its index key would equal
		// the key that stands for the whole tenant.
		targetsFamily := encodedChange.GetFamilyRevoked() != nil || cmp.Or(encodedChange.GetSuspended(), encodedChange.GetResumed()).GetFamilyId() != nil
		if targetsFamily && change.Family == (FamilyID{}) {
			continue
		}

		entry := revocationEntry{
			Revocation:     Revocation{Position: position, At: timeFromUnixMs(event.GetAt().GetAtUnixMs())},
			expiresAt:      timeFromUnixMs(event.GetUntilUnixMs()),
			exceptFamilies: change.ExceptFamilies,
			exceptSessions: change.ExceptSessions,
		}
		switch change.Kind {
		case "FAMILY_REVOKED":
			entry.Cause = enumName(encodedChange.GetFamilyRevoked().Cause, "CAUSE_")
		case "SESSION_ENDED":
			entry.Cause = "SESSION"
		case "ACCESS_TOKEN_REVOKED":
			entry.Cause = "ACCESS_TOKEN"
		case "SUSPENDED", "RESUMED":
			entry.Cause = "SUSPENSION"
			entry.isLifted = change.Kind == "RESUMED"
			// Keep a suspension in the index until it is lifted. The exception is a suspended family: it gets no new access
			// tokens, so its entry can expire with the existing tokens.
			if change.Kind == "SUSPENDED" && change.Family == (FamilyID{}) {
				entry.expiresAt = time.Time{}
			}
			// Store a resumption under the suspension's key, so that it replaces the suspension.
			change.Kind = "SUSPENDED"
		default:
			entry.Cause = change.Kind
		}

		key := revocationKey{change.Kind, change.Subject, change.Client, change.Device, change.Session, change.Family, change.ID}
		if existing, ok := m.entries[key]; !ok || existing.Position <= position {
			m.entries[key] = entry
		}
	}
}

// prune removes the entries that have expired by the cluster's clock.
func (m *revocationIndex) prune(now time.Time) {
	maps.DeleteFunc(m.entries, func(_ revocationKey, entry revocationEntry) bool {
		return !entry.expiresAt.IsZero() && !now.Before(entry.expiresAt)
	})
}

// check returns why an access token must not be accepted, or nil.
func (m *revocationIndex) check(claims Claims) *AccessDenied {
	// A suspension key without ids stands for the whole tenant. An empty subject or client produces that same key, which
	// is harmless, because a suspension of the tenant applies to every token.
	suspended := []revocationKey{
		{kind: "SUSPENDED"}, {kind: "SUSPENDED", subject: claims.Subject}, {kind: "SUSPENDED", client: claims.Client},
	}
	return cmp.Or(
		m.earliestDenial("JTI", revocationKey{kind: "ACCESS_TOKEN_REVOKED", id: claims.ID, client: claims.Client}),
		m.earliestDenial("SUSPENSION", suspended...),
		m.earliestDenial("SESSION", revocationKey{kind: "SESSION_ENDED", session: claims.Session}),
		m.earliestDenial("FAMILY", revocationKey{kind: "FAMILY_REVOKED", family: claims.Family}),
		m.earliestDenial("FAMILY", revocationKey{kind: "SUSPENDED", family: claims.Family}),
		m.cutoff(claims),
	)
}

// cutoff returns a denial for the earliest cutoff that covers the token, or nil.
func (m *revocationIndex) cutoff(claims Claims) *AccessDenied {
	// There are at most 17 keys: one for reauthentication, and 16 subsets of four claims.
	keys := make([]revocationKey, 0, 17)
	keys = append(keys, revocationKey{kind: "REAUTHENTICATION", subject: claims.Subject})

	// A cutoff specifies any subset of subject, client, device and session, so look up every subset of the token's
	// claims.
	orAny := func(claim string) []string { return slices.Compact([]string{"", claim}) }
	for _, subject := range orAny(claims.Subject) {
		for _, client := range orAny(claims.Client) {
			for _, device := range orAny(claims.Device) {
				for _, session := range orAny(claims.Session) {
					keys = append(keys, revocationKey{kind: "CUTOFF", subject: subject, client: client, device: device, session: session})
				}
			}
		}
	}

	keys = slices.DeleteFunc(keys, func(key revocationKey) bool { return !m.entries[key].covers(claims) })
	if claims.Position == 0 {
		return m.earliestDenial("IAT", keys...)
	}
	return m.earliestDenial("POSITION", keys...)
}

// covers reports whether a token is older than this cutoff and is not exempt from it.
func (m revocationEntry) covers(claims Claims) bool {
	older := claims.Position != 0 && claims.Position < m.Position ||
		// A token without an issue time is treated as older than every cutoff.
		claims.Position == 0 && !claims.IssuedAt.After(m.At.Add(clockSkewMax))
	isExempt := claims.Family != (FamilyID{}) && slices.Contains(m.exceptFamilies, claims.Family) ||
		claims.Session != "" && slices.Contains(m.exceptSessions, claims.Session)
	return older && !isExempt
}

// earliestDenial looks up each of the given index keys, and returns a denial for the earliest revocation that it finds.
// It ignores lifted suspensions, and returns nil if it finds no revocation.
func (m *revocationIndex) earliestDenial(basis string, keys ...revocationKey) *AccessDenied {
	var earliest *AccessDenied
	for _, key := range keys {
		entry, ok := m.entries[key]
		if ok && !entry.isLifted && (earliest == nil || entry.Position < earliest.Position) {
			earliest = &AccessDenied{basis, entry.Revocation}
		}
	}
	return earliest
}

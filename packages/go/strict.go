package jeton

import (
	"log/slog"
	"sync"
)

// Strict returns the same tenant in its strict form, which new programs should use. It turns these mistakes of your server
// into an [*Error]. A tenant that is not strict logs one warning for each of them:
//
//   - [ErrTenantUnknown], [ErrNameReused] and [ErrStaleRequest] are no [*Refusal], which a server would blame on its user.
//   - A [FamilyFilter] needs Subject or AnySubject, so that an empty subject doesn't list all users.
//   - [Flight.Secret] needs 16 bytes.
//   - A [Criterion] must not be repeated with another value, and [CreatedBefore] needs a time from 2001 on.
//   - RevokeFamily and [ExceptFamilies] don't take the zero [FamilyID].
//   - A native token takes no [Presenter.Successor]. That field and [NewFamily.Token] must be UTF-8.
//   - [NewRecord.IfAbsent] excludes IfVersion, and the Family of [NewFamily.Code] must be zero or the new family's ID.
func (t *Tenant) Strict() *Tenant {
	return &Tenant{client: t.client, name: t.name, strict: true}
}

var warnedOfRefusal, warnedOfFilter, warnedOfSecret, warnedOfRepetition, warnedOfBytes sync.Once
var warnedOfTime, warnedOfFamily, warnedOfSuccessor, warnedOfVersion, warnedOfCode sync.Once

var zeroFamily = Violation{"family", "is the zero FamilyID: give the id of a family"}
var nativeSuccessor = Violation{"Successor", "is for opaque tokens: this one is native"}
var absentVersion = Violation{"IfVersion", "is given together with IfAbsent: choose one"}
var otherFamily = Violation{"Code.Family", "is not the id of the new family: set NewFamily.ID instead"}

// noText is the problem of a token that JSON and the other client libraries would change on its way to the user.
const noText = "is not UTF-8: encode random bytes, for example in base64url"

// plausibleUnixMsMin is the start of 2001. An earlier time was made from the wrong unit.
const plausibleUnixMsMin = 978_307_200_000

// rejects returns whether a mistake is an error on this tenant. If it isn't, the process gets one warning.
func (t *Tenant) rejects(warned *sync.Once, mistake error) bool {
	if !t.strict {
		warned.Do(func() {
			slog.Warn("jeton: this is an error only on a strict tenant: call Strict() on it", "tenant", t.name, "cause", mistake)
		})
	}
	return t.strict
}

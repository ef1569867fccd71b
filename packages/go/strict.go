package jeton

import (
	"log/slog"
	"sync"
)

// Strict returns a handle for the same tenant that reports the following programming errors as an [*Error]. New
// programs should use it. A tenant that is not strict only logs one warning for each kind:
//
//   - [ErrTenantUnknown], [ErrNameReused] and [ErrStaleRequest] are returned as an [*Error]. A server would
//     mistake a [*Refusal] for a problem with the user's token.
//   - A [FamilyFilter] needs Subject or AnySubject, so that an empty subject doesn't list all users.
//   - [Flight.Secret] needs 16 bytes.
//   - A [Criterion] must not be repeated with another value, and [CreatedBefore] needs a time from 2001 on.
//   - RevokeFamily and [ExceptFamilies] don't take the zero [FamilyID].
//   - A native token takes no [Presenter.Successor]. That field and [NewFamily.Token] must be UTF-8.
//   - [NewRecord.IfAbsent] excludes IfVersion, and the Family of [NewFamily.Code] must be zero or the new family's ID.
func (t *Tenant) Strict() *Tenant {
	return &Tenant{client: t.client, name: t.name, strict: true}
}

var warnedOfRefusal, warnedOfFilter, warnedOfSecret, warnedOfRepetition, warnedOfEncoding sync.Once
var warnedOfTime, warnedOfFamily, warnedOfSuccessor, warnedOfVersion, warnedOfCode sync.Once

var zeroFamilyViolation = Violation{"family", "is the zero FamilyID: give the id of a family"}
var nativeSuccessorViolation = Violation{"Successor", "is for opaque tokens: this one is native"}
var conflictingConditionsViolation = Violation{"IfVersion", "is given together with IfAbsent: choose one"}
var codeFamilyViolation = Violation{"Code.Family", "is not the id of the new family: set NewFamily.ID instead"}

// notUTF8Problem is the error text for a token that is not valid UTF-8. Such a token would be corrupted by JSON
// encoding and by the client libraries for other languages.
const notUTF8Problem = "is not UTF-8: encode random bytes, for example in base64url"

// plausibleUnixMsMin is the start of 2001 in Unix milliseconds. An earlier timestamp suggests that the caller has
// confused seconds with milliseconds.
const plausibleUnixMsMin = 978_307_200_000

// rejectOrWarn handles a programming mistake of the application. On a strict tenant, it returns true, and the caller
// must fail the operation. Otherwise it logs a warning, once per process, and returns false.
func (t *Tenant) rejectOrWarn(warned *sync.Once, mistake error) bool {
	if !t.strict {
		warned.Do(func() {
			slog.Warn("jeton: this is an error only on a strict tenant: call Strict() on it", "tenant", t.name, "cause", mistake)
		})
	}
	return t.strict
}

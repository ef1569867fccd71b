package jeton

import (
	"context"
	"crypto/rand"
	"time"
)

// PreparedFamily is a request to create one family that is safe to retry. Every attempt has the same request id, family id and
// first token, so a retry never creates a second family or evicts another login under a [FamilyCap].
type PreparedFamily struct {
	hidden
	tenant     *Tenant
	create     step[IssuedToken]
	requestID  [16]byte
	preparedAt time.Duration
}

// PrepareFamily generates the ids and the secret of a new family without calling the cluster. Use the result for one login only,
// and don't modify the maps, slices or pointed-to values of family afterwards.
func (t *Tenant) PrepareFamily(family NewFamily) *PreparedFamily {
	prepared := &PreparedFamily{tenant: t.Strict(), create: createFamily(family), preparedAt: monotonic()}
	_, _ = rand.Read(prepared.requestID[:])
	return prepared
}

// Create creates the family and returns its first token. If the outcome is unknown, call Create again. It returns the errors of
// [Tenant.CreateFamily] on a strict tenant, or [ErrStaleRequest] if the family was prepared more than 10 minutes ago.
func (p *PreparedFamily) Create(ctx context.Context) (IssuedToken, error) {
	if monotonic()-p.preparedAt > callTimeoutMax {
		message := "the family was prepared more than 10 minutes ago: prepare a new one"
		return IssuedToken{}, &Error{Code: ErrStaleRequest, Message: message, RequestID: p.requestID}
	}
	return execute(WithRequestID(ctx, p.requestID), p.tenant, p.create)
}

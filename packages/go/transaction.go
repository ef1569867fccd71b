package jeton

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Transaction performs several changes at one position, or none of them. The results of its steps are filled in when
// [Tenant.Transact] returns:
//
//	var tx jeton.Transaction
//	tx.If(jeton.RecordAbsent("consent", key))
//	tx.Then.PutRecord(jeton.NewRecord{Kind: "consent", Key: key})
//	login := tx.Then.CreateFamily(jeton.NewFamily{Subject: "alice", Client: "web"})
//	if done, err := tenant.Transact(ctx, &tx); err == nil && !done.Otherwise { use(login.Token) }
type Transaction struct {
	conditions []Condition
	// Then has the steps if all conditions hold, Else those if one doesn't: at most 32 each.
	Then, Else Branch
}

// If adds conditions. They are checked in order before anything changes: at most 32.
func (t *Transaction) If(conditions ...Condition) {
	t.conditions = append(slices.Clip(t.conditions), conditions...)
}

// Condition must hold for a transaction. It can't be about records of kinds that count misses.
type Condition struct{ it *pb.Comparison }

// RecordAtVersion holds if a read returns the record at this version. A record that was created again starts at version 1, and
// matches too. To exclude it, set [RecordChange.IfCreated] in a step.
func RecordAtVersion(kind string, key Digest, version uint64) Condition {
	at := &pb.RecordAtVersion{Kind: kind, Key: key[:], Version: version}
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordVersion{RecordVersion: at}}}
}

// RecordExists holds if a read returns the record, even if it was consumed.
func RecordExists(kind string, key Digest) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordExists{RecordExists: RecordKey{kind, key}.wire()}}}
}

// RecordAbsent holds if a read doesn't return the record.
func RecordAbsent(kind string, key Digest) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordAbsent{RecordAbsent: RecordKey{kind, key}.wire()}}}
}

// FamilyActive holds if the family is neither revoked nor suspended nor expired.
func FamilyActive(id FamilyID) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_FamilyAlive{FamilyAlive: id[:]}}}
}

// LockHeld holds if the lock is still held under this lease: a former holder changes nothing any more.
func LockHeld(lease *Lease) Condition {
	held := &pb.HeldLock{Lock: lease.Lock, Fence: lease.Fence}
	return Condition{&pb.Comparison{Holds: &pb.Comparison_LockHeld{LockHeld: held}}}
}

// Branch has the steps of a transaction, in order. Each method takes what the method of [Tenant] with its name takes, and
// returns where the result will be.
type Branch struct{ steps []branchStep }

type branchStep func(t *Tenant) (proto.Message, func(proto.Message) error, error)

func add[A any](b *Branch, it step[A]) *A {
	result := new(A)
	// Clipped, so that copies of a transaction don't overwrite each other's steps.
	b.steps = append(slices.Clip(b.steps), func(t *Tenant) (proto.Message, func(proto.Message) error, error) {
		request, read, err := it(t)
		return request, func(response proto.Message) (err error) {
			if !responds(response, request) || refusalIn(response) != nil {
				return malformed("a step has no result of its own")
			}
			*result, err = read(response)
			return err
		}, err
	})
	return result
}

// CreateFamily creates a family.
func (b *Branch) CreateFamily(family NewFamily) *IssuedToken { return add(b, createFamily(family)) }

// CreateSessionFamily adds a step that creates a family, which must have a session. See [Tenant.CreateSessionFamily].
func (b *Branch) CreateSessionFamily(family NewFamily) *IssuedToken {
	return add(b, createSessionFamily(family))
}

// Refresh exchanges a refresh token: at most one for each family.
func (b *Branch) Refresh(token Token, by Presenter) *IssuedToken { return add(b, refresh(token, by)) }

// Touch confirms that the client has received the newest token.
func (b *Branch) Touch(token Token) { add(b, touch(token)) }

// UpdateFamily changes a family.
func (b *Branch) UpdateFamily(id FamilyID, to FamilyChange) *StoredVersion {
	return add(b, updateFamily(id, to))
}

// RevokeFamily revokes a family.
func (b *Branch) RevokeFamily(id FamilyID, reason string) *RevocationResult {
	return add(b, revokeFamily(id, reason))
}

// PutRecord creates or replaces a record.
func (b *Branch) PutRecord(record NewRecord) *StoredVersion { return add(b, putRecord(record)) }

// PutSubjectRecord adds a step that stores a record, which must have a subject. See [Tenant.PutSubjectRecord].
func (b *Branch) PutSubjectRecord(record NewRecord) *StoredVersion {
	return add(b, putSubjectRecord(record))
}

// UpdateRecord changes only the given parts of a record.
func (b *Branch) UpdateRecord(kind string, key Digest, to RecordChange) *StoredVersion {
	return add(b, updateRecord(kind, key, to))
}

// DeleteRecord deletes a record.
func (b *Branch) DeleteRecord(kind string, key Digest, condition RecordCondition) *Deletion {
	return add(b, deleteRecord(kind, key, condition))
}

// DeleteRecords deletes all records that have an index key. It must stand before all steps that give a record this key.
func (b *Branch) DeleteRecords(kind string, indexKey Digest) { add(b, deleteRecords(kind, indexKey)) }

// Consume consumes a record. To create a family from a code, use [NewFamily.Code] instead, which links the two.
func (b *Branch) Consume(record Consumption) *ConsumedRecord { return add(b, consume(record)) }

// SeenOnce accepts a proof that is presented for the first time.
func (b *Branch) SeenOnce(proof Proof) { add(b, seenOnce(proof, time.Time{})) }

// SeenOnceIssuedAt adds a step that marks a proof with a known issue time as used. See [Tenant.SeenOnceIssuedAt].
func (b *Branch) SeenOnceIssuedAt(proof Proof, issuedAt time.Time) { add(b, seenOnce(proof, issuedAt)) }

// CreateSession starts a session.
func (b *Branch) CreateSession(session NewSession) *CreatedSession {
	return add(b, createSession(session))
}

// TouchSession restarts a session's idle lifetime, and changes the session.
func (b *Branch) TouchSession(id string, to SessionChange) *StoredVersion {
	return add(b, touchSession(id, to))
}

// EndSession ends a session.
func (b *Branch) EndSession(id, reason string) *EndedSession { return add(b, endSession(id, reason)) }

// TransactionResult says which steps took effect.
type TransactionResult struct {
	// Position of everything that the transaction did.
	Position uint64
	// Otherwise: a condition didn't hold, and the steps of Else took effect.
	Otherwise bool
	// Unmet is the index of that condition.
	Unmet int
}

// Transact performs a transaction. If a step is refused, none takes effect, and [Refusal.Step] names it.
func (t *Tenant) Transact(ctx context.Context, tx *Transaction) (TransactionResult, error) {
	then, readThen, err := tx.Then.plan(t)
	if err != nil {
		return TransactionResult{}, err
	}
	otherwise, readElse, err := tx.Else.plan(t)
	if err != nil {
		return TransactionResult{}, err
	}
	compare := convert(tx.conditions, func(it Condition) *pb.Comparison { return it.it })
	request := &pb.TransactRequest{Compare: compare, Then: then, Otherwise: otherwise}
	response, err := call[*pb.TransactResponse](ctx, t, request)
	if err != nil {
		return TransactionResult{}, err
	}
	done := TransactionResult{Position: response.Position, Otherwise: response.Unmet != nil, Unmet: int(response.GetUnmet())}
	reads := readThen
	if done.Otherwise {
		reads = readElse
	}
	if stopped := response.GetStopped(); stopped != nil {
		return done, stoppedBy(stopped, response.Position)
	}
	answers := response.GetDone().GetAnswers()
	if len(answers) != len(reads) {
		return done, malformed("not every step was answered")
	}
	for i, it := range answers {
		answer := unwrap(it, "answer")
		if answer == nil {
			return done, malformed("a step has no answer")
		}
		// What a step did, it did at the position of all.
		message := answer.ProtoReflect()
		if position := message.Descriptor().Fields().ByName("position"); message.Get(position).Uint() == 0 {
			message.Set(position, protoreflect.ValueOfUint64(response.Position))
		}
		if err := reads[i](answer); err != nil {
			return done, err
		}
	}
	return done, nil
}

func stoppedBy(stopped *pb.TransactionStopped, position uint64) error {
	answer := unwrap(stopped.Answer, "answer")
	if answer == nil {
		return malformed("a step has no answer")
	}
	err := refusalIn(answer)
	if rotation, ok := answer.(*pb.RotateResponse); ok && rotation.GetSuperseded() != nil {
		err = supersededOf(rotation)
	}
	refusal, ok := err.(*Refusal)
	if !ok {
		return malformed("a transaction was stopped without a refusal")
	}
	refusal.Step, refusal.Position = int(stopped.Operation), position
	return refusal
}

func (b *Branch) plan(t *Tenant) (
	operations []*pb.TransactOperation, reads []func(proto.Message) error, err error,
) {
	for _, it := range b.steps {
		request, read, err := it(t)
		if _, ok := err.(*Refusal); ok {
			// The step's text is no token. An unknown token stops only a branch that runs.
			request = &pb.TouchRequest{Token: &pb.PresentedToken{OpaqueDigest: new(Digest)[:]}}
			read = func(proto.Message) error { return malformed("an unknown token was accepted") }
		} else if err != nil {
			return nil, nil, err
		}
		operation := new(pb.TransactOperation)
		wrap(operation, "operation", request)
		operations, reads = append(operations, operation), append(reads, read)
	}
	return operations, reads, nil
}

package jeton

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Transaction applies several writes atomically, at one position. [Tenant.Transact] fills in the results of its steps:
//
//	var tx jeton.Transaction
//	tx.If(jeton.RecordAbsent("consent", key))
//	tx.Then.PutRecord(jeton.NewRecord{Kind: "consent", Key: key})
//	login := tx.Then.CreateFamily(jeton.NewFamily{Subject: "alice", Client: "web"})
//	if done, err := tenant.Transact(ctx, &tx); err == nil && !done.Otherwise { use(login.Token) }
type Transaction struct {
	conditions []Condition
	// Then runs if all conditions hold, and Else runs otherwise. Each branch may have at most 32 steps.
	Then, Else Branch
}

// If adds conditions, up to 32 in total. They are evaluated in order before any step runs.
func (t *Transaction) If(conditions ...Condition) {
	t.conditions = append(slices.Clip(t.conditions), conditions...)
}

// Condition is a predicate that selects the branch of a [Transaction]. It can't refer to record kinds that limit failed
// lookups.
type Condition struct{ comparison *pb.Comparison }

// RecordAtVersion returns a condition that holds if the record is readable and has this version. Versions restart at 1
// when a record is deleted and recreated, so a recreated record can match too. To prevent that, set
// [RecordChange.IfCreated] in a step.
func RecordAtVersion(kind string, key Digest, version uint64) Condition {
	at := &pb.RecordAtVersion{Kind: kind, Key: key[:], Version: version}
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordVersion{RecordVersion: at}}}
}

// RecordExists returns a condition that is true if [Tenant.GetRecord] would find the record. A consumed record still
// exists.
func RecordExists(kind string, key Digest) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordExists{RecordExists: RecordKey{kind, key}.toProto()}}}
}

// RecordAbsent returns a condition that is true if [Tenant.GetRecord] would not find the record.
func RecordAbsent(kind string, key Digest) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_RecordAbsent{RecordAbsent: RecordKey{kind, key}.toProto()}}}
}

// FamilyActive returns a condition that is true unless the family is unknown, revoked, suspended or expired.
func FamilyActive(id FamilyID) Condition {
	return Condition{&pb.Comparison{Holds: &pb.Comparison_FamilyAlive{FamilyAlive: id[:]}}}
}

// LockHeld returns a condition that is true while the lease still holds its lock. Use it to prevent a process from
// writing after it has lost the lock.
func LockHeld(lease *Lease) Condition {
	held := &pb.HeldLock{Lock: lease.Lock, Fence: lease.Fence}
	return Condition{&pb.Comparison{Holds: &pb.Comparison_LockHeld{LockHeld: held}}}
}

// Branch is an ordered list of transaction steps. Each method adds a step that does the same as the [Tenant] method of
// that name. If the method returns a pointer, [Tenant.Transact] stores the step's result there when the branch runs.
type Branch struct{ steps []branchStep }

type branchStep func(t *Tenant) (proto.Message, func(proto.Message) error, error)

func addStep[A any](b *Branch, write step[A]) *A {
	result := new(A)
	// Clip the slice, so that copies of a transaction don't overwrite each other's steps.
	b.steps = append(slices.Clip(b.steps), func(t *Tenant) (proto.Message, func(proto.Message) error, error) {
		request, decode, err := write(t)
		return request, func(response proto.Message) (err error) {
			if !isResponseTo(response, request) || refusalIn(response) != nil {
				return malformedResponse("a step has no result of its own")
			}
			*result, err = decode(response)
			return err
		}, err
	})
	return result
}

// CreateFamily adds a step that creates a family. See [Tenant.CreateFamily].
func (b *Branch) CreateFamily(family NewFamily) *IssuedToken { return addStep(b, createFamily(family)) }

// CreateSessionFamily adds a step that creates a family, which must have a session. See [Tenant.CreateSessionFamily].
func (b *Branch) CreateSessionFamily(family NewFamily) *IssuedToken {
	return addStep(b, createSessionFamily(family))
}

// Refresh adds a step that exchanges a refresh token. A branch may refresh each family only once. See [Tenant.Refresh].
func (b *Branch) Refresh(token Token, presenter Presenter) *IssuedToken {
	return addStep(b, refresh(token, presenter))
}

// Touch adds a step that confirms receipt of the newest token. See [Tenant.Touch].
func (b *Branch) Touch(token Token) { addStep(b, touch(token)) }

// UpdateFamily adds a step that updates a family. See [Tenant.UpdateFamily].
func (b *Branch) UpdateFamily(id FamilyID, update FamilyChange) *StoredVersion {
	return addStep(b, updateFamily(id, update))
}

// RevokeFamily adds a step that revokes a family. See [Tenant.RevokeFamily].
func (b *Branch) RevokeFamily(id FamilyID, reason string) *RevocationResult {
	return addStep(b, revokeFamily(id, reason))
}

// PutRecord adds a step that creates or replaces a record. See [Tenant.PutRecord].
func (b *Branch) PutRecord(record NewRecord) *StoredVersion { return addStep(b, putRecord(record)) }

// PutSubjectRecord adds a step that stores a record, which must have a subject. See [Tenant.PutSubjectRecord].
func (b *Branch) PutSubjectRecord(record NewRecord) *StoredVersion {
	return addStep(b, putSubjectRecord(record))
}

// UpdateRecord adds a step that updates the given fields of a record. See [Tenant.UpdateRecord].
func (b *Branch) UpdateRecord(kind string, key Digest, update RecordChange) *StoredVersion {
	return addStep(b, updateRecord(kind, key, update))
}

// DeleteRecord adds a step that deletes a record. See [Tenant.DeleteRecord].
func (b *Branch) DeleteRecord(kind string, key Digest, condition RecordCondition) *Deletion {
	return addStep(b, deleteRecord(kind, key, condition))
}

// DeleteRecords adds a step that deletes all records with an index key. Add it before any step that stores a record
// with the same index key.
func (b *Branch) DeleteRecords(kind string, indexKey Digest) {
	addStep(b, deleteRecords(kind, indexKey))
}

// Consume adds a step that consumes a record. To create a family from an authorization code, use [NewFamily.Code]
// instead, so that the cluster records which family was created from the code.
func (b *Branch) Consume(record Consumption) *ConsumedRecord { return addStep(b, consume(record)) }

// SeenOnce adds a step that marks a proof as used. See [Tenant.SeenOnce].
func (b *Branch) SeenOnce(proof Proof) { addStep(b, seenOnce(proof, time.Time{})) }

// SeenOnceIssuedAt adds a step that marks a proof with a known issue time as used. See [Tenant.SeenOnceIssuedAt].
func (b *Branch) SeenOnceIssuedAt(proof Proof, issuedAt time.Time) {
	addStep(b, seenOnce(proof, issuedAt))
}

// CreateSession adds a step that starts a session. See [Tenant.CreateSession].
func (b *Branch) CreateSession(session NewSession) *CreatedSession {
	return addStep(b, createSession(session))
}

// TouchSession adds a step that updates a session and restarts its idle lifetime. See [Tenant.TouchSession].
func (b *Branch) TouchSession(id string, update SessionChange) *StoredVersion {
	return addStep(b, touchSession(id, update))
}

// EndSession adds a step that ends a session. See [Tenant.EndSession].
func (b *Branch) EndSession(id, reason string) *EndedSession {
	return addStep(b, endSession(id, reason))
}

// TransactionResult reports which branch of a transaction ran.
type TransactionResult struct {
	// Position is the position of all of the transaction's writes.
	Position uint64
	// Otherwise is true if a condition was not met, so that the Else branch ran.
	Otherwise bool
	// Unmet is the index of the first unmet condition, if Otherwise is true.
	Unmet int
}

// Transact executes a transaction, and reports which branch ran. If a step is refused, no step takes effect, and the
// error is a [*Refusal] with the step's index.
func (t *Tenant) Transact(ctx context.Context, tx *Transaction) (TransactionResult, error) {
	then, thenDecoders, err := tx.Then.encodeSteps(t)
	if err != nil {
		return TransactionResult{}, err
	}
	otherwise, elseDecoders, err := tx.Else.encodeSteps(t)
	if err != nil {
		return TransactionResult{}, err
	}

	compare := mapSlice(tx.conditions, func(condition Condition) *pb.Comparison { return condition.comparison })
	request := &pb.TransactRequest{Compare: compare, Then: then, Otherwise: otherwise}
	response, err := call[*pb.TransactResponse](ctx, t, request)
	if err != nil {
		return TransactionResult{}, err
	}

	done := TransactionResult{Position: response.Position, Otherwise: response.Unmet != nil, Unmet: int(response.GetUnmet())}
	decoders := thenDecoders
	if done.Otherwise {
		decoders = elseDecoders
	}
	if stopped := response.GetStopped(); stopped != nil {
		return done, stepRefusal(stopped, response.Position)
	}

	results := response.GetDone().GetAnswers()
	if len(results) != len(decoders) {
		return done, malformedResponse("a step's response is missing")
	}
	for i, encoded := range results {
		stepResponse := getOneof(encoded, "answer")
		if stepResponse == nil {
			return done, malformedResponse("a step has no response")
		}

		// Copy the transaction's position into the step's response, where the decoder expects it.
		message := stepResponse.ProtoReflect()
		if position := message.Descriptor().Fields().ByName("position"); message.Get(position).Uint() == 0 {
			message.Set(position, protoreflect.ValueOfUint64(response.Position))
		}
		if err := decoders[i](stepResponse); err != nil {
			return done, err
		}
	}
	return done, nil
}

func stepRefusal(stopped *pb.TransactionStopped, position uint64) error {
	stepResponse := getOneof(stopped.Answer, "answer")
	if stepResponse == nil {
		return malformedResponse("a step has no response")
	}

	err := refusalIn(stepResponse)
	if rotation, ok := stepResponse.(*pb.RotateResponse); ok && rotation.GetSuperseded() != nil {
		err = supersededRefusal(rotation)
	}
	refusal, ok := err.(*Refusal)
	if !ok {
		return malformedResponse("a transaction was stopped without a refusal")
	}
	refusal.Step = int(stopped.Operation)
	refusal.Position = position
	return refusal
}

func (b *Branch) encodeSteps(t *Tenant) (
	operations []*pb.TransactOperation, decoders []func(proto.Message) error, err error,
) {
	for _, buildStep := range b.steps {
		request, decode, err := buildStep(t)
		if _, ok := err.(*Refusal); ok {
			// The step has a malformed token, which must fail the transaction only if this branch runs. Send a step with an
			// unknown token instead, which the cluster refuses with the same code.
			request = &pb.TouchRequest{Token: &pb.PresentedToken{OpaqueDigest: new(Digest)[:]}}
			decode = func(proto.Message) error { return malformedResponse("an unknown token was accepted") }
		} else if err != nil {
			return nil, nil, err
		}

		operation := new(pb.TransactOperation)
		setOneof(operation, "operation", request)
		operations = append(operations, operation)
		decoders = append(decoders, decode)
	}
	return operations, decoders, nil
}

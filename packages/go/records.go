package jeton

import (
	"context"
	"crypto/rand"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
	"github.com/jeton-store/jeton/packages/go/internal/seal"
)

// Roots are what a record belongs to. Once one of them is revoked or has ended, the record reads as gone.
type Roots struct {
	Subject, Client, Session, Device string
	Family                           FamilyID
	// Grant is your name for one consent: see [WhereGrant].
	Grant string
}

func (r Roots) wire() *pb.RecordRoots {
	if r == (Roots{}) {
		return nil
	}
	return &pb.RecordRoots{
		Subject: r.Subject, Client: r.Client, Session: r.Session, Device: r.Device,
		FamilyId: r.Family.bytes(), Grant: r.Grant,
	}
}

// NewRecord describes a record. Kind and Key are required. It replaces the whole record with this key, unless that was
// consumed.
type NewRecord struct {
	Kind string
	Key  Digest
	// Value has at most 256 KiB.
	Value []byte
	// IfAbsent only creates a record. It excludes IfVersion.
	IfAbsent bool
	// IfVersion only replaces the record at this version.
	IfVersion uint64
	// IfCreated only replaces the record that was created at this position, not one created later under the same key. Use it
	// only in clusters of level 9 or later.
	IfCreated uint64
	// Lifetime or ExpiresAt say when it expires: at most 400 days ahead. Without them, and without Roots, it never does.
	Lifetime  time.Duration
	ExpiresAt time.Time
	// Idle is how long it lasts without being read or changed.
	Idle time.Duration
	// IndexKeys are further keys to find it by: at most 8.
	IndexKeys []Digest
	Roots     Roots
	// Family is the one that the record is about.
	Family FamilyID
	// Preconditions must be shown to consume the record, such as the client: at most 8.
	Preconditions map[string]Digest
	// AuthenticatedAt is the position that you read before you checked the user's credentials: see [Tenant.Position].
	AuthenticatedAt uint64
	// MadeFrom is the record that this one is made from, consumed or not. Revocations since its creation apply to this one, and
	// it belongs to the same grant.
	MadeFrom *RecordKey
}

// RecordKey names a record.
type RecordKey struct {
	Kind string
	Key  Digest
}

func (k RecordKey) wire() *pb.RecordKey { return &pb.RecordKey{Kind: k.Kind, Key: k.Key[:]} }

// PutRecord creates or replaces a record.
func (t *Tenant) PutRecord(ctx context.Context, record NewRecord) (StoredVersion, error) {
	return change(ctx, t, putRecord(record))
}

// PutSubjectRecord stores a record that must end with its user's logout, and returns its version. Unlike [Tenant.PutRecord], it
// fails with [ErrInvalidRequest] if record.Roots.Subject is empty.
func (t *Tenant) PutSubjectRecord(ctx context.Context, record NewRecord) (StoredVersion, error) {
	return change(ctx, t, putSubjectRecord(record))
}

func putSubjectRecord(record NewRecord) step[StoredVersion] {
	if record.Roots.Subject == "" {
		return invalidStep[StoredVersion](Violation{"Roots.Subject", "is empty, so the record would outlast its user's logout"})
	}
	return putRecord(record)
}

func putRecord(record NewRecord) step[StoredVersion] {
	request := &pb.PutRecordRequest{
		Kind:                    record.Kind,
		Key:                     record.Key[:],
		Value:                   record.Value,
		LifetimeMs:              milliseconds(record.Lifetime),
		IndexKeys:               digests(record.IndexKeys),
		Roots:                   record.Roots.wire(),
		FamilyId:                record.Family.bytes(),
		Preconditions:           preconditions(record.Preconditions),
		AuthenticatedAtPosition: optional(record.AuthenticatedAt),
		ExpiresAtUnixMs:         unixMs(record.ExpiresAt),
		IdleMs:                  milliseconds(record.Idle),
		CreatedPosition:         optional(record.IfCreated),
	}
	if record.IfAbsent {
		request.When = &pb.PutRecordRequest_Absent{Absent: true}
	} else if record.IfVersion != 0 {
		request.When = &pb.PutRecordRequest_Version{Version: record.IfVersion}
	}
	if record.MadeFrom != nil {
		request.MadeFrom = record.MadeFrom.wire()
	}
	read := func(it *pb.PutRecordResponse) StoredVersion { return StoredVersion{it.Version, it.Position} }
	return changeOf(request, read).rejectedIf(record.IfAbsent && record.IfVersion != 0, &warnedOfVersion, absentVersion)
}

func digests(keys []Digest) [][]byte {
	return convert(keys, func(key Digest) []byte { return key[:] })
}

func preconditions(values map[string]Digest) []*pb.Precondition {
	// In order, so that a repeated call is the same request.
	return convert(slices.Sorted(maps.Keys(values)), func(name string) *pb.Precondition {
		digest := values[name]
		return &pb.Precondition{Name: name, Digest: digest[:]}
	})
}

// RecordChange changes a record. Zero fields stay as they are.
type RecordChange struct {
	// IfVersion and IfCreated are conditions, as in [NewRecord].
	IfVersion, IfCreated uint64
	// Value is the new value. Give an empty slice to erase it.
	Value     []byte
	Lifetime  time.Duration
	ExpiresAt time.Time
	// IndexKeys replace all old ones.
	IndexKeys []Digest
}

// UpdateRecord changes only the given parts of a record. It also restarts the idle lifetime.
func (t *Tenant) UpdateRecord(ctx context.Context, kind string, key Digest, to RecordChange) (StoredVersion, error) {
	return change(ctx, t, updateRecord(kind, key, to))
}

func updateRecord(kind string, key Digest, to RecordChange) step[StoredVersion] {
	request := &pb.UpdateRecordRequest{
		Kind: kind, Key: key[:], Version: optional(to.IfVersion), CreatedPosition: optional(to.IfCreated),
		Value: to.Value, LifetimeMs: milliseconds(to.Lifetime), ExpiresAtUnixMs: unixMs(to.ExpiresAt),
	}
	if to.IndexKeys != nil {
		request.IndexKeys = &pb.IndexKeys{Keys: digests(to.IndexKeys)}
	}
	return changeOf(request, func(it *pb.UpdateRecordResponse) StoredVersion { return StoredVersion{it.Version, it.Position} })
}

// Record is a record as reads return it.
type Record struct {
	Kind string
	Key  Digest
	// Value is empty once the record is consumed, unless [Consumption.KeepValue] was set.
	Value           []byte
	Version         uint64 // For the next change.
	CreatedPosition uint64
	CreatedAt       time.Time
	OriginPosition  uint64    // What revocations are compared with.
	ExpiresAt       time.Time // Zero: never.
	Expired         bool      // Only for kinds that keep expired records.
	ConsumedAt      time.Time // Zero: not yet.
	IndexKeys       []Digest
	Roots           Roots
	Family          FamilyID // The one that it is about, or that was made from it.
	Idle            time.Duration
	// Position up to which was read.
	Position uint64
}

func recordFrom(it *pb.Record) Record {
	roots := it.GetRoots()
	return Record{
		Kind:            it.GetKind(),
		Key:             digestOf(it.GetKey()),
		Value:           it.GetValue(),
		Version:         it.GetVersion(),
		CreatedPosition: it.GetCreatedPosition(),
		CreatedAt:       instant(it.GetCreatedAtUnixMs()),
		OriginPosition:  it.GetOriginPosition(),
		ExpiresAt:       instant(it.GetExpiresAtUnixMs()),
		Expired:         it.GetExpired(),
		ConsumedAt:      instant(it.GetConsumedAtUnixMs()),
		IndexKeys:       convert(it.GetIndexKeys(), digestOf),
		Roots: Roots{
			Subject: roots.GetSubject(), Client: roots.GetClient(), Session: roots.GetSession(), Device: roots.GetDevice(),
			Family: familyOf(roots.GetFamilyId()), Grant: roots.GetGrant(),
		},
		Family: familyOf(it.GetFamilyId()),
		Idle:   duration(it.GetIdleMs()),
	}
}

func digestOf(bytes []byte) (digest Digest) {
	copy(digest[:], bytes)
	return digest
}

// GetRecord returns a record.
func (t *Tenant) GetRecord(ctx context.Context, kind string, key Digest, options ...ReadOption) (Record, error) {
	return t.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, Key: key[:], Consistency: consistency(options)})
}

// NewestRecord returns the newest record with an index key, which at most 1,000 may have.
func (t *Tenant) NewestRecord(ctx context.Context, kind string, indexKey Digest, options ...ReadOption) (Record, error) {
	return t.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, IndexKey: indexKey[:], Consistency: consistency(options)})
}

func (t *Tenant) getRecord(ctx context.Context, request *pb.GetRecordRequest) (Record, error) {
	response, err := call[*pb.GetRecordResponse](ctx, t, request)
	record := recordFrom(response.GetRecord())
	record.Position = response.GetRead().GetPosition()
	return record, err
}

// FindRecords iterates over the records with an index key, in the order of their keys.
func (t *Tenant) FindRecords(ctx context.Context, kind string, indexKey Digest, options ...ReadOption) iter.Seq2[Record, error] {
	return t.findRecords(ctx, &pb.FindRecordsRequest{Kind: kind, IndexKey: indexKey[:], Consistency: consistency(options)})
}

func (t *Tenant) findRecords(ctx context.Context, first *pb.FindRecordsRequest) iter.Seq2[Record, error] {
	return pages(func(token string) ([]Record, string, error) {
		request := proto.CloneOf(first)
		request.PageToken = token
		response, err := call[*pb.FindRecordsResponse](ctx, t, request)
		return convert(response.GetPage().GetRecords(), recordFrom), response.GetPage().GetNextPageToken(), err
	})
}

// LogoutReader also reads the records that a suspension hides. Use it only to find what a logout must end, never to grant
// access. Its reads renew no idle lifetime. Nodes before release 0.4.0 still hide these records.
type LogoutReader struct{ tenant *Tenant }

// IncludingSuspended returns a reader for logouts and revocations.
func (t *Tenant) IncludingSuspended() LogoutReader { return LogoutReader{t} }

// GetRecord returns a record, even if it is suspended.
func (r LogoutReader) GetRecord(ctx context.Context, kind string, key Digest) (Record, error) {
	return r.tenant.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, Key: key[:], IncludeSuspended: true})
}

// FindRecords iterates over the records with an index key, including the suspended ones.
func (r LogoutReader) FindRecords(ctx context.Context, kind string, indexKey Digest) iter.Seq2[Record, error] {
	return r.tenant.findRecords(ctx, &pb.FindRecordsRequest{Kind: kind, IndexKey: indexKey[:], IncludeSuspended: true})
}

// LookUpRecord returns a record of a kind that counts misses. The guesser is the caller: the digest of a session or address.
func (t *Tenant) LookUpRecord(ctx context.Context, kind string, key, guesser Digest) (Record, error) {
	by := &pb.LookUpRecordRequest_Key{Key: key[:]}
	return t.lookUp(ctx, &pb.LookUpRecordRequest{Kind: kind, By: by, Guesser: guesser[:]})
}

// LookUpIndexKey is [Tenant.LookUpRecord] for the first record with an index key.
func (t *Tenant) LookUpIndexKey(ctx context.Context, kind string, indexKey, guesser Digest) (Record, error) {
	by := &pb.LookUpRecordRequest_IndexKey{IndexKey: indexKey[:]}
	return t.lookUp(ctx, &pb.LookUpRecordRequest{Kind: kind, By: by, Guesser: guesser[:]})
}

func (t *Tenant) lookUp(ctx context.Context, request *pb.LookUpRecordRequest) (Record, error) {
	response, err := call[*pb.LookUpRecordResponse](ctx, t, request)
	record := recordFrom(response.GetRecord())
	record.Position = response.GetPosition()
	return record, err
}

// Deletion is the result of a deletion.
type Deletion struct {
	// Existed says whether there was a record.
	Existed  bool
	Position uint64
}

// RecordCondition is a condition for deleting a record. The zero value is none.
type RecordCondition struct {
	// Version must still be the record's.
	Version uint64
	// Created must be the position of its creation: see [NewRecord.IfCreated].
	Created uint64
}

// DeleteRecord deletes a record. The store still remembers whether it was consumed.
func (t *Tenant) DeleteRecord(ctx context.Context, kind string, key Digest, condition RecordCondition) (Deletion, error) {
	return change(ctx, t, deleteRecord(kind, key, condition))
}

func deleteRecord(kind string, key Digest, condition RecordCondition) step[Deletion] {
	request := &pb.DeleteRecordRequest{
		Kind: kind, Key: key[:], Version: optional(condition.Version), CreatedPosition: optional(condition.Created),
	}
	return changeOf(request, func(it *pb.DeleteRecordResponse) Deletion { return Deletion{it.Existed, it.Position} })
}

// DeleteRecords deletes all records that have an index key, at once, however many there are. It returns the position.
func (t *Tenant) DeleteRecords(ctx context.Context, kind string, indexKey Digest) (uint64, error) {
	return change(ctx, t, deleteRecords(kind, indexKey))
}

func deleteRecords(kind string, indexKey Digest) step[uint64] {
	request := &pb.DeleteRecordsRequest{Kind: kind, IndexKey: indexKey[:]}
	return changeOf(request, (*pb.DeleteRecordsResponse).GetPosition)
}

// CollectExpired deletes records that their kind has kept after they expired. It returns how many.
func (t *Tenant) CollectExpired(ctx context.Context, kind string, before time.Time) (count int, err error) {
	ctx = unnamed(ctx)
	for more := true; more && err == nil; {
		request := &pb.CollectExpiredRequest{Kind: kind, BeforeUnixMs: uint64(max(0, before.UnixMilli()))}
		var response *pb.CollectExpiredResponse
		response, err = call[*pb.CollectExpiredResponse](ctx, t, request)
		count += int(response.GetCount())
		more = response.GetMore()
	}
	return count, err
}

// Consumption is a record to consume, and what the caller shows for it.
type Consumption struct {
	Kind string
	Key  Digest
	// Preconditions must be exactly those of the record.
	Preconditions map[string]Digest
	// Guesser is the caller, in kinds that count misses: the digest of a session or an address.
	Guesser Digest
	// RevokeOnReplay revokes what was made from the record if it was consumed before: its family, access tokens that name that
	// family, and all that belongs to its grant.
	RevokeOnReplay bool
	// KeepValue lets later reads return the value, with the time of use. Otherwise it is erased.
	KeepValue bool
	// Family is the one that will be created from the record. The store saves it with the record.
	Family FamilyID
}

func (c *Consumption) wire() *pb.Consumption {
	if c == nil {
		return nil
	}
	it := &pb.Consumption{
		Kind: c.Kind, Key: c.Key[:], Preconditions: preconditions(c.Preconditions),
		RevokeOnReplay: c.RevokeOnReplay, KeepValue: c.KeepValue,
	}
	if c.Guesser != (Digest{}) {
		it.Guesser = c.Guesser[:]
	}
	return it
}

// ConsumedRecord is a consumed record, as only the caller that consumed it gets it.
type ConsumedRecord struct {
	Value           []byte
	CreatedAt       time.Time
	OriginPosition  uint64
	AuthenticatedAt uint64
	ExpiresAt       time.Time
	Position        uint64
}

// Consume consumes a record: exactly one caller gets its value. All others are refused with [ErrAlready].
func (t *Tenant) Consume(ctx context.Context, record Consumption) (ConsumedRecord, error) {
	return change(ctx, t, consume(record))
}

func consume(record Consumption) step[ConsumedRecord] {
	request := &pb.ConsumeRequest{Record: record.wire(), FamilyId: record.Family.bytes()}
	return changeOf(request, func(it *pb.ConsumeResponse) ConsumedRecord {
		first := it.GetFirst()
		return ConsumedRecord{
			Value:           first.GetValue(),
			CreatedAt:       instant(first.GetCreatedAtUnixMs()),
			OriginPosition:  first.GetOriginPosition(),
			AuthenticatedAt: first.GetAuthenticatedAtPosition(),
			ExpiresAt:       instant(first.GetExpiresAtUnixMs()),
			Position:        it.Position,
		}
	})
}

// Proof is something that may be presented once: a client assertion or a DPoP proof.
type Proof struct {
	Kind string
	// Issuer has chosen the proof's id (`iss`).
	Issuer string
	// ID is the digest of the proof's id (`jti`).
	ID Digest
	// ExpiresAt is when the proof expires (`exp`).
	ExpiresAt time.Time
}

// SeenOnce accepts a proof that is presented for the first time. Others are refused with [ErrReplay]. It returns the position.
func (t *Tenant) SeenOnce(ctx context.Context, proof Proof) (uint64, error) {
	return change(ctx, t, seenOnce(proof, time.Time{}))
}

// SeenOnceIssuedAt is like [Tenant.SeenOnce], but also sends the proof's issue time (`iat`). A restored cluster uses that time to
// distinguish new proofs from proofs whose use it may have lost. The zero time means unknown.
func (t *Tenant) SeenOnceIssuedAt(ctx context.Context, proof Proof, issuedAt time.Time) (uint64, error) {
	return change(ctx, t, seenOnce(proof, issuedAt))
}

func seenOnce(proof Proof, issuedAt time.Time) step[uint64] {
	request := &pb.SeenOnceRequest{
		Kind: proof.Kind, Issuer: proof.Issuer, Key: proof.ID[:], ExpiresAtUnixMs: uint64(max(0, proof.ExpiresAt.UnixMilli())),
		IssuedAtUnixMs: unixMs(issuedAt),
	}
	return changeOf(request, (*pb.SeenOnceResponse).GetPosition)
}

// Seal encrypts a value for the record with this kind and key, so that the cluster can't read it. Any of the openers opens
// it: at most 9.
func (t *Tenant) Seal(kind string, key Digest, value []byte, openers ...Opener) ([]byte, error) {
	if len(openers) == 0 || len(openers) > seal.OpenersMax {
		return nil, invalid(Violation{"openers", fmt.Sprintf("are %d: give 1 to %d", len(openers), seal.OpenersMax)})
	}
	random := make([]byte, seal.RecordSize(len(openers)))
	_, _ = rand.Read(random)
	secrets := convert(openers, func(it Opener) []byte { return it.secret })
	if slices.ContainsFunc(secrets, func(it []byte) bool { return len(it) == 0 }) {
		return nil, invalid(Violation{"openers", "include an empty one, with which the cluster could open the value"})
	}
	return seal.Record(t.name, kind, key[:], value, secrets, random), nil
}

// Open returns what [Tenant.Seal] has sealed for this record.
func (t *Tenant) Open(kind string, key Digest, sealed []byte, opener Opener) ([]byte, error) {
	value, ok := seal.OpenRecord(t.name, kind, key[:], sealed, opener.secret)
	if !ok {
		message := "the value can't be opened: it was sealed under another secret, or for another record"
		return nil, &Error{Code: ErrSealUnreadable, Message: message, OutcomeKnown: true}
	}
	return value, nil
}

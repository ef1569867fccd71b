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

// Roots identifies the owners of a record. Once any root is revoked or has ended, reads no longer return the record.
type Roots struct {
	// Subject, Client, Session and Device identify the user, OAuth client, session and device that own the record. Each is optional.
	Subject, Client, Session, Device string
	// Family is the family that owns the record, if any.
	Family FamilyID
	// Grant is an application-defined name for one consent; see [WhereGrant].
	Grant string
}

func (r Roots) toProto() *pb.RecordRoots {
	if r == (Roots{}) {
		return nil
	}
	return &pb.RecordRoots{
		Subject: r.Subject, Client: r.Client, Session: r.Session, Device: r.Device,
		FamilyId: r.Family.bytes(), Grant: r.Grant,
	}
}

// NewRecord describes a record to store. Kind and Key are required. It replaces any existing record with the same key,
// unless that record was consumed.
type NewRecord struct {
	// Kind is the record kind. Each kind has its own key space.
	Kind string
	// Key is the digest of the record's key.
	Key Digest
	// Value has at most 256 KiB.
	Value []byte
	// IfAbsent stores the record only if it doesn't exist. It can't be combined with IfVersion.
	IfAbsent bool
	// IfVersion stores the record only if the existing record has this version.
	IfVersion uint64
	// IfCreated, if not 0, must equal the existing record's [Record.CreatedPosition]. This prevents overwriting a record
	// that was deleted and recreated under the same key. Use it only in clusters of level 9 or later.
	IfCreated uint64
	// Lifetime or ExpiresAt sets the expiry, at most 400 days ahead. A record with neither an expiry nor Roots never
	// expires.
	Lifetime  time.Duration
	ExpiresAt time.Time
	// Idle is how long the record lasts without being read or updated.
	Idle time.Duration
	// IndexKeys lists up to 8 secondary keys by which the record can be found.
	IndexKeys []Digest
	// Roots identifies the owners whose revocation ends the record.
	Roots Roots
	// Family is the family that the record refers to.
	Family FamilyID
	// Preconditions holds up to 8 values, such as the client id, that a caller must present to consume the record.
	Preconditions map[string]Digest
	// AuthenticatedAt is the result of a call to [Tenant.Position] made before checking the user's credentials. A
	// revocation after that position also applies to this record, even if the record did not exist yet.
	AuthenticatedAt uint64
	// MadeFrom identifies the record from which this record is derived, such as an authorization code. The source may
	// already be consumed. The new record inherits the source's grant, and is subject to all revocations since the source
	// was created.
	MadeFrom *RecordKey
}

// RecordKey names a record.
type RecordKey struct {
	// Kind is the record kind. Each kind has its own key space.
	Kind string
	// Key is the digest of the record's key.
	Key Digest
}

func (k RecordKey) toProto() *pb.RecordKey { return &pb.RecordKey{Kind: k.Kind, Key: k.Key[:]} }

// PutRecord creates or replaces a record, and returns its version. An unmet condition is refused with
// [ErrAlreadyExists], [ErrVersionMismatch] or [ErrNotFound]. Other refusals include [ErrRevoked], [ErrExpired],
// [ErrSuspended] and [ErrAlready].
func (t *Tenant) PutRecord(ctx context.Context, record NewRecord) (StoredVersion, error) {
	return execute(ctx, t, putRecord(record))
}

// PutSubjectRecord stores a record that must end with its user's logout, and returns its version. Unlike [Tenant.PutRecord], it
// fails with [ErrInvalidRequest] if record.Roots.Subject is empty.
func (t *Tenant) PutSubjectRecord(ctx context.Context, record NewRecord) (StoredVersion, error) {
	return execute(ctx, t, putSubjectRecord(record))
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
		IndexKeys:               encodeDigests(record.IndexKeys),
		Roots:                   record.Roots.toProto(),
		FamilyId:                record.Family.bytes(),
		Preconditions:           encodePreconditions(record.Preconditions),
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
		request.MadeFrom = record.MadeFrom.toProto()
	}

	decode := func(response *pb.PutRecordResponse) StoredVersion {
		return StoredVersion{response.Version, response.Position}
	}
	return newStep(request, decode).rejectedIf(record.IfAbsent && record.IfVersion != 0, &warnedOfVersion, conflictingConditionsViolation)
}

func encodeDigests(keys []Digest) [][]byte {
	return mapSlice(keys, func(key Digest) []byte { return key[:] })
}

func encodePreconditions(values map[string]Digest) []*pb.Precondition {
	// Sort by name, so that a retry produces an identical request.
	return mapSlice(slices.Sorted(maps.Keys(values)), func(name string) *pb.Precondition {
		digest := values[name]
		return &pb.Precondition{Name: name, Digest: digest[:]}
	})
}

// RecordChange describes an update to a record. Zero fields are left unchanged.
type RecordChange struct {
	// IfVersion and IfCreated are conditions, as in [NewRecord].
	IfVersion, IfCreated uint64
	// Value is the new value. Give an empty slice to erase it.
	Value []byte
	// Lifetime is the record's new lifetime, counted from now.
	Lifetime time.Duration
	// ExpiresAt is the new expiry time, as an alternative to Lifetime.
	ExpiresAt time.Time
	// IndexKeys replaces all existing index keys.
	IndexKeys []Digest
}

// UpdateRecord updates the given fields of a record, restarts its idle lifetime, and returns its new version. Refusals
// include [ErrNotFound], [ErrRevoked], [ErrExpired], [ErrSuspended], [ErrAlready] and [ErrVersionMismatch].
func (t *Tenant) UpdateRecord(ctx context.Context, kind string, key Digest, update RecordChange) (StoredVersion, error) {
	return execute(ctx, t, updateRecord(kind, key, update))
}

func updateRecord(kind string, key Digest, update RecordChange) step[StoredVersion] {
	request := &pb.UpdateRecordRequest{
		Kind: kind, Key: key[:], Version: optional(update.IfVersion), CreatedPosition: optional(update.IfCreated),
		Value: update.Value, LifetimeMs: milliseconds(update.Lifetime), ExpiresAtUnixMs: unixMs(update.ExpiresAt),
	}
	if update.IndexKeys != nil {
		request.IndexKeys = &pb.IndexKeys{Keys: encodeDigests(update.IndexKeys)}
	}
	return newStep(request, func(response *pb.UpdateRecordResponse) StoredVersion {
		return StoredVersion{response.Version, response.Position}
	})
}

// Record is a stored record with its metadata.
type Record struct {
	// Kind is the record kind. Each kind has its own key space.
	Kind string
	// Key is the digest of the record's key.
	Key Digest
	// Value is empty once the record is consumed, unless [Consumption.KeepValue] was set.
	Value   []byte
	Version uint64 // The version to pass to the next conditional write.
	// CreatedPosition is the position of the write that created the record.
	CreatedPosition uint64
	// CreatedAt is when the record was created.
	CreatedAt      time.Time
	OriginPosition uint64    // Revocations after this position apply.
	ExpiresAt      time.Time // Zero if the record never expires.
	Expired        bool      // True if the record has expired, but its kind retains expired records.
	ConsumedAt     time.Time // Zero if the record is not consumed.
	// IndexKeys holds the digests of the record's secondary keys.
	IndexKeys []Digest
	// Roots identifies the owners whose revocation ends the record.
	Roots  Roots
	Family FamilyID // The family that the record refers to, or that was created from it.
	// Idle is how long the record lasts without being read or updated, or 0 if there is no such limit.
	Idle time.Duration
	// Position is the position at which the read was served. It is 0 in listings.
	Position uint64
}

func decodeRecord(record *pb.Record) Record {
	roots := record.GetRoots()
	return Record{
		Kind:            record.GetKind(),
		Key:             decodeDigest(record.GetKey()),
		Value:           record.GetValue(),
		Version:         record.GetVersion(),
		CreatedPosition: record.GetCreatedPosition(),
		CreatedAt:       timeFromUnixMs(record.GetCreatedAtUnixMs()),
		OriginPosition:  record.GetOriginPosition(),
		ExpiresAt:       timeFromUnixMs(record.GetExpiresAtUnixMs()),
		Expired:         record.GetExpired(),
		ConsumedAt:      timeFromUnixMs(record.GetConsumedAtUnixMs()),
		IndexKeys:       mapSlice(record.GetIndexKeys(), decodeDigest),
		Roots: Roots{
			Subject: roots.GetSubject(), Client: roots.GetClient(), Session: roots.GetSession(), Device: roots.GetDevice(),
			Family: decodeFamilyID(roots.GetFamilyId()), Grant: roots.GetGrant(),
		},
		Family: decodeFamilyID(record.GetFamilyId()),
		Idle:   durationFromMs(record.GetIdleMs()),
	}
}

func decodeDigest(bytes []byte) (digest Digest) {
	copy(digest[:], bytes)
	return digest
}

// GetRecord returns the record with a kind and key, or [ErrNotFound].
func (t *Tenant) GetRecord(ctx context.Context, kind string, key Digest, options ...ReadOption) (Record, error) {
	return t.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, Key: key[:], Consistency: consistency(options)})
}

// NewestRecord returns the newest record with an index key, or [ErrNotFound]. At most 1,000 records may share the
// index key. Other refusals include [ErrLimitReached].
func (t *Tenant) NewestRecord(ctx context.Context, kind string, indexKey Digest, options ...ReadOption) (Record, error) {
	return t.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, IndexKey: indexKey[:], Consistency: consistency(options)})
}

func (t *Tenant) getRecord(ctx context.Context, request *pb.GetRecordRequest) (Record, error) {
	response, err := call[*pb.GetRecordResponse](ctx, t, request)
	record := decodeRecord(response.GetRecord())
	record.Position = response.GetRead().GetPosition()
	return record, err
}

// FindRecords iterates over the records with an index key, in the order of their keys. If a page can't be read, it
// yields the error, such as [ErrTenantUnknown], and stops.
func (t *Tenant) FindRecords(ctx context.Context, kind string, indexKey Digest, options ...ReadOption) iter.Seq2[Record, error] {
	return t.findRecords(ctx, &pb.FindRecordsRequest{Kind: kind, IndexKey: indexKey[:], Consistency: consistency(options)})
}

func (t *Tenant) findRecords(ctx context.Context, first *pb.FindRecordsRequest) iter.Seq2[Record, error] {
	return paginate(func(token string) ([]Record, string, error) {
		request := proto.CloneOf(first)
		request.PageToken = token
		response, err := call[*pb.FindRecordsResponse](ctx, t, request)
		return mapSlice(response.GetPage().GetRecords(), decodeRecord), response.GetPage().GetNextPageToken(), err
	})
}

// LogoutReader reads records even if their owner is suspended, unlike [Tenant]. Use it only to find the records that a
// logout must end, never to grant access. Its reads don't restart idle lifetimes. Nodes before release 0.4.0 never
// return suspended records.
type LogoutReader struct{ tenant *Tenant }

// IncludingSuspended returns a reader that also finds suspended records. Use it only to implement logouts and
// revocations.
func (t *Tenant) IncludingSuspended() LogoutReader { return LogoutReader{t} }

// GetRecord returns a record even if it is suspended, or [ErrNotFound].
func (r LogoutReader) GetRecord(ctx context.Context, kind string, key Digest) (Record, error) {
	return r.tenant.getRecord(ctx, &pb.GetRecordRequest{Kind: kind, Key: key[:], IncludeSuspended: true})
}

// FindRecords iterates over the records with an index key, including the suspended ones. It fails like
// [Tenant.FindRecords].
func (r LogoutReader) FindRecords(ctx context.Context, kind string, indexKey Digest) iter.Seq2[Record, error] {
	return r.tenant.findRecords(ctx, &pb.FindRecordsRequest{Kind: kind, IndexKey: indexKey[:], IncludeSuspended: true})
}

// LookUpRecord returns a record whose key could be guessed, such as a user code. The record's kind must have a limit on
// failed lookups. Failures are counted per guesser, which is the digest of the end user's session or address. An
// unknown key is refused with [ErrNotFound]. After too many failures, every lookup is refused with
// [ErrAttemptsExceeded].
func (t *Tenant) LookUpRecord(ctx context.Context, kind string, key, guesser Digest) (Record, error) {
	by := &pb.LookUpRecordRequest_Key{Key: key[:]}
	return t.lookUp(ctx, &pb.LookUpRecordRequest{Kind: kind, By: by, Guesser: guesser[:]})
}

// LookUpIndexKey is like [Tenant.LookUpRecord], but returns the first record that has the given index key.
func (t *Tenant) LookUpIndexKey(ctx context.Context, kind string, indexKey, guesser Digest) (Record, error) {
	by := &pb.LookUpRecordRequest_IndexKey{IndexKey: indexKey[:]}
	return t.lookUp(ctx, &pb.LookUpRecordRequest{Kind: kind, By: by, Guesser: guesser[:]})
}

func (t *Tenant) lookUp(ctx context.Context, request *pb.LookUpRecordRequest) (Record, error) {
	response, err := call[*pb.LookUpRecordResponse](ctx, t, request)
	record := decodeRecord(response.GetRecord())
	record.Position = response.GetPosition()
	return record, err
}

// Deletion is the result of a deletion.
type Deletion struct {
	// Existed reports whether there was a record.
	Existed bool
	// Position is the position of the write in the cluster's log.
	Position uint64
}

// RecordCondition makes the deletion of a record conditional. The zero value deletes unconditionally.
type RecordCondition struct {
	// Version must equal the record's current version, unless it is 0.
	Version uint64
	// Created must equal the record's creation position, unless it is 0. See [NewRecord.IfCreated].
	Created uint64
}

// DeleteRecord deletes a record, and reports whether it existed. The cluster still remembers whether the record was
// consumed. A record at another version than the condition's is refused with [ErrVersionMismatch]. Other refusals
// include [ErrNotFound].
func (t *Tenant) DeleteRecord(ctx context.Context, kind string, key Digest, condition RecordCondition) (Deletion, error) {
	return execute(ctx, t, deleteRecord(kind, key, condition))
}

func deleteRecord(kind string, key Digest, condition RecordCondition) step[Deletion] {
	request := &pb.DeleteRecordRequest{
		Kind: kind, Key: key[:], Version: optional(condition.Version), CreatedPosition: optional(condition.Created),
	}
	return newStep(request, func(response *pb.DeleteRecordResponse) Deletion { return Deletion{response.Existed, response.Position} })
}

// DeleteRecords atomically deletes all records with an index key, and returns the position of the write. Refusals
// include [ErrTenantUnknown], [ErrNameReused] and [ErrStaleRequest].
func (t *Tenant) DeleteRecords(ctx context.Context, kind string, indexKey Digest) (uint64, error) {
	return execute(ctx, t, deleteRecords(kind, indexKey))
}

func deleteRecords(kind string, indexKey Digest) step[uint64] {
	request := &pb.DeleteRecordsRequest{Kind: kind, IndexKey: indexKey[:]}
	return newStep(request, (*pb.DeleteRecordsResponse).GetPosition)
}

// CollectExpired deletes the records of a kind that expired before the given time. Use it for kinds that are configured
// to retain expired records. It returns the number of deleted records, even if it fails partway.
func (t *Tenant) CollectExpired(ctx context.Context, kind string, before time.Time) (count int, err error) {
	ctx = withoutRequestID(ctx)
	for more := true; more && err == nil; {
		request := &pb.CollectExpiredRequest{Kind: kind, BeforeUnixMs: uint64(max(0, before.UnixMilli()))}
		var response *pb.CollectExpiredResponse
		response, err = call[*pb.CollectExpiredResponse](ctx, t, request)
		count += int(response.GetCount())
		more = response.GetMore()
	}
	return count, err
}

// Consumption identifies a record to consume, with the values that the caller presents.
type Consumption struct {
	// Kind is the record kind. Each kind has its own key space.
	Kind string
	// Key is the digest of the record's key.
	Key Digest
	// Preconditions must equal the record's preconditions.
	Preconditions map[string]Digest
	// Guesser is the digest of the end user's session or address. If the record's kind limits failed lookups, the cluster
	// counts them per guesser.
	Guesser Digest
	// RevokeOnReplay makes a second consumption revoke everything derived from the record: its family, that family's
	// access tokens, and its grant.
	RevokeOnReplay bool
	// KeepValue keeps the value readable after consumption. By default, the value is erased.
	KeepValue bool
	// Family is the id of the family that will be created from the record. The cluster saves it with the record.
	Family FamilyID
}

func (c *Consumption) toProto() *pb.Consumption {
	if c == nil {
		return nil
	}
	consumption := &pb.Consumption{
		Kind: c.Kind, Key: c.Key[:], Preconditions: encodePreconditions(c.Preconditions),
		RevokeOnReplay: c.RevokeOnReplay, KeepValue: c.KeepValue,
	}
	if c.Guesser != (Digest{}) {
		consumption.Guesser = c.Guesser[:]
	}
	return consumption
}

// ConsumedRecord is the content of a record, as returned to the one caller that consumed it.
type ConsumedRecord struct {
	// Value is the value that the record had when it was consumed.
	Value []byte
	// CreatedAt is when the record was created.
	CreatedAt time.Time
	// OriginPosition is the position after which revocations apply to the record.
	OriginPosition uint64
	// AuthenticatedAt is the position at which the user's credentials were checked, if known.
	AuthenticatedAt uint64
	// ExpiresAt is the record's expiry, or the zero time if it has none.
	ExpiresAt time.Time
	// Position is the position of the write in the cluster's log.
	Position uint64
}

// Consume marks a record as used, and returns its value to exactly one caller. Later callers are refused with
// [ErrAlready]. Other refusals include [ErrNotFound], [ErrRevoked], [ErrExpired], [ErrPreconditionFailed] and
// [ErrAttemptsExceeded].
func (t *Tenant) Consume(ctx context.Context, record Consumption) (ConsumedRecord, error) {
	return execute(ctx, t, consume(record))
}

func consume(record Consumption) step[ConsumedRecord] {
	request := &pb.ConsumeRequest{Record: record.toProto(), FamilyId: record.Family.bytes()}
	return newStep(request, func(response *pb.ConsumeResponse) ConsumedRecord {
		first := response.GetFirst()
		return ConsumedRecord{
			Value:           first.GetValue(),
			CreatedAt:       timeFromUnixMs(first.GetCreatedAtUnixMs()),
			OriginPosition:  first.GetOriginPosition(),
			AuthenticatedAt: first.GetAuthenticatedAtPosition(),
			ExpiresAt:       timeFromUnixMs(first.GetExpiresAtUnixMs()),
			Position:        response.Position,
		}
	})
}

// Proof is a single-use credential, such as a client assertion or a DPoP proof.
type Proof struct {
	// Kind is the record kind. Each kind has its own key space.
	Kind string
	// Issuer is the party that chose the proof's id (`iss`).
	Issuer string
	// ID is the digest of the proof's id (`jti`).
	ID Digest
	// ExpiresAt is when the proof expires (`exp`).
	ExpiresAt time.Time
}

// SeenOnce marks a proof as used, and returns the position of the write. A proof that was already used is refused with
// [ErrReplay]. If the proof has an `iat`, prefer [Tenant.SeenOnceIssuedAt]. Other refusals include [ErrExpired].
func (t *Tenant) SeenOnce(ctx context.Context, proof Proof) (uint64, error) {
	return execute(ctx, t, seenOnce(proof, time.Time{}))
}

// SeenOnceIssuedAt is like [Tenant.SeenOnce], but also sends the proof's issue time (`iat`), or the zero time if that
// is unknown. A cluster that was restored from a backup may have forgotten that a proof was used. The issue time lets
// it recognize proofs that are too new to be affected.
func (t *Tenant) SeenOnceIssuedAt(ctx context.Context, proof Proof, issuedAt time.Time) (uint64, error) {
	return execute(ctx, t, seenOnce(proof, issuedAt))
}

func seenOnce(proof Proof, issuedAt time.Time) step[uint64] {
	request := &pb.SeenOnceRequest{
		Kind: proof.Kind, Issuer: proof.Issuer, Key: proof.ID[:], ExpiresAtUnixMs: uint64(max(0, proof.ExpiresAt.UnixMilli())),
		IssuedAtUnixMs: unixMs(issuedAt),
	}
	return newStep(request, (*pb.SeenOnceResponse).GetPosition)
}

// Seal encrypts a value for the record with this kind and key, so that the cluster can't read it. Each [Opener] is a
// secret with which [Tenant.Open] can decrypt the result. Seal fails with [ErrInvalidRequest] unless there are 1 to 9
// openers, none of them empty.
func (t *Tenant) Seal(kind string, key Digest, value []byte, openers ...Opener) ([]byte, error) {
	if len(openers) == 0 || len(openers) > seal.OpenersMax {
		return nil, invalidRequest(Violation{"openers", fmt.Sprintf("are %d: give 1 to %d", len(openers), seal.OpenersMax)})
	}

	random := make([]byte, seal.RecordSize(len(openers)))
	_, _ = rand.Read(random)
	secrets := mapSlice(openers, func(opener Opener) []byte { return opener.secret })
	if slices.ContainsFunc(secrets, func(secret []byte) bool { return len(secret) == 0 }) {
		return nil, invalidRequest(Violation{"openers", "include an empty one, with which the cluster could open the value"})
	}
	return seal.Record(t.name, kind, key[:], value, secrets, random), nil
}

// Open decrypts a result of [Tenant.Seal] with one of the secrets that were passed to Seal. It fails with
// [ErrSealUnreadable] if the value was encrypted for another secret, tenant, kind or key.
func (t *Tenant) Open(kind string, key Digest, sealed []byte, opener Opener) ([]byte, error) {
	value, ok := seal.OpenRecord(t.name, kind, key[:], sealed, opener.secret)
	if !ok {
		message := "the value can't be opened: it was sealed under another secret, or for another record"
		return nil, &Error{Code: ErrSealUnreadable, Message: message, OutcomeKnown: true}
	}
	return value, nil
}

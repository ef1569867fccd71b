package jeton

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Origin describes where a request came from. Both fields are optional.
type Origin struct {
	// IP is the client's address, of at most 64 bytes. Device is your id of the client's device, of at most 256.
	IP, Device string
}

func (o Origin) toProto() *pb.Origin { return &pb.Origin{Ip: o.IP, Device: o.Device} }

// RecordLogin describes the login that a record stands for.
type RecordLogin struct {
	// IP is the client's address, of at most 64 bytes. If it is empty, an existing record keeps its address.
	IP string
	// Anonymous marks a web session in which nobody is logged in. Its record must not have a subject.
	Anonymous bool
}

// PutLoginRecord is like [Tenant.PutRecord], for a record that stands for a login, such as a web session. `jeton why`
// and the console show the record among its subject's logins. Use it for every put of that record. Clusters before
// release 0.4.0 store an ordinary record.
func (t *Tenant) PutLoginRecord(ctx context.Context, record NewRecord, login RecordLogin) (StoredVersion, error) {
	return execute(ctx, t, putLoginRecord(record, login))
}

// PutLoginRecord adds a step that stores a record which stands for a login. See [Tenant.PutLoginRecord].
func (b *Branch) PutLoginRecord(record NewRecord, login RecordLogin) *StoredVersion {
	return addStep(b, putLoginRecord(record, login))
}

func putLoginRecord(record NewRecord, login RecordLogin) step[StoredVersion] {
	return amendRequest(putRecord(record), func(request *pb.PutRecordRequest) {
		request.Login = &pb.RecordLogin{Ip: login.IP, Anonymous: login.Anonymous}
	})
}

// MarkUndelivered reports that the successor of a spent token never reached the OAuth client. Call it if your server
// fails after [Tenant.Refresh]. The spent token then gets the same successor until that successor is used, even after
// the grace. You can ignore a refusal of this call. Clusters before release 0.4.0 return [ErrSpent].
func (t *Tenant) MarkUndelivered(ctx context.Context, spent Token) error {
	_, err := execute(ctx, t, amendRequest(touch(spent), func(request *pb.TouchRequest) { request.Undelivered = true }))
	return err
}

// RevokeReusedFamily is like [Tenant.RevokeFamily], but also reports a theft. Call it if your framework rotates the
// tokens itself, and has detected a reuse. Clusters before release 0.4.0 only revoke the family.
func (t *Tenant) RevokeReusedFamily(ctx context.Context, id FamilyID, reason string, reusedFrom Origin) (RevocationResult, error) {
	return execute(ctx, t, amendRequest(revokeFamily(id, reason), func(request *pb.RevokeFamilyRequest) {
		request.ReusedFrom = reusedFrom.toProto()
	}))
}

// DeleteReusedRecord is like [Tenant.DeleteRecord], but also reports a theft from the record's subject. Call it if you
// keep a login in a record, and have detected a reuse of its refresh token. Clusters before release 0.4.0 only delete
// the record.
func (t *Tenant) DeleteReusedRecord(ctx context.Context, kind string, key Digest, reusedFrom Origin) (Deletion, error) {
	return execute(ctx, t, amendRequest(deleteRecord(kind, key, RecordCondition{}), func(request *pb.DeleteRecordRequest) {
		request.ReusedFrom = reusedFrom.toProto()
	}))
}

// amendRequest returns a step that sets further fields in the request of base.
func amendRequest[Request proto.Message, Result any](base step[Result], amend func(Request)) step[Result] {
	return func(t *Tenant) (proto.Message, func(proto.Message) (Result, error), error) {
		request, decode, err := base(t)
		if err == nil {
			amend(request.(Request))
		}
		return request, decode, err
	}
}

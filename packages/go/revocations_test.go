package jeton

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func TestRevokeWhereReportsTheNumbersOfMatchingRecordsAndRedisKeys(t *testing.T) {
	node := newFakeNode(t)
	tenant := newTestTenant(t, Config{Endpoints: []string{node.address}})
	for _, exact := range []bool{false, true} {
		node.setHandler(func(*pb.Operation) (*pb.OperationResult, error) {
			count := &pb.MatchCount{Families: 1, Sessions: 2, Exact: exact, Records: 3, RedisKeys: 4, OthersExact: !exact}
			response := &pb.RevokeWhereResponse{Position: 7, Matched: count}
			return &pb.OperationResult{Response: &pb.OperationResult_RevokeWhere{RevokeWhere: response}}, nil
		})
		got, err := tenant.RevokeWhere(t.Context(), WhereSubject("alice"))
		got.KeptFamilies = nil
		want := MatchCount{Position: 7, Families: 1, Sessions: 2, Exact: exact, Records: 3, RedisKeys: 4, OthersExact: !exact}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}

func TestWriteWithoutItsRequiredSessionOrSubjectIsRejected(t *testing.T) {
	node := newFakeNode(t)
	node.setHandler(acceptPut)
	tenant := newTestTenant(t, Config{Endpoints: []string{node.address}})
	family := NewFamily{Subject: "alice", Client: "web"}
	if _, err := tenant.CreateSessionFamily(t.Context(), family); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("a family without its session: %v", err)
	}
	owned := NewRecord{Kind: "code", Key: Key("a code")}
	if _, err := tenant.PutSubjectRecord(t.Context(), owned); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("a record without its subject: %v", err)
	}
	owned.Roots.Subject = "alice"
	if _, err := tenant.PutSubjectRecord(t.Context(), owned); err != nil {
		t.Error(err)
	}
}

func TestLogOutAllUsersAdvisesUpgradeOfOldNodes(t *testing.T) {
	node := newFakeNode(t)
	node.setHandler(failWith(&pb.Failure{
		Code: int32(connect.CodeInvalidArgument), Reason: "INVALID_REQUEST", Message: "set whole_tenant",
		Violations: []*pb.FieldViolation{{Field: "whole_tenant", Description: "nothing is named"}},
	}))
	_, err := newTestTenant(t, Config{Endpoints: []string{node.address}}).LogOutAllUsers(t.Context(), "")
	if !errors.Is(err, ErrInvalidRequest) || strings.Contains(err.Error(), "whole_tenant") || !strings.Contains(err.Error(), "upgrade") {
		t.Errorf("got %v, want only the advice to upgrade", err)
	}
}

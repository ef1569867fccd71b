package jeton

import (
	"errors"
	"reflect"
	"testing"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func TestARevocationCountsRecordsAndRedisKeys(t *testing.T) {
	node := newFakeNode(t)
	tenant := clientOf(t, Config{Endpoints: []string{node.address}})
	for _, exact := range []bool{false, true} {
		node.answers(func(*pb.Operation) (*pb.OperationResult, error) {
			count := &pb.MatchCount{Families: 1, Sessions: 2, Exact: exact, Records: 3, RedisKeys: 4, OthersExact: !exact}
			answer := &pb.RevokeWhereResponse{Position: 7, Matched: count}
			return &pb.OperationResult{Response: &pb.OperationResult_RevokeWhere{RevokeWhere: answer}}, nil
		})
		got, err := tenant.RevokeWhere(t.Context(), WhereSubject("alice"))
		got.KeptFamilies = nil
		want := MatchCount{Position: 7, Families: 1, Sessions: 2, Exact: exact, Records: 3, RedisKeys: 4, OthersExact: !exact}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}

func TestARequiredRootMustNotBeEmpty(t *testing.T) {
	node := newFakeNode(t)
	node.answers(stores)
	tenant := clientOf(t, Config{Endpoints: []string{node.address}})
	family := NewFamily{Subject: "alice", Client: "web", RequireSession: true}
	if _, err := tenant.CreateFamily(t.Context(), family); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("a family without its session: %v", err)
	}
	owned := NewRecord{Kind: "code", Key: Key("a code"), RequireSubject: true}
	if _, err := tenant.PutRecord(t.Context(), owned); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("a record without its subject: %v", err)
	}
	owned.Roots.Subject = "alice"
	if _, err := tenant.PutRecord(t.Context(), owned); err != nil {
		t.Error(err)
	}
}

package jeton

import (
	"encoding/json"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func TestResponseWithMissingOrUnexpectedResultIsAnError(t *testing.T) {
	fake := newFakeNode(t)
	client, err := New(Config{Endpoints: []string{fake.address}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	acme := client.Tenant("acme")
	ctx := t.Context()
	token := Token(strings.Repeat("a", 32))
	read := &pb.ReadMark{Position: 7}
	adopted := &pb.RotateResponse_Adopted{Adopted: new(pb.IssuedToken)}

	// The first three responses lack a result. The last reports an adoption that the caller did not request.
	for response, call := range map[proto.Message]func() (any, error){
		&pb.ValidateResponse{Read: read}:     func() (any, error) { return acme.Validate(ctx, token, "") },
		&pb.RevokeTokenResponse{Position: 7}: func() (any, error) { return acme.RevokeToken(ctx, token, "web") },
		&pb.RevokeWhereResponse{}:            func() (any, error) { return acme.LogOut(ctx, "alice", "") },
		&pb.RotateResponse{Position: 7, Outcome: adopted}: func() (any, error) {
			return acme.Refresh(ctx, token, Presenter{Client: "web", Successor: token + "b"})
		},
	} {
		fake.setHandler(func(*pb.Operation) (*pb.OperationResult, error) {
			result := new(pb.OperationResult)
			setOneof(result, "response", response)
			return result, nil
		})
		if _, err := call(); !errors.Is(err, ErrMalformedResponse) {
			t.Errorf("%T: %v", response, err)
		}
	}
}

func TestReadWithAtLeastAndMaxAgeIsLinearizable(t *testing.T) {
	if message := consistency([]ReadOption{AtLeast(7), MaxAge(time.Second)}); message != nil {
		t.Error(message)
	}
}

func TestVaultEntryOmitsFieldsThatJSONCannotEncode(t *testing.T) {
	text, err := json.Marshal(newVaultEntry(&Grant{RefreshToken: "r", Rest: map[string]any{"odd": math.NaN(), "scope": "all"}}, 1))
	if string(text) != `{"refreshToken":"r","fence":"1","rest":{"scope":"all"}}` {
		t.Error(string(text), err)
	}
}

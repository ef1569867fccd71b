package jeton

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

func TestAViewSaysWhyItIsNotFresh(t *testing.T) {
	view := clientOf(t, Config{Endpoints: []string{"127.0.0.1:1"}}).View(ViewOptions{})
	defer view.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := view.Fresh(ctx, 0); err == nil || !strings.Contains(err.Error(), "connection refused") {
		t.Errorf("it doesn't say that nobody is there: %v", err)
	}
}

func TestTheFamilyOfZerosIsNotTheWholeTenant(t *testing.T) {
	zeros := &pb.SuspendedRoot{Root: &pb.SuspendedRoot_FamilyId{FamilyId: make([]byte, 16)}}
	var known marks
	known.take(&pb.RevocationEvent{Changes: []*pb.RevocationChange{{Change: &pb.RevocationChange_Suspended{Suspended: zeros}}}})
	if denied := known.judge(Claims{Subject: "alice", Client: "web"}); denied != nil {
		t.Errorf("alice is denied: %v", denied)
	}
}

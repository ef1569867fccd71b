package jeton

import (
	"context"
	"testing"

	"go.opentelemetry.io/otel/trace"

	"github.com/jeton-store/jeton/packages/go/jetonotel"
)

func TestCallsPropagateTraceparent(t *testing.T) {
	node := newFakeNode(t)
	node.setHandler(acceptPut)
	tenant := newTestTenant(t, Config{Endpoints: []string{node.address}, Traceparent: jetonotel.Traceparent})
	span := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID{15: 7}, SpanID: trace.SpanID{7: 9}, TraceFlags: trace.FlagsSampled,
	})
	for _, ctx := range []context.Context{t.Context(), trace.ContextWithSpanContext(t.Context(), span)} {
		if _, err := tenant.PutRecord(ctx, record); err != nil {
			t.Fatal(err)
		}
	}
	sent := node.received()
	if sent[0].Traceparent != "" || sent[1].Traceparent != "00-00000000000000000000000000000007-0000000000000009-01" {
		t.Errorf("sent: %q, %q", sent[0].Traceparent, sent[1].Traceparent)
	}
}

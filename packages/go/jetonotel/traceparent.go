// Package jetonotel connects the client with OpenTelemetry: the nodes' spans become children of the caller's.
//
//	client, err := jeton.New(jeton.Config{Endpoints: endpoints, Traceparent: jetonotel.Traceparent})
package jetonotel

import (
	"context"
	"fmt"

	"go.opentelemetry.io/otel/trace"
)

// Traceparent returns the context's span as a traceparent header, or "" if the context has no span.
func Traceparent(ctx context.Context) string {
	span := trace.SpanContextFromContext(ctx)
	if !span.IsValid() {
		return ""
	}
	return fmt.Sprintf("00-%s-%s-%s", span.TraceID(), span.SpanID(), span.TraceFlags()&trace.FlagsSampled)
}

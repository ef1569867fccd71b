//! Export of call traces to an OTLP collector.

use jeton_client::{Client, NewFamily, RotateContext, Rotation};
use jeton_harness::caller::Call;
use opentelemetry::Context;
use opentelemetry::trace::{
    FutureExt as _, SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::test_server::{CLIENT, TENANT, TEST_TIMEOUT, TestServer, config};
use crate::web;

/// Accepts the next export request, responds with `status`, and returns the exported spans.
async fn receive_spans(collector: &TcpListener, status: u16) -> Vec<Value> {
    let (stream, _) =
        timeout(TEST_TIMEOUT, collector.accept()).await.expect("a call").expect("a connection");
    let call = Call::receive(stream).await.expect("valid HTTP").expect("a call");
    assert!(call.head.starts_with("post /v1/traces http/1.1"), "{}", call.head);
    let export: Value = serde_json::from_str(&call.body).expect("JSON");
    call.respond(status, "{}").await.expect("the node is still connected");

    let resource_spans = &export["resourceSpans"][0];
    assert_eq!(
        resource_spans["resource"]["attributes"][0]["value"]["stringValue"], "jeton",
        "{export}"
    );
    resource_spans["scopeSpans"][0]["spans"].as_array().expect("spans").clone()
}

/// Starts a collector, and a server that exports its traces to it.
async fn start_with_collector() -> (TcpListener, TestServer) {
    let collector = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = collector.local_addr().expect("an address");
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.trace_collector = format!("http://{address}/v1/traces");
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;
    (collector, server)
}

#[tokio::test]
async fn sampled_call_exports_its_trace_spans() {
    let (collector, server) = start_with_collector().await;

    // The collector rejects the first export with 400. The server must still send the second one.
    for (status, session) in [(400, "s-1"), (200, "s-2")] {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let parent = "00f067aa0ba902b7";

        // Make one unsampled call (trace flags 00) and one sampled call (01).
        for trace_flags in ["00", "01"] {
            let context = format!("00-{trace}-{parent}-{trace_flags}");
            let headers = [("Content-Type", "application/json"), ("traceparent", &*context)];
            let session = format!("{session}-{trace_flags}");
            let body = json!({ "tenant": "acme", "session": session, "subject": "alice" });
            let path = "/v1/SessionService/CreateSession";
            let body = body.to_string();
            let response = web::request(server.addr, "POST", path, &headers, body.as_bytes()).await;
            assert_eq!(response.status, 200, "{response:?}");
        }

        let spans = receive_spans(&collector, status).await;
        let names: Vec<_> = spans.iter().map(|span| span["name"].as_str().unwrap()).collect();
        assert_eq!(names, ["jeton.v1.SessionService/CreateSession", "write the log", "apply"]);
        assert!(spans.iter().all(|span| span["traceId"] == trace), "{spans:?}");
        assert_eq!(spans[0]["parentSpanId"], parent);

        // Each child span lies within the span of the call.
        let read_timestamp = |span: &Value, field: &str| {
            span[field].as_str().and_then(|nanos| nanos.parse::<u64>().ok()).expect("a time")
        };
        for step in &spans[1..] {
            assert_eq!(step["parentSpanId"], spans[0]["spanId"]);
            let start_time_field = "startTimeUnixNano";
            let end_time_field = "endTimeUnixNano";
            assert!(
                read_timestamp(&spans[0], start_time_field)
                    <= read_timestamp(step, start_time_field),
                "{spans:?}"
            );
            assert!(
                read_timestamp(step, start_time_field) <= read_timestamp(step, end_time_field),
                "{spans:?}"
            );
            assert!(
                read_timestamp(step, end_time_field) <= read_timestamp(&spans[0], end_time_field),
                "{spans:?}"
            );
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn client_propagates_the_callers_trace_context_to_the_node() {
    let (collector, server) = start_with_collector().await;

    // Test both the pipelined and the unary transport.
    for (trace, unary) in [(7_u128, false), (8, true)] {
        let config = jeton_client::Config::new([server.addr.to_string()]).unary(unary);
        let client = Client::connect(config).await.expect("a connection");
        let acme = client.tenant(TENANT).expect("a name");
        let new = NewFamily::new("alice", CLIENT);
        let issued_family = acme.create_family(new, TEST_TIMEOUT).await.expect("a family");

        let trace = TraceId::from(trace);
        let parent = SpanId::from(9);
        let state = TraceState::default();
        let span = SpanContext::new(trace, parent, TraceFlags::SAMPLED, false, state);
        let caller = Context::new().with_remote_span_context(span);
        let refresh = acme.rotate(&issued_family.token, RotateContext::new(CLIENT), TEST_TIMEOUT);
        let refresh_response = refresh.with_context(caller).await.expect("a response");
        assert!(matches!(refresh_response, Rotation::Rotated(_)), "{refresh_response:?}");

        let spans = receive_spans(&collector, 200).await;
        let names: Vec<_> = spans.iter().map(|span| span["name"].as_str().unwrap()).collect();
        // The family was created outside the span, so `CreateFamily` is not traced.
        assert_eq!(names, ["jeton.v1.TokenService/Rotate", "write the log", "apply"]);
        assert!(spans.iter().all(|span| span["traceId"] == trace.to_string()), "{spans:?}");
        assert_eq!(spans[0]["parentSpanId"], parent.to_string());
        assert!(spans[1..].iter().all(|step| step["parentSpanId"] == spans[0]["spanId"]));
    }
    server.stop().await;
}

//! Tests the rate limits of callers and tenants. Beyond a limit, only revocations are admitted.

use jeton_server::config::Layers;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use tokio::time::{Duration, Instant};
use tonic::Code;

use crate::rig::{CLIENT, Rig, TENANT, config, creation, name, soon};
use crate::web::request;

async fn limited(limits: &str) -> Rig {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    let flags = vec![("limits".to_owned(), limits.to_owned())];
    config.limits = Layers { flags, ..Layers::default() }.load().expect("good limits").limits;
    let rig = Rig::start_with(dir, config).await;
    rig.create_tenant().await;
    rig
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_beyond_its_limit_is_refused_and_can_still_revoke() {
    let rig = limited("[{ identity = \"*\", per_second = 3 }]").await;
    let asked = Instant::now();
    let mut refusal = None;
    for number in 1..=50 {
        if let Err(status) = rig.tokens().create_family(soon(creation(number))).await {
            refusal = Some(status);
            break;
        }
    }
    let failure = Failure::from(&refusal.expect("fifty are too many"));
    assert_eq!((failure.code, &*failure.reason), (Code::ResourceExhausted, reason::OVERLOADED));
    assert!(
        failure.message.contains("\"127.0.0.1\" has reached its limit of 3 operations"),
        "{failure:?}"
    );
    assert!(failure.retry_after.is_some() && failure.not_executed, "{failure:?}");
    assert!(asked.elapsed() >= Duration::from_millis(100), "the refusal comes after a pause");

    let revoke = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: name(90),
        subject: "alice".to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    rig.revocations().revoke_where(soon(revoke)).await.expect("revocations are refused last");
    let page = request(rig.addr, "GET", "/metrics", &[], b"").await.body;
    assert!(page.contains("jeton_limited_total{limit=\"identity_per_second\"} 1"), "{page}");
    assert!(page.contains("jeton_near_limit_total{limit=\"identity_per_second\"}"), "{page}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receivers_of_signals_are_counted_too() {
    let rig = limited(&format!("[{{ tenant = \"{TENANT}\", per_second = 1 }}]")).await;
    let ask = async || {
        let path = format!("/t/{TENANT}/ssf/stream");
        request(rig.addr, "GET", &path, &[], b"").await.status
    };
    let asked = [ask().await, ask().await, ask().await];
    assert!(asked.contains(&429), "{asked:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_pipeline_each_operation_is_counted_by_itself() {
    let limits = format!("[{{ tenant = \"{TENANT}\", per_second = 2 }}]");
    let rig = limited(&limits).await;
    let operation = |tag: u64| {
        let holder = crate::rig::Holder::first(1);
        let request = v1::operation::Request::Validate(v1::ValidateRequest {
            client: CLIENT.to_owned(),
            ..holder.validate()
        });
        let request = Some(request);
        v1::Operation { tag, deadline_ms: 10_000, request, ..v1::Operation::default() }
    };
    let message = v1::PipelineRequest { operations: (0..6).map(operation).collect() };
    let asked = tokio_stream::once(message);
    let mut answers = rig.pipelines().pipeline(asked).await.expect("a stream").into_inner();
    let mut taken = 0;
    let mut refused = 0;
    while let Some(answer) = answers.message().await.expect("no error") {
        for result in answer.results {
            match result.response {
                Some(v1::operation_result::Response::Failure(failure))
                    if failure.message.contains("the tenant \"acme\"") =>
                {
                    refused += 1;
                }
                _ => taken += 1,
            }
        }
    }
    assert_eq!((taken, refused), (2, 4));
    rig.stop().await;
}

//! Tests concurrent access to records on three nodes. If many callers redeem a code while the
//! leader is killed, exactly one gets its value. If many callers update a record, no update is
//! lost.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use jeton_client::{
    Consistency, Consumed, Consumption, Error, NewFamily, NewRecord, Refusal, RequestId, Seen,
    Tenant, UnixMs, digest,
};
use tokio::sync::Barrier;

use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld};

const CODE: &str = "code";
const MINUTE: Duration = Duration::from_secs(60);

fn tenants(world: &TestWorld) -> Result<Vec<Tenant>> {
    Ok(world.clients.iter().map(|client| client.tenant(TENANT)).collect::<Result<_, _>>()?)
}

async fn put_code(tenant: &Tenant, code: &str) -> Result<()> {
    let new = NewRecord::new(CODE, digest(code)).create_only().lifetime(MINUTE);
    let new = new.value("grant").precondition("client", CLIENT);
    tenant.put_record(new, CALL_TIMEOUT).await?;
    Ok(())
}

fn valid_consumption(code: &str) -> Consumption {
    Consumption::new(CODE, digest(code)).precondition("client", CLIENT)
}

/// Consumes one code from `callers` concurrent callers, and kills the leader meanwhile if
/// `kills_leader` is set. Returns the request ids of the callers that succeeded.
async fn consume_concurrently(
    world: &mut TestWorld,
    code: &str,
    callers: usize,
    kills_leader: bool,
) -> Result<Vec<RequestId>> {
    let tenants = tenants(world)?;
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;

    let barrier = Arc::new(Barrier::new(callers + 1));
    let calls: Vec<_> = (0..callers)
        .map(|nth| {
            let tenant = tenants[nth % tenants.len()].clone();
            let barrier = Arc::clone(&barrier);
            // Derive a request id that is unique to this caller and this code.
            let mut request_id = [0; 16];
            request_id[..8].copy_from_slice(&(nth as u64 + 1).to_be_bytes());
            request_id[8..].copy_from_slice(&digest(code).0[..8]);
            let request_id = RequestId(request_id);
            let consumption = valid_consumption(code);
            tokio::spawn(async move {
                barrier.wait().await;
                (request_id, tenant.consume(consumption.request_id(request_id), CALL_TIMEOUT).await)
            })
        })
        .collect();

    barrier.wait().await;
    if kills_leader {
        world.cluster.kill(leader).await?;
    }

    let mut winners = Vec::new();
    for call in calls {
        match call.await? {
            (request_id, Ok(Consumed::First { record, .. })) => {
                ensure!(record.value == "grant", "the winner did not get the code's value");
                winners.push(request_id);
            }
            (_, Ok(Consumed::Refused(Refusal::Already { .. }))) => {}
            (_, other) => bail!("a caller got {other:?}"),
        }
    }

    if kills_leader {
        world.cluster.restart(leader)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    }
    Ok(winners)
}

#[tokio::test]
async fn code_is_consumed_once_despite_concurrency_and_leader_kills() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    for (callers, kill) in [(100, false), (100, true), (1_000, true)] {
        let code = format!("code {callers} {kill}");
        put_code(&world.tenant()?, &code).await?;

        // A request from the wrong client doesn't consume the code.
        let wrong_client = Consumption::new(CODE, digest(&code)).precondition("client", "evil");
        let wrong_client_result =
            world.tenant()?.consume(wrong_client.clone(), CALL_TIMEOUT).await?;
        ensure!(
            wrong_client_result == Consumed::Refused(Refusal::PreconditionFailed),
            "{wrong_client_result:?}"
        );

        let winners = consume_concurrently(&mut world, &code, callers, kill).await?;
        ensure!(winners.len() == 1, "{} of {callers} callers consumed the code", winners.len());

        // If the caller that consumed the code retries its request, every node returns the original
        // response.
        for tenant in tenants(&world)? {
            let retry = tenant
                .consume(valid_consumption(&code).request_id(winners[0]), CALL_TIMEOUT)
                .await?;
            let Consumed::First { record, .. } = retry else { bail!("the winner got {retry:?}") };
            ensure!(record.value == "grant", "the retry did not return the code's value");
        }

        // A request from the wrong OAuth client gets the same refusal as it did before the code was
        // consumed. So that client can't find out that the code was used.
        let wrong_client_result = world.tenant()?.consume(wrong_client, CALL_TIMEOUT).await?;
        ensure!(
            wrong_client_result == Consumed::Refused(Refusal::PreconditionFailed),
            "{wrong_client_result:?}"
        );
    }
    Ok(())
}

/// Increments the counter record by compare-and-swap, retrying on conflicts.
async fn increment(tenant: &Tenant) -> Result<u64> {
    let key = digest("counter");
    loop {
        let read =
            tenant.get_record("counter", key, Consistency::Linearizable, CALL_TIMEOUT).await?;
        let text = String::from_utf8(read.value.value.to_vec())?;
        let next = text.parse::<u64>()? + 1;

        let new = NewRecord::new("counter", key).at_version(read.value.version);
        match tenant.put_record(new.value(next.to_string()), CALL_TIMEOUT).await {
            Ok(_) => return Ok(next),
            Err(Error::Refused(Refusal::VersionMismatch { .. })) => {}
            Err(other) => return Err(other.into()),
        }
    }
}

#[tokio::test]
async fn concurrent_compare_and_swap_writes_to_a_record_lose_no_updates() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let new = NewRecord::new("counter", digest("counter")).create_only().value("0");
    world.tenant()?.put_record(new, CALL_TIMEOUT).await?;

    let tenants = tenants(&world)?;
    let calls = (0..100).map(|nth| {
        let tenant = tenants[nth % tenants.len()].clone();
        async move { increment(&tenant).await }
    });

    let mut numbers = join_all(calls).await.into_iter().collect::<Result<Vec<_>>>()?;
    numbers.sort_unstable();
    ensure!(numbers.into_iter().eq(1..=100), "an increment was lost or repeated");
    let record = tenants[0]
        .get_record("counter", digest("counter"), Consistency::Linearizable, CALL_TIMEOUT)
        .await?;
    ensure!(record.value.version == 101 && record.value.value == "100", "{:?}", record.value);
    Ok(())
}

#[tokio::test]
async fn code_creates_one_family_which_is_revoked_if_the_code_is_replayed() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    put_code(&tenants[0], "redeemed").await?;

    // Of 30 concurrent exchanges of the code, exactly one must create a family.
    let calls = (0..30).map(|nth| {
        let tenant = tenants[nth % tenants.len()].clone();
        let new = NewFamily::new("alice", CLIENT).code(valid_consumption("redeemed"));
        async move { tenant.create_family(new, CALL_TIMEOUT).await }
    });

    let mut created_families = Vec::new();
    for response in join_all(calls).await {
        match response {
            Ok(issued) => created_families.push(issued),
            Err(Error::Refused(Refusal::Code(_))) => {}
            Err(other) => return Err(other.into()),
        }
    }
    ensure!(created_families.len() == 1, "{} families of one code", created_families.len());

    let family = created_families[0].family;
    let new =
        NewFamily::new("alice", CLIENT).code(valid_consumption("redeemed").revoke_on_replay());
    let creation_result = tenants[1].create_family(new, CALL_TIMEOUT).await;
    ensure!(
        matches!(creation_result, Err(Error::Refused(Refusal::Code(_)))),
        "{creation_result:?}"
    );
    let view = tenants[2].get_family(family, Consistency::Linearizable, CALL_TIMEOUT).await?;
    ensure!(matches!(view.value.dead, Some(Refusal::Revoked(_))), "{:?}", view.value.dead);
    Ok(())
}

#[tokio::test]
async fn dpop_proof_is_accepted_once_and_indexed_records_are_listed_once() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;

    // Read the cluster's clock from a record's creation time.
    put_code(&tenants[0], "clock").await?;
    let clock_record =
        tenants[0].get_record(CODE, digest("clock"), Consistency::Linearizable, CALL_TIMEOUT);
    let expires_at = UnixMs(clock_record.await?.value.created_at.0 + 60_000);

    // Of 60 concurrent presentations of one `jti`, exactly one must be accepted.
    let calls = (0..60).map(|nth| {
        let tenant = tenants[nth % tenants.len()].clone();
        async move { tenant.seen_once("dpop", CLIENT, "jti-1", expires_at, CALL_TIMEOUT).await }
    });
    let replay_checks = join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    ensure!(
        replay_checks.iter().filter(|seen| **seen == Seen::Fresh).count() == 1,
        "{replay_checks:?}"
    );

    let expired_proof_result =
        tenants[0].seen_once("dpop", CLIENT, "jti-2", UnixMs(1), CALL_TIMEOUT).await?;
    ensure!(expired_proof_result == Seen::Expired, "{expired_proof_result:?}");

    // Store 50 records under one index key, and list them in pages of 7 from changing nodes.
    let puts = (0..50).map(|nth| {
        let new = NewRecord::new("consent", digest(format!("consent {nth}")));
        let tenant = tenants[nth % tenants.len()].clone();
        async move { tenant.put_record(new.index_key(digest("alice")), CALL_TIMEOUT).await }
    });
    join_all(puts).await.into_iter().collect::<Result<Vec<_>, _>>()?;

    let mut page_token = None;
    let mut listed_count = 0;
    loop {
        let tenant = &tenants[listed_count % tenants.len()];
        let key = digest("alice");
        let listing =
            tenant.find_records("consent", key, page_token.as_deref(), 7, CALL_TIMEOUT).await?;
        listed_count += listing.value.records.len();
        page_token = listing.value.next;
        if page_token.is_none() {
            break;
        }
    }
    ensure!(listed_count == 50, "{listed_count} records were listed instead of 50");

    // Deleting by the index key immediately hides the records from listings and from reads.
    let position = tenants[0].delete_records("consent", digest("alice"), CALL_TIMEOUT).await?;
    let listing =
        tenants[1].find_records("consent", digest("alice"), None, 7, CALL_TIMEOUT).await?;
    ensure!(listing.value.records.is_empty() && listing.position >= position, "still listed");
    let tenant = tenants.first().context("there are nodes")?;
    let deleted_record_read =
        tenant.get_record("consent", digest("consent 1"), Consistency::Linearizable, CALL_TIMEOUT);
    ensure!(
        matches!(deleted_record_read.await, Err(Error::Refused(Refusal::NotFound))),
        "still readable"
    );
    Ok(())
}

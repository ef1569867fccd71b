//! Tests transactions on three nodes. A code exchange commits atomically, and a refused transaction
//! is rolled back. A record that a lock protects accepts no write with a stale fence, even across
//! failovers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::{join_all, try_join_all};
use jeton_client::{
    Acquisition, Check, Consistency, Consumption, Error, Families, FamilyUpdate, Fence, Issued,
    LeaseName, NewFamily, NewLease, NewRecord, Performed, Refusal, RequestId, Rotation, Step,
    StoppedBy, Tenant, Transacted, Validation, When, digest,
};

use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TENANT, TestWorld, rotate_context};

const MINUTE: Duration = Duration::from_secs(60);
const LINEARIZABLE: Consistency = Consistency::Linearizable;

fn tenants(world: &TestWorld) -> Result<Vec<Tenant>> {
    Ok(world.clients.iter().map(|client| client.tenant(TENANT)).collect::<Result<_, _>>()?)
}

async fn put_code(tenant: &Tenant, code: &str) -> Result<()> {
    let new = NewRecord::new("code", digest(code)).create_only().lifetime(MINUTE);
    tenant.put_record(new.value("grant").precondition("client", CLIENT), CALL_TIMEOUT).await?;
    Ok(())
}

/// Returns a record's value and version, or `None` if the record doesn't exist.
async fn read_record(tenant: &Tenant, kind: &str, key: &str) -> Result<Option<(String, u64)>> {
    match tenant.get_record(kind, digest(key), LINEARIZABLE, CALL_TIMEOUT).await {
        Ok(read) => {
            let text = String::from_utf8(read.value.value.to_vec())?;
            Ok(Some((text, read.value.version)))
        }
        Err(Error::Refused(Refusal::NotFound)) => Ok(None),
        Err(other) => Err(other.into()),
    }
}

fn consent(value: &str) -> NewRecord {
    NewRecord::new("consent", digest("alice")).value(value.to_owned())
}

fn created_family(response: &Transacted) -> Result<Issued> {
    let step_results = response.outcome.as_ref().ok().context("the transaction was aborted")?;
    let issued = step_results.iter().find_map(|step| match step {
        Performed::FamilyCreated(issued) => Some((**issued).clone()),
        _ => None,
    });
    issued.context("the transaction created no family")
}

async fn is_active(tenant: &Tenant, issued: &Issued) -> Result<bool> {
    let validation =
        tenant.validate(&issued.token, Check::new().client(CLIENT), CALL_TIMEOUT).await?;
    Ok(matches!(validation, Validation::Active(_)))
}

/// Exchanges a code for a family and writes the consent, in one transaction.
async fn exchange(tenant: &Tenant, code: &str) -> Result<Transacted, Error> {
    let consumption = Consumption::new("code", digest(code)).precondition("client", CLIENT);
    tenant
        .transact()
        .then(Step::consume(consumption))
        .then(Step::create_family(NewFamily::new("alice", CLIENT)))
        .then(Step::put_record(consent(code).create_only()))
        .send(CALL_TIMEOUT)
        .await
}

#[tokio::test]
async fn code_exchange_is_atomic() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    put_code(&tenants[0], "first").await?;

    // All writes of a successful exchange have the transaction's position.
    let response = exchange(&tenants[0], "first").await?;
    ensure!(response.unmet.is_none(), "a transaction without conditions reports an unmet one");
    let issued = created_family(&response)?;
    ensure!(issued.position == response.position, "the token has another position");
    let record =
        tenants[1].get_record("consent", digest("alice"), LINEARIZABLE, CALL_TIMEOUT).await?.value;
    ensure!(record.created == response.position, "the record has another position");
    let family = tenants[2].get_family(issued.family, LINEARIZABLE, CALL_TIMEOUT).await?.value;
    ensure!(family.created == response.position, "the family has another position");
    ensure!(is_active(&tenants[1], &issued).await?, "the new token is not active");

    // The consent already exists, so a second exchange fails at that step and is rolled back.
    put_code(&tenants[0], "second").await?;
    let aborted_exchange = exchange(&tenants[1], "second").await?;
    let Err(stopped) = &aborted_exchange.outcome else { bail!("{aborted_exchange:?}") };
    ensure!(stopped.operation == 2, "{stopped:?}");
    ensure!(stopped.why == StoppedBy::Refused(Refusal::AlreadyExists), "{stopped:?}");
    ensure!(read_record(&tenants[2], "code", "second").await? == Some(("grant".into(), 1)));
    ensure!(read_record(&tenants[2], "consent", "alice").await? == Some(("first".into(), 1)));
    let families = Families::of_subject("alice");
    ensure!(tenants[0].count_families(&families, CALL_TIMEOUT).await?.value.families == 1);

    // If a condition is not met, the `otherwise` branch runs.
    let response = tenants[2]
        .transact()
        .when(When::record_absent("consent", digest("alice")))
        .when(When::family_alive(issued.family))
        .then(Step::put_record(consent("never")))
        .otherwise(Step::put_record(consent("renewed").at_version(1)))
        .otherwise(Step::touch(&issued.token))
        .send(CALL_TIMEOUT)
        .await?;
    ensure!(response.unmet == Some(0), "{response:?}");
    let expected_results = vec![Performed::RecordPut { version: 2 }, Performed::Touched];
    ensure!(response.outcome == Ok(expected_results), "{response:?}");
    Ok(())
}

#[tokio::test]
async fn token_reuse_revokes_the_family_and_rolls_back_the_transaction() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    let first = tenants[0].create_family(NewFamily::new("alice", CLIENT), CALL_TIMEOUT).await?;
    let Rotation::Rotated(second) =
        tenants[0].rotate(&first.token, rotate_context(), CALL_TIMEOUT).await?
    else {
        bail!("the current token did not rotate")
    };

    let no_grace = FamilyUpdate::new(1).grace(Duration::ZERO);
    tenants[0].update_family(first.family, no_grace, CALL_TIMEOUT).await?;

    // The last step presents the spent token, which is a reuse now that the grace is zero.
    let response = tenants[1]
        .transact()
        .then(Step::put_record(consent("stolen")))
        .then(Step::create_family(NewFamily::new("mallory", CLIENT)))
        .then(Step::rotate(&first.token, rotate_context()))
        .send(CALL_TIMEOUT)
        .await?;
    let Err(stopped) = response.outcome else { bail!("a spent token rotated: {response:?}") };
    ensure!(stopped.operation == 2, "{stopped:?}");
    let StoppedBy::Refused(Refusal::Reused(reuse)) = stopped.why else { bail!("{stopped:?}") };
    ensure!(reuse.revoked, "{reuse:?}");

    // The family stays revoked for the token's reuse, although the transaction's other steps are
    // rolled back.
    for tenant in &tenants {
        ensure!(!is_active(tenant, &second).await?, "the family is still active");
        ensure!(read_record(tenant, "consent", "alice").await?.is_none(), "the record exists");
        let families = Families::of_subject("mallory");
        ensure!(tenant.count_families(&families, CALL_TIMEOUT).await?.value.families == 0);
    }
    Ok(())
}

/// Sends many transactions that rotate the same token to three nodes, while the leader is killed.
/// All transactions must get the same successor, and each must write its own record.
#[tokio::test]
async fn concurrent_transactions_that_rotate_one_token_all_commit_with_the_same_successor()
-> Result<()> {
    const CALLERS: usize = 60;
    let mut world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    let first = tenants[0].create_family(NewFamily::new("alice", CLIENT), CALL_TIMEOUT).await?;
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;

    let calls = (0..CALLERS).map(|nth| {
        let tenant = tenants[nth % tenants.len()].clone();
        let token = first.token.clone();
        tokio::spawn(async move {
            let own_record = NewRecord::new("sibling", digest(nth.to_string())).create_only();
            tenant
                .transact()
                .then(Step::put_record(own_record))
                .then(Step::rotate(&token, rotate_context()))
                .send(CALL_TIMEOUT)
                .await
        })
    });
    let calls: Vec<_> = calls.collect();
    world.cluster.kill(leader).await?;

    let mut successors = Vec::new();
    let mut rotation_count = 0;
    for call in calls {
        let response = call.await??;
        let Ok(step_results) = response.outcome else { bail!("{response:?}") };
        ensure!(step_results[0] == Performed::RecordPut { version: 1 }, "{step_results:?}");
        let Performed::Rotated(rotation) = &step_results[1] else { bail!("{step_results:?}") };
        match &**rotation {
            Rotation::Rotated(issued) => {
                rotation_count += 1;
                successors.push(issued.token.clone());
            }
            Rotation::Replayed(issued) => successors.push(issued.token.clone()),
            other => bail!("{other:?}"),
        }
    }

    ensure!(rotation_count == 1, "{rotation_count} have rotated");
    ensure!(successors.iter().all(|token| *token == successors[0]), "the successors differ");

    world.cluster.restart(leader)?;
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    let records = (0..CALLERS).map(|nth| {
        let tenant = &tenants[nth % tenants.len()];
        async move { read_record(tenant, "sibling", &nth.to_string()).await }
    });
    ensure!(try_join_all(records).await?.iter().all(Option::is_some), "a record is missing");
    Ok(())
}

#[tokio::test]
async fn transaction_is_deduplicated_by_one_request_id_for_all_its_steps() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    let send = |nth: usize, value: &'static str| {
        let put = Step::put_record(consent(value).create_only());
        tenants[nth].transact().then(put).request_id(RequestId([7; 16])).send(CALL_TIMEOUT)
    };

    let first_response = send(0, "one").await?;
    ensure!(send(1, "one").await? == first_response, "the retry got a different response");

    // A different transaction with the same request id is refused.
    let conflicting_response = send(2, "two").await;
    ensure!(
        matches!(conflicting_response, Err(Error::Refused(Refusal::NameReused))),
        "{conflicting_response:?}"
    );

    // Only the transaction as a whole may have a request id. A step that has its own request id is
    // rejected.
    let step_with_id = consent("three").request_id(RequestId([8; 16]));
    let error = tenants[0].transact().then(Step::put_record(step_with_id)).send(CALL_TIMEOUT).await;
    let Err(Error::InvalidArgument { violations }) = error else { bail!("{error:?}") };
    ensure!(violations[0].field == "then[0].request_id", "{violations:?}");
    Ok(())
}

/// Acquires the lock, and then neither renews nor releases it.
async fn acquire_and_abandon(tenant: &Tenant, ttl: Duration) -> Result<LeaseName> {
    let request = NewLease::new("plan").ttl(ttl).wait(CALL_TIMEOUT);
    match tenant.acquire(request, CALL_TIMEOUT).await? {
        Acquisition::Granted(lease) => Ok(lease.into_name()),
        held @ Acquisition::Held { .. } => bail!("timed out waiting for the lock: {held:?}"),
    }
}

/// Overwrites the guarded record if the lock is held with `fence`. Returns the new version, or
/// `None` if the fence is stale.
async fn write(tenant: &Tenant, fence: Fence) -> Result<Option<u64>> {
    let plan = NewRecord::new("plan", digest("p")).value(fence.0.to_string());
    let transaction = tenant.transact().when(When::lock_held("plan", fence));
    let response = transaction.then(Step::put_record(plan)).send(CALL_TIMEOUT).await?;
    Ok(match response.outcome {
        Ok(performed) if response.unmet.is_none() => match performed[..] {
            [Performed::RecordPut { version }] => Some(version),
            _ => bail!("{performed:?}"),
        },
        Ok(_) => None,
        Err(stopped) => bail!("the transaction was aborted: {stopped:?}"),
    })
}

#[tokio::test]
async fn record_protected_by_a_lock_refuses_writes_with_an_outdated_fence() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    let ttl = Duration::from_millis(500);

    let first_lease = acquire_and_abandon(&tenants[0], ttl).await?;
    ensure!(write(&tenants[0], first_lease.fence).await?.is_some(), "the holder can't write");

    // The second caller waits until the first lease has expired.
    let second_lease = acquire_and_abandon(&tenants[1], MINUTE).await?;
    ensure!(second_lease.fence > first_lease.fence, "the fence did not increase");
    ensure!(write(&tenants[0], first_lease.fence).await?.is_none(), "a stale fence was accepted");
    ensure!(write(&tenants[1], second_lease.fence).await? == Some(2), "the new holder can't write");
    for tenant in &tenants {
        ensure!(write(tenant, first_lease.fence).await?.is_none(), "a node accepted a stale fence");
    }

    // A failover neither revives an expired lease nor ends a valid one.
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    world.cluster.kill(leader).await?;
    ensure!(
        write(&tenants[2], first_lease.fence).await?.is_none(),
        "the expired lease is valid again"
    );
    ensure!(write(&tenants[2], second_lease.fence).await? == Some(3), "the valid lease was lost");

    world.cluster.restart(leader)?;
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    let final_record = read_record(&tenants[0], "plan", "p").await?;
    ensure!(final_record == Some((second_lease.fence.0.to_string(), 3)), "{final_record:?}");
    Ok(())
}

/// Each caller acquires a lock, sleeps, and then writes the record that the lock protects, while
/// leaders are being killed. Some callers sleep until their lease has expired. No version of the
/// record may have a lower fence than the version before it.
#[tokio::test]
async fn former_lock_holder_never_overwrites_the_record_written_by_a_later_holder() -> Result<()> {
    const HOLDERS: usize = 6;
    const ROUNDS: usize = 12;
    let mut world = TestWorld::new(&[]).await?;
    let tenants = tenants(&world)?;
    let ttl = Duration::from_millis(200);

    let holders = (0..HOLDERS).map(|nth| {
        let tenant = tenants[nth % tenants.len()].clone();
        tokio::spawn(async move {
            let mut accepted_writes = Vec::new();
            let mut late_write_count = 0;
            for round in 0..ROUNDS {
                let lease = acquire_and_abandon(&tenant, ttl).await?;
                // Sleep for between zero and twice the lease's TTL.
                let delay_tenths = (nth * 7 + round * 11) % 20;
                tokio::time::sleep(ttl / 10 * delay_tenths as u32).await;
                match write(&tenant, lease.fence).await? {
                    Some(version) => accepted_writes.push((version, lease.fence)),
                    None => late_write_count += 1,
                }
            }
            anyhow::Ok((accepted_writes, late_write_count))
        })
    });
    let holders: Vec<_> = holders.collect();

    for _ in 0..2 {
        let leader = world.cluster.leader(CALL_TIMEOUT).await?;
        world.cluster.kill(leader).await?;
        world.cluster.restart(leader)?;
        world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    }

    let mut history = BTreeMap::new();
    let mut late_write_count = 0;
    for holder in join_all(holders).await {
        let (written, late_writes) = holder??;
        late_write_count += late_writes;
        for (version, fence) in written {
            ensure!(history.insert(version, fence).is_none(), "version {version} was made twice");
        }
    }

    let fences: Vec<Fence> = history.into_values().collect();
    ensure!(fences.is_sorted(), "a stale fence was accepted: {fences:?}");
    ensure!(
        fences.len() > HOLDERS && late_write_count > HOLDERS,
        "{} written, {late_write_count} late",
        fences.len()
    );
    Ok(())
}

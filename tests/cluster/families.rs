//! Tests caps and listings of families under concurrent load on three nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, bail};
use futures::future::join_all;
use jeton_client::{
    CapPolicy, CapScope, Check, Families, FamilyCap, FamilyId, Issued, NewFamily, Tenant,
    Validation,
};
use jeton_core::reply::Refusal;

use crate::world::{CALL_TIMEOUT, CLIENT, TestWorld, rotate_context};

const LOGINS: usize = 1_000;
const FAMILY_CAP: u32 = 3;

fn capped_family(subject: &str, policy: CapPolicy) -> NewFamily {
    let cap = FamilyCap { max: FAMILY_CAP, scope: CapScope::Subject, policy };
    NewFamily::new(subject, CLIENT).cap(cap)
}

async fn log_in_concurrently(
    tenants: &[Tenant],
    subject: &str,
    policy: CapPolicy,
) -> Vec<Result<Issued, jeton_client::Error>> {
    let calls = (0..LOGINS).map(|n| {
        let tenant = tenants[n % tenants.len()].clone();
        let new = capped_family(subject, policy);
        tokio::spawn(async move { tenant.create_family(new, CALL_TIMEOUT).await })
    });
    let responses = join_all(calls).await;
    responses.into_iter().map(|response| response.expect("no caller panics")).collect()
}

/// Lists the subject's families on every node until `stop` is set, and asserts that they never
/// exceed the cap.
fn spawn_cap_watchers(
    tenants: &[Tenant],
    subject: &str,
    stop: &Arc<AtomicBool>,
) -> Vec<CapCheckTask> {
    let spawn_watcher = |tenant: &Tenant| {
        let tenant = tenant.clone();
        let stop = Arc::clone(stop);
        let families = Families::of_subject(subject);
        tokio::spawn(async move {
            let mut polls = 0_usize;
            while !stop.load(Ordering::SeqCst) {
                let page = tenant.list_families(&families, None, CALL_TIMEOUT).await?.value;
                assert!(page.families.len() <= FAMILY_CAP as usize, "{} live", page.families.len());
                polls += 1;
            }
            Ok(polls)
        })
    };
    tenants.iter().map(spawn_watcher).collect()
}

type CapCheckTask = tokio::task::JoinHandle<Result<usize, jeton_client::Error>>;

#[tokio::test]
async fn active_families_never_exceed_the_cap_during_a_thousand_concurrent_logins() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = [world.tenant_on(0)?, world.tenant_on(1)?, world.tenant_on(2)?];

    let stop = Arc::new(AtomicBool::new(false));
    let watchers = spawn_cap_watchers(&tenants, "alice", &stop);
    let responses = log_in_concurrently(&tenants, "alice", CapPolicy::EvictOldest).await;
    stop.store(true, Ordering::SeqCst);
    for watcher in watchers {
        assert!(watcher.await?? > 0, "a watcher never listed the families");
    }

    // A login is *unseen* if it was created, but its caller never received its id.
    let mut created_families = Vec::new();
    let mut unseen_login_count = 0;
    for response in responses {
        match response {
            Ok(issued) => created_families.push(issued),
            // If a call is retried after an election, the cap may already have evicted the family
            // that its first attempt created. The caller then never learns the family's id.
            Err(error) if matches!(error.refusal(), Some(Refusal::Revoked(_))) => {
                unseen_login_count += 1
            }
            Err(error) => return Err(error.into()),
        }
    }
    created_families.sort_by_key(|issued: &Issued| issued.position);
    let seen_family_ids: BTreeSet<FamilyId> =
        created_families.iter().map(|issued| issued.family).collect();

    // Replay the logins in the order of their positions, and track which families should be active.
    // Once the cap of three is reached, each login evicts the oldest active family. `None` stands
    // for a family that was created, but whose id no caller received.
    let mut active_families: VecDeque<Option<FamilyId>> = VecDeque::new();
    // Whether the replay may overlook logins whose family id no caller received. Before a login
    // that evicts such a family, any number of them may have evicted each other unnoticed.
    let mut may_miss_unseen = false;
    for issued in &created_families {
        let evicted_families: Vec<_> = issued
            .evicted
            .iter()
            .map(|family| Some(*family).filter(|family| seen_family_ids.contains(family)))
            .collect();

        // If this login evicted a different family than expected, another login must have come
        // before it, whose caller never received the family's id. Insert such logins until the
        // evictions match.
        loop {
            let is_at_cap = active_families.len() == FAMILY_CAP as usize;
            let expected: Vec<_> =
                active_families.front().filter(|_| is_at_cap).copied().into_iter().collect();
            active_families.drain(..expected.len());
            if evicted_families == expected {
                break;
            }

            assert!(unseen_login_count > 0, "{evicted_families:?} instead of {expected:?}");
            unseen_login_count -= 1;
            active_families.push_back(None);
        }
        may_miss_unseen |= evicted_families.contains(&None);
        active_families.push_back(Some(issued.family));
    }
    assert!(
        unseen_login_count == 0 || may_miss_unseen,
        "{unseen_login_count} unseen logins evicted nothing"
    );

    // Every node must list exactly those families that the replay above has left active.
    let active_families: Vec<FamilyId> = active_families.into_iter().flatten().collect();
    for tenant in &tenants {
        let page = tenant.list_families(&Families::of_subject("alice"), None, CALL_TIMEOUT).await?;
        let listed_families: Vec<FamilyId> =
            page.value.families.iter().map(|view| view.family).collect();
        assert_eq!(listed_families, active_families, "the newest three, in the order of creation");
    }

    // Validate a sample of all tokens, and the three newest.
    for issued in created_families.iter().step_by(37).chain(created_families.iter().rev().take(3)) {
        let validation = tenants[0].validate(&issued.token, Check::new(), CALL_TIMEOUT).await?;
        let is_active = matches!(validation, Validation::Active(_));
        assert_eq!(is_active, active_families.contains(&issued.family), "{validation:?}");
    }
    Ok(())
}

#[tokio::test]
async fn cap_with_deny_policy_accepts_logins_up_to_its_limit_and_refuses_the_rest() -> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = [world.tenant_on(0)?, world.tenant_on(1)?, world.tenant_on(2)?];

    let mut accepted_logins = Vec::new();
    for response in log_in_concurrently(&tenants, "bob", CapPolicy::Deny).await {
        match response {
            Ok(issued) => accepted_logins.push(issued),
            Err(error) => match error.refusal() {
                Some(Refusal::CapReached { max }) => assert_eq!(*max, FAMILY_CAP),
                _ => return Err(error.into()),
            },
        }
    }
    assert_eq!(accepted_logins.len(), FAMILY_CAP as usize);

    // After one family is revoked, the cap admits exactly one new family.
    tenants[1].revoke_family(accepted_logins[0].family, None, CALL_TIMEOUT).await?;
    tenants[2].create_family(capped_family("bob", CapPolicy::Deny), CALL_TIMEOUT).await?;
    let Err(cap_error) =
        tenants[0].create_family(capped_family("bob", CapPolicy::Deny), CALL_TIMEOUT).await
    else {
        bail!("a fourth family was created despite the cap")
    };
    assert!(matches!(cap_error.refusal(), Some(Refusal::CapReached { .. })), "{cap_error}");

    let count = tenants[0].count_families(&Families::of_subject("bob"), CALL_TIMEOUT).await?;
    assert_eq!((count.value.families, count.value.at_least), (u64::from(FAMILY_CAP), false));
    Ok(())
}

/// Reads all pages of a listing, and counts how often each family appears.
async fn count_listed(tenant: &Tenant, families: &Families) -> Result<BTreeMap<FamilyId, usize>> {
    let mut page_token = None::<String>;
    let mut occurrences = BTreeMap::new();
    loop {
        let listing =
            tenant.list_families(families, page_token.as_deref(), CALL_TIMEOUT).await?.value;
        for view in listing.families {
            assert!(view.payload.is_empty());
            *occurrences.entry(view.family).or_insert(0) += 1;
        }
        page_token = listing.next;
        if page_token.is_none() {
            return Ok(occurrences);
        }
    }
}

#[tokio::test]
async fn listing_returns_each_existing_family_once_while_others_are_created_and_revoked()
-> Result<()> {
    let world = TestWorld::new(&[]).await?;
    let tenants = [world.tenant_on(0)?, world.tenant_on(1)?, world.tenant_on(2)?];
    let stable_families = world.create_families("carol", 200).await?;
    let ids: BTreeSet<FamilyId> = stable_families.iter().map(|issued| issued.family).collect();

    // Create, rotate and revoke families while other callers page through the listing.
    let stop = Arc::new(AtomicBool::new(false));
    let tenant = tenants[0].clone();
    let stopped = Arc::clone(&stop);
    let mut token = stable_families[100].token.clone();
    let churn = tokio::spawn(async move {
        while !stopped.load(Ordering::SeqCst) {
            let temporary_family =
                tenant.create_family(NewFamily::new("carol", CLIENT), CALL_TIMEOUT).await?;
            match tenant.rotate(&token, rotate_context(), CALL_TIMEOUT).await? {
                jeton_client::Rotation::Rotated(issued) => token = issued.token,
                other => panic!("{other:?}"),
            }
            tenant.revoke_family(temporary_family.family, None, CALL_TIMEOUT).await?;
        }
        Ok::<_, jeton_client::Error>(())
    });

    let listings = (0..12).map(|n| {
        let families = Families::of_subject("carol").client(CLIENT).page_size(7 + n);
        let tenant = tenants[n as usize % 3].clone();
        async move { count_listed(&tenant, &families).await }
    });
    let listings = join_all(listings).await;

    stop.store(true, Ordering::SeqCst);
    churn.await??;

    for occurrences in listings {
        let occurrences = occurrences?;
        assert!(occurrences.values().all(|times| *times == 1), "a family was listed twice");
        assert!(
            ids.iter().all(|family| occurrences.contains_key(family)),
            "a stable family is missing from a listing"
        );
    }
    Ok(())
}

#[tokio::test]
async fn count_is_exact_up_to_ten_thousand_and_a_lower_bound_above() -> Result<()> {
    let world = TestWorld::new(&["--digest-every-ms", "0", "--sweep-every-ms", "0"]).await?;
    let tenant = world.tenant_on(1)?;
    let filter = Families::of_subject("dave");

    for (added, expected) in [(10_000, (10_000, false)), (1, (10_000, true))] {
        world.create_families("dave", added).await?;
        let count = tenant.count_families(&filter, CALL_TIMEOUT).await?.value;
        assert_eq!((count.families, count.at_least), expected);
    }
    Ok(())
}

//! The workload for authorization codes. Several instances of an OAuth client redeem one code
//! concurrently, an unrelated client tries to redeem it too, and a thief replays some codes.

use std::sync::Arc;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use super::{Workload, calls};
use crate::history::{CodeHistory, Redeemer, Redemption, RedemptionOutcome, Roots};

/// Number of client instances that redeem one code at once.
const CLIENT_INSTANCES: usize = 6;
/// The id of an OAuth client that must not be able to redeem the codes.
const OTHER_CLIENT: &str = "stranger";
/// A thief replays, on average, one out of every `STOLEN_ONE_IN` authorization codes.
const STOLEN_ONE_IN: u32 = 4;

/// Creates and redeems authorization codes until the workload stops.
pub(crate) async fn run(workload: Arc<Workload>) {
    // The constant is "code" in ASCII. It gives this task its own random sequence.
    let mut rng = StdRng::seed_from_u64(workload.plan.seed ^ 0x636f_6465);
    let mut number = 0_u64;
    while !workload.is_stopped() {
        sleep(workload.plan.code_interval).await;
        number += 1;

        let user = workload.users[rng.random_range(0..workload.users.len())].clone();
        let Ok((tenant, roots)) = workload.random_roots(&user, &mut rng) else { continue };
        let code = format!("{}-{number}", workload.plan.seed);
        let is_stolen = rng.random_ratio(1, STOLEN_ONE_IN);
        exercise_code(&workload, tenant, roots, &code, is_stolen).await;
    }
}

async fn exercise_code(
    workload: &Workload,
    tenant_index: usize,
    roots: Roots,
    code: &str,
    is_stolen: bool,
) {
    let tenant_id = &workload.tenants[tenant_index];
    if calls::put_code(&workload.clients[0], tenant_id, code, &roots).await.is_none() {
        return;
    }

    // An unrelated OAuth client tries to redeem the code twice: first alone, and then concurrently
    // with the instances of the legitimate client.
    let mut redemptions =
        vec![redeem(workload, 0, tenant_index, &roots, code, Redeemer::OtherClient).await];
    let attempts = (0..=CLIENT_INSTANCES).map(|attempt| {
        let redeemer =
            if attempt == CLIENT_INSTANCES / 2 { Redeemer::OtherClient } else { Redeemer::Client };
        redeem(workload, attempt, tenant_index, &roots, code, redeemer)
    });
    redemptions.extend(join_all(attempts).await);

    let is_redeemed =
        redemptions.iter().any(|redemption| matches!(redemption.seen, RedemptionOutcome::First(_)));
    if is_redeemed && is_stolen {
        redemptions.push(redeem(workload, 1, tenant_index, &roots, code, Redeemer::Thief).await);
    }

    workload.recorder.record_code(CodeHistory { tenant: tenant_id.clone(), roots, redemptions });
}

async fn redeem(
    workload: &Workload,
    node_index: usize,
    tenant_index: usize,
    roots: &Roots,
    code: &str,
    redeemer: Redeemer,
) -> Redemption {
    let client = &workload.pinned_clients[node_index % workload.pinned_clients.len()];
    let as_client = match redeemer {
        Redeemer::OtherClient => OTHER_CLIENT,
        Redeemer::Client | Redeemer::Thief => roots.client.as_str(),
    };
    let revoke_on_replay = redeemer == Redeemer::Thief;

    let recorder = &workload.recorder;
    let invoked_at = recorder.invoke();
    let tenant_id = &workload.tenants[tenant_index];
    let (outcome, position) =
        calls::redeem_code(client, tenant_id, code, roots, as_client, revoke_on_replay).await;

    if redeemer == Redeemer::Client
        && let RedemptionOutcome::First(key) = &outcome
    {
        recorder.record_creation(invoked_at, key.clone(), roots.clone(), position);
    }
    recorder.finish_redemption(invoked_at, redeemer, outcome)
}

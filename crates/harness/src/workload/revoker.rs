//! The revoker: logs users out everywhere, or on one device, while other tasks refresh their
//! tokens. A resource server checks that each revocation reaches its local view.

use std::sync::Arc;

use jeton_client::{Cut, DeviceId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Workload;
use super::plan::CALL_TIMEOUT;
use super::resource::ResourceServer;
use crate::history::Target;

/// Logs out users until the workload stops. Then waits for the pending checks that those
/// revocations reach the resource server's view.
pub(crate) async fn run(workload: Arc<Workload>, resource: Arc<ResourceServer>) {
    let mut view_checks = JoinSet::new();
    // The constant is "revoke" in ASCII. It gives this task its own random sequence.
    let mut rng = StdRng::seed_from_u64(workload.plan.seed ^ 0x7265_766f_6b65);
    while !workload.is_stopped() {
        sleep(workload.plan.revoke_interval).await;

        let user = workload.users[rng.random_range(0..workload.users.len())].clone();
        let device = if rng.random_bool(0.25) { DeviceId::new("phone").ok() } else { None };
        let tenant = &workload.tenants[user.tenant];
        // `target` describes the revocation for the recorded history. `cutoff_request` is the same
        // revocation as the client sends it.
        let target = Target::Where {
            tenant: tenant.clone(),
            subject: Some(user.subject.clone()),
            client: None,
            device: device.clone(),
        };

        let mut cutoff_request = Cut::of_subject(&user.subject).reason("logged out everywhere");
        if let Some(device) = &device {
            cutoff_request = cutoff_request.device(device);
        }

        let client = &workload.clients[rng.random_range(0..workload.clients.len())];
        let Ok(tenant) = client.tenant(tenant) else { continue };
        let invoked_at = workload.recorder.invoke();
        // After an error the outcome is unknown, which the history records as `None`.
        let position = tenant.revoke_where(cutoff_request, CALL_TIMEOUT).await.ok();
        workload.recorder.record_revocation(invoked_at, target, position);

        // If the cluster acknowledged a logout of all the user's devices, measure how long the
        // resource server's view takes to deny the user's access tokens.
        if let Some(position) = position
            && device.is_none()
        {
            let workload = Arc::clone(&workload);
            let resource_server = Arc::clone(&resource);
            view_checks.spawn(async move {
                let delay = resource_server
                    .await_denial(&workload, user.tenant, user.subject, position)
                    .await;
                workload.recorder.record_view_delay(delay);
            });
        }
    }

    while view_checks.join_next().await.is_some() {}
}

//! Creates the sample logins of `jeton dev --example-data`. They cover every login state that the
//! console can show.

use std::time::Duration;

use anyhow::Result;
use jeton_client::{
    Cut, NewFamily, NewRecord, NewSession, RotateContext, SubjectId, Suspendable, Tenant, digest,
};

use jeton_cli_base::output::print_stderr;

const USERS: [&str; 8] = ["alice", "bob", "carol", "dave", "erin", "frank", "grace", "heidi"];
const CLIENTS_AND_DEVICES: [(&str, &str); 3] =
    [("web", "laptop"), ("mobile", "phone"), ("tv", "living room")];
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Creates the example logins, unless the tenant already has data from an earlier run.
pub(super) async fn create(tenant: &Tenant) -> Result<()> {
    let counts = tenant.count_all_matching(&Cut::of_whole_tenant(), CALL_TIMEOUT).await?;
    if counts.families + counts.sessions + counts.records + counts.redis_keys > 0 {
        return Ok(());
    }

    for (index, user) in USERS.into_iter().enumerate() {
        let session = format!("sid-{user}");
        let ip = format!("198.51.100.{}", 11 + index);
        let new_session = NewSession::new(&session, user).device("laptop").attribute("ip", &ip);
        tenant.create_session(new_session, CALL_TIMEOUT).await?;
        let web_session =
            NewRecord::new("web_session", digest(&session)).subject(user).lifetime(DAY);
        tenant.put_record(web_session, CALL_TIMEOUT).await?;

        // Each user logs in to between one and three apps.
        for (app, device) in CLIENTS_AND_DEVICES.into_iter().take(3 - index % 3) {
            // Without a grace period, the immediate reuse below counts as theft.
            let login = NewFamily::new(user, app).device(device).ip(&ip).grace(Duration::ZERO);
            let login = if app == "web" { login.session(&session) } else { login };
            let issued =
                tenant.create_family(login.attribute("release", "4.1"), CALL_TIMEOUT).await?;

            let rotate_context = || RotateContext::new(app);
            tenant
                .rotate(&issued.token, rotate_context().device(device).ip(&ip), CALL_TIMEOUT)
                .await?;

            // Simulate a theft: present the spent token again from another address.
            if app == "mobile" && ["alice", "erin"].contains(&user) {
                tenant
                    .rotate(&issued.token, rotate_context().ip("203.0.113.7"), CALL_TIMEOUT)
                    .await?;
            }
        }
    }

    tenant.revoke_matching(Cut::of_subject("bob").reason("password changed"), CALL_TIMEOUT).await?;
    let carol = Suspendable::Subject(SubjectId::new("carol")?);
    tenant.suspend(carol, Some("suspected fraud"), CALL_TIMEOUT).await?;

    print_stderr(
        "The example data has eight users. Tokens of alice and erin were stolen, bob was logged \
         out, and carol is suspended.",
    );
    Ok(())
}

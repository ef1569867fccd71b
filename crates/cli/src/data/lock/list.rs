//! `jeton lock list`: lists the locks that have a holder or waiting callers.

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag};
use jeton_cli_base::output::{CliOutput, duration};

pub(super) async fn list(
    connection: &ConnectionFlags,
    tenant_flag: &TenantFlag,
) -> anyhow::Result<CliOutput> {
    let admin = connect::client(connection).await?.admin();
    let mut locks = Vec::new();
    let mut page_token = String::new();

    loop {
        let page = admin.list_locks(&tenant_flag.tenant, &page_token, connection.timeout).await?;
        locks.extend(page.locks.into_iter().map(|lock| {
            CliOutput::default()
                .field("lock", lock.lock)
                .field("holder", if lock.holder.is_empty() { None } else { Some(lock.holder) })
                .field("fence", lock.fence.to_string())
                .json("remaining_ms", lock.remaining_ms)
                .row("ends in", duration::format_rounded(lock.remaining_ms))
                .field("waiters", lock.waiters)
        }));

        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }

    let headings = ["LOCK", "HOLDER", "ENDS IN", "WAITERS", "FENCE"];
    Ok(CliOutput::listing("locks", headings, locks)
        .legend(&[("FENCE", "is a number that grows with each new holder")]))
}

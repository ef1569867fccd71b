//! `jeton lock list`: the locks that are held or waited for.

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{Connection, TenantFlag};
use jeton_cli_base::output::{Printout, duration};

pub(super) async fn list(connection: &Connection, flag: &TenantFlag) -> anyhow::Result<Printout> {
    let admin = connect::client(connection).await?.admin();
    let mut locks = Vec::new();
    let mut next = String::new();
    loop {
        let page = admin.list_locks(&flag.tenant, &next, connection.timeout).await?;
        locks.extend(page.locks.into_iter().map(|it| {
            Printout::default()
                .fact("lock", it.lock)
                .fact("holder", Some(it.holder).filter(|holder| !holder.is_empty()))
                .fact("fence", it.fence.to_string())
                .json("remaining_ms", it.remaining_ms)
                .row("ends in", duration::show_rounded(it.remaining_ms))
                .fact("waiters", it.waiters)
        }));
        next = page.next_page_token;
        if next.is_empty() {
            let headings = ["LOCK", "HOLDER", "ENDS IN", "WAITERS", "FENCE"];
            return Ok(Printout::listing("locks", headings, locks)
                .legend(&[("FENCE", "is a number that grows with each new holder")]));
        }
    }
}

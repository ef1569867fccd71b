//! `jeton import redis`: copies the keys of a running Redis, and follows its changes while apps
//! move from there to the cluster.
//!
//! ```text
//!  source: SCAN, values, lifetimes ─▶ copy: what has changed there ─▶ target: any node
//! ```
//!
//! The process remembers what it has copied. So a session that ended in the cluster doesn't return,
//! and one that ended in Redis ends in the cluster. Nothing is written to Redis.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::sleep;

mod copy;
mod source;
mod target;

use crate::input::connect;
use crate::input::flags::InTenant;
use crate::output::exit::{Exit, Usage};
use crate::output::{Format, Printout, say};
use copy::{Copier, Counts};
use source::{Address, RedisSource};
use target::ClusterTarget;

/// Pause between two passes.
const PAUSE: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  jeton import redis redis://10.0.0.9:6379/0 --tenant acme
  REDIS_URL=rediss://:secret@redis.example.com:6380 jeton import redis --once

1. Start it. It copies all keys, and then what changes in Redis, until you stop it.
2. Change the REDIS_URL of your apps, one after the other. Nobody has to log in again.
3. Stop it when no app uses Redis any more, before you stop Redis.

It reads Redis and changes nothing there. Keys that the tenant already has are left as they are. So
it can be started again, but sessions that ended only in Jeton since then return if Redis still has
them.";

/// The stores to import from.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy sessions and other keys from a running Redis, and follow its changes while apps move.
    Redis(RedisArgs),
}

/// The arguments of `jeton import redis`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RedisArgs {
    /// The Redis, as apps name it: redis://[[user]:password@]host[:port][/database]. Other users of
    /// this machine can read arguments: set the variable instead if it contains a password.
    #[arg(value_name = "URL", env = "REDIS_URL", hide_env_values = true)]
    pub url: String,
    /// For rediss://, trust the certificate authorities in this file (PEM), not the system's.
    #[arg(long, value_name = "FILE")]
    pub redis_ca: Option<PathBuf>,
    /// Copy all keys, and end.
    #[arg(long)]
    pub once: bool,
}

/// Runs the command.
pub async fn run(args: InTenant<ImportCommand>, format: Format) -> anyhow::Result<Exit> {
    let InTenant { connection, tenant, command: ImportCommand::Redis(redis) } = args;
    let address = Address::parse(&redis.url).map_err(|why| {
        Usage::error(format!("the URL of Redis {why}: write redis://host:6379/0"))
    })?;
    let config = connect::config(&connection)?;
    let client = jeton_client::Client::connect(config.clone()).await?;
    // The protocol would use the tenant "default" for an unknown one.
    client.admin().get_tenant(&tenant.tenant, connection.timeout).await?;
    let tenant = client.tenant(&tenant.tenant)?.id().clone();

    let source = RedisSource::connect(&address, redis.redis_ca, connection.timeout).await?;
    let target = ClusterTarget::new(config, tenant, address.db, connection.timeout);
    let mut copier = Copier::new(source, target);
    let mut refused = BTreeMap::new();
    for pass in 0_u64.. {
        let mut counts = copier.pass().await?;
        // Each pass tries them again, and each reason is printed once.
        if counts.refused == refused {
            counts.refused.clear();
        } else {
            refused.clone_from(&counts.refused);
        }
        if pass == 0 || counts != Counts::default() {
            format.print_next(&counts.printout())?;
        }
        if redis.once {
            return Ok(if refused.is_empty() { Exit::Ok } else { Exit::Refused });
        }
        if pass == 0 {
            say("Following Redis. Change REDIS_URL of your apps now, then press Ctrl-C.");
        }
        sleep(PAUSE).await;
    }
    Ok(Exit::Ok)
}

impl Counts {
    fn printout(&self) -> Printout {
        let Self { copied, there, extended, deleted, refused } = self;
        let printout = Printout::default()
            .cells([
                format!("{copied} copied"),
                format!("{there} there already"),
                format!("{extended} extended"),
                format!("{deleted} deleted"),
            ])
            .json("copied", *copied)
            .json("there", *there)
            .json("extended", *extended)
            .json("deleted", *deleted)
            .json("refused", refused.values().sum::<u64>());
        printout.notes(refused.iter().map(|(why, count)| format!("{count} not copied: {why}")))
    }
}

//! `jeton subject of-key`: looks up the user who owns a Redis key.

use anyhow::{Context as _, bail};
use clap::Args;
use jeton_client::{RedisConnection, TenantId};
use jeton_core::reply::RedisReply;
use tokio::time::timeout;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::CliOutput;

/// The known values of the field `state` in a reply to `JETON.OWNER`.
const OWNERSHIP_STATES: [&str; 5] = ["OWNED", "SUSPENDED", "NO_OWNER", "ENDED", "ABSENT"];

/// A key of the Redis protocol.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// The key's whole name, with its prefix.
    #[arg(value_name = "KEY")]
    name: String,
    /// The key's tenant.
    #[arg(long, value_name = "NAME", env = "JETON_TENANT", default_value = "default")]
    pub(super) tenant: String,
    /// The key's database.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    db: u8,
}

/// Asks a node for the key's owner over the Redis protocol, with the custom command `JETON.OWNER`.
pub(super) async fn fetch_owner(
    connection: &ConnectionFlags,
    key: KeyArgs,
) -> anyhow::Result<CliOutput> {
    let config = connect::config(connection)?;
    let tenant = TenantId::new(&key.tenant)?;

    let commands =
        [vec!["SELECT".to_owned(), key.db.to_string()], vec!["JETON.OWNER".into(), key.name]];
    let request = async { RedisConnection::log_in(&config, &tenant).await?.ask(&commands).await };
    let replies = timeout(connection.timeout, request).await.context("no answer in time")??;
    // There is one reply per command: first to `SELECT`, then to `JETON.OWNER`.
    let fields = match &replies[..] {
        [RedisReply::Error(error), _] | [_, RedisReply::Error(error)] => bail!("{error}"),
        [_, RedisReply::List(fields)] => fields,
        other => bail!("the node answered {other:?}"),
    };

    // The reply is a flat list of alternating field names and values.
    let field_value = |name: &str| {
        fields.chunks_exact(2).find_map(|pair| match pair {
            [RedisReply::Text(field), RedisReply::Text(value)] if field == name => {
                Some(String::from_utf8_lossy(value).into_owned())
            }
            _ => None,
        })
    };

    let state =
        OWNERSHIP_STATES.into_iter().find(|state| field_value("state").as_deref() == Some(*state));
    let output = CliOutput::result(state.unwrap_or("UNKNOWN"));
    Ok(output.field_if("subject", field_value("subject")).field_if("reason", field_value("reason")))
}

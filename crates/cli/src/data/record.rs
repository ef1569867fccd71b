//! `jeton record`: reads and writes records, such as authorization codes and consents. A record is
//! a key-value entry in a namespace called its kind. It may also have secondary (index) keys.

use std::io::Read as _;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use jeton_client::{
    Collected, Consistency, Consumption, Error, FamilyId, NewRecord, Position, RecordName,
    RecordUpdate, Revocation, Seen, Tenant, UnixMs, Updated,
};
use jeton_wire::operation::{OperationKind, refusal_message};

use crate::data::revoke;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::TenantScoped;
use jeton_cli_base::input::parse::{family_id, pair};
use jeton_cli_base::input::secret_args::KeyArg;
use jeton_cli_base::output::errors::ReplacementMessage;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::refusal::refused;
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, time};
use jeton_cli_base::with;

mod kind;
mod report;
mod transact;

use report::format_value;

const NOTES: &str = "\
Keys go to the cluster as digests: the first 16 bytes of their SHA-256. Write `hex:` and 32
hexadecimal digits for a digest that was made elsewhere, with a pepper for example.";

/// Works with records.
#[derive(Debug, Subcommand)]
#[command(after_help = NOTES)]
pub enum RecordCommand {
    /// Create or replace a record.
    Put(Box<PutArgs>),
    /// Change the named parts of a record. Everything else stays as it is.
    Update(UpdateArgs),
    /// Show a record.
    #[command(alias = "get")]
    Show(ShowArgs),
    /// List the records that have an index key.
    Find(FindArgs),
    /// Look up a record in a kind that limits failed look-ups.
    LookUp(LookUpArgs),
    /// Delete a record, or all that have an index key.
    Delete(DeleteArgs),
    /// Consume a record and print its value. Only one caller ever gets it.
    Consume(ConsumeArgs),
    /// Detect the replay of a DPoP proof or client assertion.
    #[command(override_usage = "jeton record seen-once [OPTIONS] <KIND>\n         --issuer <ID> \
                                --id <ID> --expires-at <TIME>")]
    SeenOnce(SeenOnceArgs),
    /// Delete records that were kept after they expired.
    CollectExpired {
        /// The kind of the records.
        #[arg(value_name = "KIND")]
        kind: String,
        /// Only records that expired before this time: Unix seconds, milliseconds, or RFC 3339.
        /// Default: now.
        #[arg(long, value_name = "TIME", value_parser = time::parse)]
        before: Option<UnixMs>,
    },
    /// Run several operations together, all of them or none: on records, families and sessions.
    Transact(transact::TransactArgs),
    /// Configure kinds of records.
    #[command(subcommand)]
    Kind(kind::KindCommand),
}

/// A record, named by its kind and key.
#[derive(Debug, Args)]
pub struct RecordKeyArgs {
    /// The record's kind.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// The record's key, `hex:` and the key's digest, or `-` to read the key from standard input.
    #[arg(value_name = "KEY", value_parser = KeyArg::parse)]
    pub key: KeyArg,
}

/// The arguments of `jeton record show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// The record.
    #[command(flatten)]
    pub record: RecordKeyArgs,
    /// Treat the key as an index key, and show the newest record that has it.
    #[arg(long)]
    pub index: bool,
}

/// The arguments of `jeton record update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// The record.
    #[command(flatten)]
    pub record: RecordKeyArgs,
    /// The new value, or `-` to read it from standard input; at most 256 KiB.
    #[arg(long, value_name = "TEXT")]
    pub value: Option<String>,
    /// The new lifetime, counted from now; at most 400d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub lifetime: Option<Duration>,
    /// When the record expires, instead of `--lifetime`: Unix seconds, milliseconds, or RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with = "lifetime")]
    pub expires_at: Option<UnixMs>,
    /// An index key; replaces all that the record has. May be repeated, at most 8 times.
    #[arg(long, value_name = "INDEX_KEY", value_parser = KeyArg::parse)]
    pub index: Vec<KeyArg>,
    /// Change the record only if it is still at this version.
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<u64>,
    /// Change the record only if it was created at this log position, as `record show` shows it.
    /// This protects a record that was recreated under the same key.
    #[arg(long, value_name = "POSITION")]
    pub if_created: Option<u64>,
}

/// The arguments of `jeton record put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// The record.
    #[command(flatten)]
    pub record: RecordKeyArgs,
    /// The value, or `-` to read it from standard input; at most 256 KiB.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub value: String,
    /// The record's lifetime, at most 400d. Default: unlimited, which is allowed only if the record
    /// is not bound to an owner, such as a user or a session.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub lifetime: Option<Duration>,
    /// Fail if the record exists already.
    #[arg(long, conflicts_with = "if_version")]
    pub create_only: bool,
    /// Replace the record only if it is still at this version.
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<u64>,
    /// Replace the record only if it was created at this log position, as `record show` shows it.
    /// This protects a record that was recreated under the same key.
    #[arg(long, value_name = "POSITION", conflicts_with = "create_only")]
    pub if_created: Option<u64>,
    /// An additional key to find the record by; may be repeated, at most 8 times.
    #[arg(long = "index", value_name = "KEY", value_parser = KeyArg::parse)]
    pub index: Vec<KeyArg>,
    /// The record's user. The record ends when everything of this user is revoked.
    #[arg(long, value_name = "ID")]
    pub subject: Option<String>,
    /// The record's OAuth client. The record ends when everything of this client is revoked.
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// The record's session. The record ends with it.
    #[arg(long, value_name = "ID")]
    pub session: Option<String>,
    /// The record's device. The record ends when everything on this device is revoked.
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// The record's grant, a name of your own. The record ends when the grant is revoked.
    #[arg(long, value_name = "NAME")]
    pub grant: Option<String>,
    /// When the record expires, instead of `--lifetime`: Unix seconds, milliseconds, or RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with = "lifetime")]
    pub expires_at: Option<UnixMs>,
    /// End the record earlier if it is neither read nor updated for this long.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub idle: Option<Duration>,
    /// The record that this one is made from, for example a code. Revocations since that record was
    /// made apply to the new one, too, and the new one takes over its grant.
    #[arg(long, value_names = ["KIND", "KEY"], num_args = 2)]
    pub made_from: Vec<String>,
    /// Bind the record to this token family, so that it ends when the family does. Reference access
    /// tokens need this.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family_root: Option<FamilyId>,
    /// The family that the record is about. The record doesn't end with it: see `--family-root`.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family: Option<FamilyId>,
    /// A precondition that the consumer must present; may be repeated, at most 8 times.
    #[arg(long = "if", value_name = "NAME=VALUE", value_parser = pair)]
    pub preconditions: Vec<(String, String)>,
}

/// The arguments of `jeton record find`.
#[derive(Debug, Args)]
pub struct FindArgs {
    /// The kind of the records.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// The index key, `hex:` and its digest, or `-` to read it from standard input.
    #[arg(value_name = "INDEX_KEY", value_parser = KeyArg::parse)]
    pub index: KeyArg,
    /// Records per page: 1 to 1,000.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    pub page_size: u32,
    /// The page token that the last page printed.
    #[arg(long, value_name = "TOKEN")]
    pub page: Option<String>,
}

/// The arguments of `jeton record look-up`.
#[derive(Debug, Args)]
pub struct LookUpArgs {
    /// The record.
    #[command(flatten)]
    pub record: RecordKeyArgs,
    /// Treat the key as an index key.
    #[arg(long)]
    pub index: bool,
    /// The requester's session or address. Failed look-ups are limited per requester.
    #[arg(long, value_name = "WHO")]
    pub guesser: String,
}

/// The arguments of `jeton record delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The record's kind.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// The record's key, `hex:` and the key's digest, or `-` to read the key from standard input.
    #[arg(value_name = "KEY", value_parser = KeyArg::parse, required_unless_present = "all_of")]
    pub key: Option<KeyArg>,
    /// Delete the record only if it is still at this version.
    #[arg(long, value_name = "VERSION")]
    pub if_version: Option<u64>,
    /// Delete the record only if it was created at this log position, as `record show` shows it.
    /// This protects a record that was recreated under the same key.
    #[arg(long, value_name = "POSITION", conflicts_with = "if_version")]
    pub if_created: Option<u64>,
    /// Delete all records that have this index key, at once.
    #[arg(long, value_name = "INDEX_KEY", value_parser = KeyArg::parse)]
    #[arg(conflicts_with_all = ["key", "if_version", "if_created"])]
    pub all_of: Option<KeyArg>,
}

/// The arguments of `jeton record consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    /// The record.
    #[command(flatten)]
    pub record: RecordKeyArgs,
    /// A precondition of the record; may be repeated.
    #[arg(long = "if", value_name = "NAME=VALUE", value_parser = pair)]
    pub preconditions: Vec<(String, String)>,
    /// The family that will be made from the record.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family: Option<FamilyId>,
    /// If the record was consumed before, revoke what was made from it.
    #[arg(long)]
    pub revoke_on_replay: bool,
    /// Keep the value readable after the record was consumed.
    #[arg(long)]
    pub keep_value: bool,
    /// The requester's session or address, if the kind limits failed look-ups.
    #[arg(long, value_name = "WHO")]
    pub guesser: Option<String>,
}

/// The arguments of `jeton record seen-once`.
#[derive(Debug, Args)]
pub struct SeenOnceArgs {
    /// The kind of proof.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// The issuer of the proof (`iss`).
    #[arg(long, value_name = "ID")]
    pub issuer: String,
    /// The proof's id (`jti`).
    #[arg(long, value_name = "ID")]
    pub id: String,
    /// When the proof expires (`exp`): Unix seconds, milliseconds, or RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub expires_at: UnixMs,
    /// When the proof was issued (`iat`). It lets a cluster that was restored from a backup accept
    /// proofs issued after the restore.
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub issued_at: Option<UnixMs>,
}

/// Runs a `jeton record` subcommand. If the cluster refuses the request, the error explains the
/// refusal in terms of records instead of using the generic message.
pub async fn run(args: TenantScoped<RecordCommand>, format: OutputFormat) -> Result<Exit> {
    execute(args, format).await.map_err(|error| {
        if let Some(Error::Refused(refusal)) = error.downcast_ref()
            && let Some(message) = refusal_message(OperationKind::GetRecord, refusal)
        {
            return error.context(ReplacementMessage(message.into()));
        }
        error
    })
}

async fn execute(args: TenantScoped<RecordCommand>, format: OutputFormat) -> Result<Exit> {
    let client = connect::client(&args.connection).await?;
    let timeout = args.connection.timeout;
    let tenant = client.tenant(&args.tenant.tenant)?;

    match args.command {
        RecordCommand::Put(put) => {
            format.print(&put_output(tenant.put_record(new_record(&put)?, timeout).await?))?;
        }
        RecordCommand::Update(update) => {
            format
                .print(&put_output(tenant.update_record(build_update(&update)?, timeout).await?))?;
        }
        RecordCommand::Show(ShowArgs { record: RecordKeyArgs { kind, key }, index }) => {
            let key = key.digest()?;
            let consistency = Consistency::Linearizable;
            let read = if index {
                tenant.newest_record(&kind, key, consistency, timeout).await?
            } else {
                tenant.get_record(&kind, key, consistency, timeout).await?
            };
            format.print(&report::format_record(read.value))?;
        }
        RecordCommand::Find(find) => {
            let FindArgs { kind, index, page_size, page } = find;
            let index = index.digest()?;
            let response =
                tenant.find_records(&kind, index, page.as_deref(), page_size, timeout).await?;
            format.print(&report::page(response.value))?;
        }
        RecordCommand::LookUp(LookUpArgs { record, index, guesser }) => {
            let key = record.key.digest()?;
            let name = if index { RecordName::Index(key) } else { RecordName::Key(key) };
            let view = tenant.look_up_record(&record.kind, name, guesser, timeout).await?;
            format.print(&report::format_record(view))?;
        }
        RecordCommand::Delete(delete) => {
            format.print(&run_delete(&tenant, delete, timeout).await?)?;
        }
        RecordCommand::Consume(consume) => {
            return run_consume(&tenant, consume, timeout, format).await;
        }
        RecordCommand::SeenOnce(seen_args) => {
            let SeenOnceArgs { kind, issuer, id, expires_at, issued_at } = seen_args;
            // Without `--issued-at`, the DPoP proof or client assertion could be arbitrarily old,
            // so treat it as issued at the Unix epoch.
            let issued_at = issued_at.unwrap_or_default();
            let outcome =
                tenant.seen_once_issued(&kind, &issuer, id, issued_at, expires_at, timeout).await?;

            let (result, exit) = match outcome {
                Seen::Fresh => ("FRESH", Exit::Ok),
                Seen::Replay => ("REPLAY", Exit::Refused),
                Seen::Expired => ("EXPIRED", Exit::Refused),
            };
            format.print(&CliOutput::result(result))?;
            return Ok(exit);
        }
        RecordCommand::CollectExpired { kind, before } => {
            let Collected { count, more } = tenant.collect_expired(&kind, before, timeout).await?;
            let timeout_note = "The timeout passed before all records were deleted: run it again.";
            let output = CliOutput::default()
                .json("result", "COLLECTED")
                .labelled("count", "collected", count)
                .json("more", more);
            format.print(&output.notes(more.then_some(timeout_note)))?;
        }
        RecordCommand::Transact(args) => {
            return transact::run(&tenant, args, timeout, format).await;
        }
        RecordCommand::Kind(command) => {
            return kind::run(&client.admin(), &args.tenant.tenant, command, timeout, format).await;
        }
    }
    Ok(Exit::Ok)
}

fn put_output(put: Updated) -> CliOutput {
    CliOutput::result("PUT")
        .field("version", put.version)
        .field("position", put.position.to_string())
}

/// Returns `text` as bytes, or reads standard input if `text` is `-`. Fails if both the value and a
/// key would have to be read from standard input.
fn read_value(text: &str, key: &KeyArg, index: &[KeyArg]) -> Result<Vec<u8>> {
    if text != "-" {
        return Ok(text.as_bytes().to_vec());
    }
    if *key == KeyArg::Stdin || index.contains(&KeyArg::Stdin) {
        return Err(UsageError::error("key and value can't both come from standard input"));
    }

    let mut value = Vec::new();
    std::io::stdin().read_to_end(&mut value)?;
    Ok(value)
}

fn build_update(args: &UpdateArgs) -> Result<RecordUpdate> {
    let RecordKeyArgs { kind, key } = &args.record;
    let value = args.value.as_ref().map(|text| read_value(text, key, &args.index)).transpose()?;
    // `with!` calls each named builder method whose value is `Some`.
    let mut change = with!(
        RecordUpdate::new(kind, key.digest()?),
        value = value,
        lifetime = args.lifetime,
        expires_at = args.expires_at,
        at_version = args.if_version,
        created_at = args.if_created.map(Position)
    );

    if !args.index.is_empty() {
        let keys = args.index.iter().map(KeyArg::digest).collect::<Result<Vec<_>, _>>()?;
        change = change.index_keys(keys);
    }
    Ok(change)
}

fn new_record(args: &PutArgs) -> Result<NewRecord> {
    let value = read_value(&args.value, &args.record.key, &args.index)?;
    let mut record = with!(
        NewRecord::new(&args.record.kind, args.record.key.digest()?).value(value),
        expires_at = args.expires_at,
        idle = args.idle,
        lifetime = args.lifetime,
        at_version = args.if_version,
        created_at = args.if_created.map(Position),
        grant = &args.grant,
        subject = &args.subject,
        client = &args.client,
        session = &args.session,
        device = &args.device,
        family_root = args.family_root,
        family = args.family
    );

    if let [kind, key] = &args.made_from[..] {
        record = record.made_from(kind, KeyArg::parse(key).map_err(UsageError::error)?.digest()?);
    }
    if args.create_only {
        record = record.create_only();
    }
    for key in &args.index {
        record = record.index_key(key.digest()?);
    }
    for (name, value) in &args.preconditions {
        record = record.precondition(name, value);
    }
    Ok(record)
}

async fn run_delete(tenant: &Tenant, args: DeleteArgs, timeout: Duration) -> Result<CliOutput> {
    if let Some(index) = args.all_of {
        let position = tenant.delete_records(&args.kind, index.digest()?, timeout).await?;
        let note = format!(
            "All records with this index key that were written before position {position} are \
             deleted."
        );
        return Ok(CliOutput::result("DELETED").json("position", position.to_string()).note(note));
    }

    let Some(key) = args.key else { return Err(UsageError::error("name a key")) };
    let key = key.digest()?;
    if let Some(position) = args.if_created {
        tenant.delete_record_created_at(&args.kind, key, Position(position), timeout).await?;
        return Ok(CliOutput::result("DELETED"));
    }

    let record_existed = tenant.delete_record(&args.kind, key, args.if_version, timeout).await?;
    Ok(revoke::result_output(
        if record_existed { Revocation::Revoked } else { Revocation::Unknown },
        "DELETED",
    ))
}

async fn run_consume(
    tenant: &Tenant,
    args: ConsumeArgs,
    timeout: Duration,
    format: OutputFormat,
) -> Result<Exit> {
    let mut consumption = with!(
        Consumption::new(&args.record.kind, args.record.key.digest()?),
        family = args.family,
        guesser = args.guesser
    );
    for (name, value) in &args.preconditions {
        consumption = consumption.precondition(name, value);
    }
    if args.revoke_on_replay {
        consumption = consumption.revoke_on_replay();
    }
    if args.keep_value {
        consumption = consumption.keep_value();
    }

    match tenant.consume(consumption, timeout).await? {
        jeton_client::Consumed::First { record, position } => {
            let output = CliOutput::result("FIRST")
                .field("value", format_value(&record.value))
                .json("created_at_unix_ms", record.created_at.0)
                .field("origin", record.origin.to_string())
                .field("position", position.to_string());
            format.print(&output)?;
            Ok(Exit::Ok)
        }
        jeton_client::Consumed::Refused(refusal) => {
            format.print(&refused(refusal))?;
            Ok(Exit::Refused)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_is_split_at_first_equals_sign() {
        assert_eq!(pair("a=b=c").unwrap(), ("a".to_owned(), "b=c".to_owned()));
        assert!(pair("ab").is_err());
    }
}

//! `jeton record transact`: runs the operations of a JSON document as one atomic transaction. The
//! types here mirror the format in `DOCUMENT_HELP`. Each `Condition` is converted to the client
//! library's `When`, and each `Operation` to its `Step`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use jeton_client::{
    ClientId, Consumption, FamilyId, FamilyUpdate, Fence, Issued, KeyDigest, NewFamily, NewRecord,
    NewSession, OpaqueRotation, OpaqueToken, Performed, Position, RecordUpdate, Revocation,
    RotateContext, Rotation, SessionChange, Step, StoppedBy, Tenant, Transacted, Transaction,
    UnixMs, When,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::report::format_value;
use crate::data::token::opaque::{TokenArgument, mint};
use jeton_cli_base::input::parse::family_id;
use jeton_cli_base::input::secret_args::KeyArg;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::refusal::refused;
use jeton_cli_base::output::{CliOutput, OutputFormat};
use jeton_cli_base::with;

/// The part of `--help` that describes the JSON format of a transaction.
const DOCUMENT_HELP: &str = r#"The document has conditions (`when`), and steps for when all
of them hold (`then`) and for when one doesn't (`otherwise`), named and made as in
docs/reference/transactions.md:

  {
    "when": [{"record_absent": {"kind": "consent", "key": "alice/web"}},
             {"lock_held": {"lock": "deploy", "fence": "4096"}}],
    "then": [{"consume": {"kind": "invite", "key": "SplxlOBeZQ", "if": {"client": "web"}}},
             {"create_family": {"subject": "alice", "client": "web"}},
             {"put_record": {"kind": "consent", "key": "alice/web", "value": "openid",
                             "index": ["alice"]}}]
  }

Conditions: record_exists, record_absent, record_version (kind, key, version, created),
family_alive, lock_held. Steps: put_record, update_record, delete_record, delete_records, consume,
seen_once, create_family, rotate, touch, update_family, revoke_family, create_session,
touch_session, end_session. Keys are texts, or `hex:` and a digest; durations are texts like `1m`.

Exit code 0 if the steps were done; 1 if one was refused and nothing was done, or if a condition did
not hold and there is no `otherwise`."#;

/// The arguments of `jeton record transact`.
#[derive(Debug, Args)]
#[command(after_help = DOCUMENT_HELP)]
pub struct TransactArgs {
    /// The document, or `-` to read it from standard input.
    #[arg(value_name = "FILE")]
    pub file: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    when: Vec<Condition>,
    #[serde(default)]
    then: Vec<Operation>,
    #[serde(default)]
    otherwise: Vec<Operation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Condition {
    RecordExists { kind: String, key: Key },
    RecordAbsent { kind: String, key: Key },
    RecordVersion { kind: String, key: Key, version: u64, created: Option<QuotedNumber> },
    FamilyAlive { family: Family },
    LockHeld { lock: String, fence: QuotedNumber },
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Operation {
    PutRecord(Box<Put>),
    UpdateRecord(Box<Update>),
    DeleteRecord {
        kind: String,
        key: Key,
        version: Option<u64>,
        created: Option<QuotedNumber>,
    },
    DeleteRecords {
        kind: String,
        index_key: Key,
    },
    Consume(Consume),
    SeenOnce(PresentedProof),
    CreateFamily(Box<Create>),
    Rotate {
        token: String,
        client: String,
        /// The thumbprint of the presenter's DPoP key.
        jkt: Option<String>,
        /// The thumbprint of the presenter's TLS client certificate.
        x5t_s256: Option<String>,
    },
    Touch {
        token: String,
    },
    UpdateFamily {
        family: Family,
        version: u64,
        attributes: Option<StringMap>,
        grace: Option<DurationString>,
    },
    RevokeFamily {
        family: Family,
        reason: Option<String>,
    },
    CreateSession {
        session: String,
        subject: String,
        device: Option<String>,
    },
    TouchSession {
        session: String,
        client: Option<String>,
    },
    EndSession {
        session: String,
        reason: Option<String>,
    },
}

type StringMap = BTreeMap<String, String>;

/// The arguments of `put_record`, which mirror the flags of `jeton record put`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put {
    kind: String,
    key: Key,
    #[serde(default)]
    value: String,
    /// Whether the write requires that the record doesn't exist yet.
    #[serde(default)]
    absent: bool,
    version: Option<u64>,
    /// The log position at which the record to replace must have been created.
    created: Option<QuotedNumber>,
    lifetime: Option<DurationString>,
    #[serde(default)]
    index: Vec<Key>,
    subject: Option<String>,
    client: Option<String>,
    session: Option<String>,
    device: Option<String>,
    grant: Option<String>,
    family: Option<Family>,
    #[serde(default, rename = "if")]
    preconditions: StringMap,
}

/// The arguments of `seen_once`: a DPoP proof or client assertion to check for replay.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PresentedProof {
    kind: String,
    issuer: String,
    id: String,
    issued_at_unix_ms: Option<u64>,
    expires_at_unix_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Consume {
    kind: String,
    key: Key,
    #[serde(default, rename = "if")]
    preconditions: StringMap,
    family: Option<Family>,
    #[serde(default)]
    revoke_on_replay: bool,
    #[serde(default)]
    keep_value: bool,
    /// The requester's session or address, if the record kind limits failed look-ups.
    guesser: Option<String>,
}

/// The arguments of `update_record`. `version` and `created` are preconditions, as in [`Put`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    kind: String,
    key: Key,
    version: Option<u64>,
    created: Option<QuotedNumber>,
    value: Option<String>,
    lifetime: Option<DurationString>,
    index: Option<Vec<Key>>,
}

/// The arguments of `create_family`, which mirror the flags of `jeton token create`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    subject: String,
    client: String,
    family: Option<Family>,
    device: Option<String>,
    session: Option<String>,
    grant: Option<String>,
    parent: Option<Family>,
    lifetime: Option<DurationString>,
    idle: Option<DurationString>,
    grace: Option<DurationString>,
    #[serde(default)]
    grace_until_used: bool,
    #[serde(default)]
    attributes: StringMap,
    #[serde(default)]
    opaque: bool,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Key(KeyDigest);

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Family(FamilyId);

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct DurationString(Duration);

/// A `u64` that is written as a JSON string, because some JSON parsers lose precision on 64-bit
/// integers.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct QuotedNumber(u64);

impl TryFrom<String> for Key {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        // In a JSON string, unlike in an argument, a line ending is part of the key.
        if text.ends_with(['\r', '\n']) && !text.starts_with("hex:") {
            return Ok(Self(jeton_client::digest(&text)));
        }
        match KeyArg::parse(&text)? {
            KeyArg::Digest(digest) => Ok(Self(digest)),
            KeyArg::Stdin => {
                Err("write the key in the document: it is not read from standard input".to_owned())
            }
        }
    }
}

impl TryFrom<String> for Family {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        family_id(&text).map(Self)
    }
}

impl TryFrom<String> for DurationString {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        jeton_cli_base::output::duration::parse(&text).map(Self)
    }
}

impl TryFrom<String> for QuotedNumber {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| "write the number between quotes".to_owned())
    }
}

impl Condition {
    fn into_when(self) -> When {
        match self {
            Self::RecordExists { kind, key } => When::record_exists(kind, key.0),
            Self::RecordAbsent { kind, key } => When::record_absent(kind, key.0),
            // `with!` calls each named builder method whose value is `Some`.
            Self::RecordVersion { kind, key, version, created } => with!(
                When::record_version(kind, key.0, version),
                created_at = created.map(|position| Position(position.0))
            ),
            Self::FamilyAlive { family } => When::family_alive(family.0),
            Self::LockHeld { lock, fence } => When::lock_held(lock, Fence(fence.0)),
        }
    }
}

impl Operation {
    fn into_step(self) -> anyhow::Result<Step> {
        Ok(match self {
            Self::PutRecord(put) => Step::put_record(put.into_record()?),
            Self::UpdateRecord(update) => Step::update_record(update.into_update()),
            Self::DeleteRecord { kind, key, version, created } => match (version, created) {
                (version, None) => Step::delete_record(kind, key.0, version),
                (None, Some(position)) => {
                    Step::delete_record_created_at(kind, key.0, Position(position.0))
                }
                _ => {
                    return Err(UsageError::error(
                        "delete_record: set version or created, not both",
                    ));
                }
            },
            Self::DeleteRecords { kind, index_key } => Step::delete_records(kind, index_key.0),
            Self::Consume(consume) => Step::consume(consume.into_consumption()),
            Self::SeenOnce(proof) => {
                let issued_at = UnixMs(proof.issued_at_unix_ms.unwrap_or_default());
                let expires_at = UnixMs(proof.expires_at_unix_ms);
                Step::seen_once_issued(proof.kind, proof.issuer, proof.id, issued_at, expires_at)
            }
            Self::CreateFamily(create) => create.into_step()?,
            Self::Rotate { token, client, jkt, x5t_s256 } => {
                let context = RotateContext::new(client);
                let context = with!(context, jkt = jkt.as_deref(), x5t_s256 = x5t_s256.as_deref());
                match TokenArgument::parse(&token)? {
                    TokenArgument::Native(token) => Step::rotate(&token, context),
                    TokenArgument::Opaque(token) => Step::rotate_opaque(&token, &mint()?, context),
                }
            }
            Self::Touch { token } => match TokenArgument::parse(&token)? {
                TokenArgument::Native(token) => Step::touch(&token),
                TokenArgument::Opaque(token) => Step::touch(&token),
            },
            Self::UpdateFamily { family, version, attributes, grace } => {
                let grace = grace.map(|grace| grace.0);
                let attributes = attributes.as_ref().map(string_pairs);
                let update =
                    with!(FamilyUpdate::new(version), grace = grace, attributes = attributes);
                Step::update_family(family.0, update)
            }
            Self::RevokeFamily { family, reason } => {
                Step::revoke_family(family.0, reason.as_deref())
            }
            Self::CreateSession { session, subject, device } => {
                Step::create_session(with!(NewSession::new(session, subject), device = device))
            }
            Self::TouchSession { session, client } => {
                let client = client.map(|client| ClientId::new(&client)).transpose()?;
                let change = with!(SessionChange::none(), client = client);
                Step::touch_session(session, change)
            }
            Self::EndSession { session, reason } => Step::end_session(session, reason.as_deref()),
        })
    }
}

fn string_pairs(texts: &StringMap) -> impl Iterator<Item = (&str, &str)> {
    texts.iter().map(|(name, value)| (name.as_str(), value.as_str()))
}

impl Consume {
    fn into_consumption(self) -> Consumption {
        let mut consumption = with!(
            Consumption::new(self.kind, self.key.0),
            family = self.family.map(|family| family.0),
            guesser = self.guesser
        );
        if self.revoke_on_replay {
            consumption = consumption.revoke_on_replay();
        }
        if self.keep_value {
            consumption = consumption.keep_value();
        }
        for (name, value) in &self.preconditions {
            consumption = consumption.precondition(name, value);
        }
        consumption
    }
}

impl Put {
    fn into_record(self) -> anyhow::Result<NewRecord> {
        let mut record = NewRecord::new(self.kind, self.key.0).value(self.value);
        if self.absent {
            if self.version.is_some() {
                return Err(UsageError::error("put_record: set absent or version, not both"));
            }
            record = record.create_only();
        }

        record = with!(
            record,
            at_version = self.version,
            created_at = self.created.map(|position| Position(position.0)),
            lifetime = self.lifetime.map(|lifetime| lifetime.0),
            subject = self.subject,
            client = self.client,
            session = self.session,
            device = self.device,
            grant = self.grant,
            family = self.family.map(|family| family.0)
        );

        for key in &self.index {
            record = record.index_key(key.0);
        }
        for (name, value) in &self.preconditions {
            record = record.precondition(name, value);
        }
        Ok(record)
    }
}

impl Update {
    fn into_update(self) -> RecordUpdate {
        with!(
            RecordUpdate::new(self.kind, self.key.0),
            at_version = self.version,
            created_at = self.created.map(|position| Position(position.0)),
            value = self.value,
            lifetime = self.lifetime.map(|lifetime| lifetime.0),
            index_keys = self.index.map(|keys| keys.into_iter().map(|key| key.0))
        )
    }
}

impl Create {
    fn into_step(self) -> anyhow::Result<Step> {
        let mut request = with!(
            NewFamily::new(self.subject, self.client),
            family = self.family.map(|family| family.0),
            device = self.device,
            session = self.session,
            grant = self.grant,
            parent = self.parent.map(|family| family.0),
            lifetime = self.lifetime.map(|duration| duration.0),
            idle = self.idle.map(|duration| duration.0),
            grace = self.grace.map(|duration| duration.0)
        );
        if self.grace_until_used {
            request = request.grace_until_used();
        }
        for (name, value) in string_pairs(&self.attributes) {
            request = request.attribute(name, value);
        }

        Ok(if self.opaque {
            Step::create_opaque_family(request, &mint()?)
        } else {
            Step::create_family(request)
        })
    }
}

fn build_transaction(tenant: &Tenant, document: Document) -> anyhow::Result<Transaction> {
    let Document { when, then, otherwise } = document;
    let mut builder = tenant.transact();
    for condition in when {
        builder = builder.when(condition.into_when());
    }
    for operation in then {
        builder = builder.then(operation.into_step()?);
    }
    for operation in otherwise {
        builder = builder.otherwise(operation.into_step()?);
    }
    Ok(builder)
}

/// Formats a transaction's outcome: either the result of each operation, or the operation that
/// aborted the transaction.
fn output(response: Transacted) -> anyhow::Result<CliOutput> {
    let position = response.position.to_string();
    let mut table = CliOutput::with_headings(["OPERATION", "RESULT", "MORE"])
        .notes(response.unmet.map(|unmet| format!("Condition {unmet} was not met.")));
    let with_result = |output: CliOutput, result: &str| {
        output.json("result", result).json("position", &*position).json("unmet", response.unmet)
    };

    Ok(match response.outcome {
        Ok(performed) => {
            let operation_results: Vec<Value> =
                performed.into_iter().map(step_result_to_json).collect();
            for (index, outcome) in operation_results.iter().enumerate() {
                table = table.cells(format_row(index, outcome));
            }
            let summary = if response.unmet.is_some() && operation_results.is_empty() {
                format!("No operation ran at position {position}.")
            } else {
                format!("Done at position {position}.")
            };
            with_result(table, "DONE")
                .json_if("performed", (!operation_results.is_empty()).then_some(operation_results))
                .note(summary)
        }
        Err(stopped) => {
            let reason = match stopped.why {
                StoppedBy::Refused(refusal) => serde_json::to_value(refused(refusal))?,
                StoppedBy::Superseded { head } => {
                    json!({ "result": "SUPERSEDED", "head_generation": head.0 })
                }
                _ => json!({ "result": "OTHER" }),
            };
            with_result(table.cells(format_row(stopped.operation, &reason)), "STOPPED")
                .json("operation", stopped.operation)
                .json("why", reason)
                .note("Nothing was done.")
        }
    })
}

/// Formats the result of one operation as a table row.
fn format_row(index: usize, outcome: &Value) -> [String; 3] {
    let string_field = |name: &str| outcome[name].as_str().map(str::to_owned);
    let result = match string_field("reason") {
        Some(reason) => format!("REFUSED ({reason})"),
        None => string_field("result").unwrap_or_default(),
    };
    let format_version = || outcome["version"].as_u64().map(|version| format!("version {version}"));
    let details =
        string_field("token").or_else(|| string_field("value")).or_else(|| string_field("message"));
    [index.to_string(), result, details.or_else(format_version).unwrap_or_default()]
}

fn issued_token_json<T>(result: &str, token: &str, issuance: &Issued<T>) -> Value {
    json!({
        "result": result,
        "token": token,
        "family": issuance.family.to_string(),
        "generation": issuance.generation.0,
        "expires_at_unix_ms": issuance.expires_at.0,
        "idle_expires_at_unix_ms": issuance.idle_expires_at.0,
    })
}

fn native_to_json(result: &str, issuance: &Issued) -> Value {
    // The first `expose` returns the token's text in a secret wrapper, and the second unwraps it.
    issued_token_json(result, issuance.token.expose().expose(), issuance)
}

fn opaque_to_json(result: &str, issuance: &Issued<OpaqueToken>) -> Value {
    issued_token_json(result, issuance.token.expose(), issuance)
}

fn step_result_to_json(performed: Performed) -> Value {
    match performed {
        Performed::RecordPut { version } => json!({ "result": "PUT", "version": version }),
        Performed::RecordDeleted { existed } => {
            json!({ "result": if existed { "DELETED" } else { "UNKNOWN" } })
        }
        Performed::RecordsDeleted => json!({ "result": "DELETED" }),
        Performed::Consumed(record) => {
            json!({ "result": "FIRST", "value": format_value(&record.value) })
        }
        Performed::Fresh => json!({ "result": "FRESH" }),
        Performed::FamilyCreated(issuance) => native_to_json("CREATED", &issuance),
        Performed::OpaqueFamilyCreated(issuance) => opaque_to_json("CREATED", &issuance),
        Performed::Rotated(rotation) => match &*rotation {
            Rotation::Rotated(issuance) => native_to_json("ROTATED", issuance),
            Rotation::Replayed(issuance) => native_to_json("REPLAYED", issuance),
            Rotation::Superseded { .. } | Rotation::Refused(_) => json!({ "result": "OTHER" }),
        },
        Performed::OpaqueRotated(rotation) => match &*rotation {
            OpaqueRotation::Rotated(issuance) => opaque_to_json("ROTATED", issuance),
            OpaqueRotation::Replayed(issuance) => opaque_to_json("REPLAYED", issuance),
            OpaqueRotation::Adopted(issuance) => opaque_to_json("ADOPTED", issuance),
            OpaqueRotation::Superseded { .. } | OpaqueRotation::Refused(_) => {
                json!({ "result": "OTHER" })
            }
        },
        Performed::Touched | Performed::SessionTouched(_) => json!({ "result": "TOUCHED" }),
        Performed::FamilyUpdated { version } => json!({ "result": "UPDATED", "version": version }),
        Performed::FamilyRevoked(revocation) => revocation_to_json(revocation),
        Performed::SessionCreated(session) => {
            json!({ "result": "CREATED", "expires_at_unix_ms": session.expires_at.0 })
        }
        Performed::SessionEnded(session) => revocation_to_json(session.outcome),
        _ => json!({ "result": "OTHER" }),
    }
}

fn revocation_to_json(revocation: Revocation) -> Value {
    json!({ "result": match revocation {
        Revocation::Revoked => "REVOKED",
        Revocation::Already => "ALREADY",
        Revocation::Unknown => "UNKNOWN",
    } })
}

/// Reads the JSON document, runs it as a transaction, and prints the outcome.
pub async fn run(
    tenant: &Tenant,
    args: TransactArgs,
    timeout: Duration,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let text = jeton_cli_base::input::secret_args::read_file(&args.file)?;
    let document: Document = serde_json::from_str(&text)
        .map_err(|error| UsageError::error(format!("the document: {error}")))?;

    let has_no_fallback = document.otherwise.is_empty();
    let response = build_transaction(tenant, document)?.send(timeout).await?;
    let has_failed = response.outcome.is_err() || (response.unmet.is_some() && has_no_fallback);

    format.print(&output(response)?)?;
    Ok(if has_failed { Exit::Refused } else { Exit::Ok })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_keeps_its_line_ending() {
        let Key(key) = Key::try_from("alice\n".to_owned()).unwrap();
        assert_eq!(key, jeton_client::digest("alice\n"));
    }

    #[test]
    fn example_document_in_help_is_valid() {
        let from = DOCUMENT_HELP.find("  {").unwrap();
        let example_end = DOCUMENT_HELP.find("Conditions:").unwrap();
        let document: Document = serde_json::from_str(&DOCUMENT_HELP[from..example_end]).unwrap();
        assert_eq!((document.when.len(), document.then.len()), (2, 3));
        for operation in document.then {
            operation.into_step().unwrap();
        }
    }

    #[test]
    fn malformed_document_is_rejected() {
        for invalid in [
            r#"{"if": []}"#,
            r#"{"then": [{"get_record": {}}]}"#,
            r#"{"then": [{"put_record": {"kind": "k", "key": "a", "values": "b"}}]}"#,
            r#"{"when": [{"lock_held": {"lock": "l", "fence": 5}}]}"#,
        ] {
            assert!(serde_json::from_str::<Document>(invalid).is_err(), "{invalid}");
        }
    }
}

//! Story commands for issuers, event streams and the access tokens in status lists.
//!
//! ```text
//! issuer https://id.example keys=k1,k2 ahead=1h version=1 · issuer gone=yes version=2
//! stream s push=https://rp.example/events status=paused version=1 · stream web logout=https://…
//! acknowledge s through=3.0 ahead=5.0,6.1
//! track t client=web family=f expires=10m · signal credential-change subject=alice
//! streams · issuers · tracked
//! ```

use std::fmt::Write as _;
use std::sync::Arc;

use jeton_core::access::AccessClaims;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::issuer::{self, Issuer, SecretBytes, SigningKey};
use jeton_core::signal;
use jeton_core::stream::{self, AcknowledgedEvents, Delivery, EventPosition, Status, Stream};
use jeton_core::tables::ReadTables;
use jeton_core::tracked;

use super::id_from_name;
use super::words::{self, StoryCommand};

/// Parses an operation on issuers, streams or tracked tokens. Returns `None` for other commands.
pub fn parse_operation(words: &StoryCommand, tenant: &TenantId, now: UnixMs) -> Option<Operation> {
    let tenant = tenant.clone();
    let version = words.number("version").unwrap_or_default();
    let is_removal = words.get("gone").is_some();

    Some(match words.verb() {
        "issuer" => {
            let issuer = (!is_removal).then(|| parse_issuer(words, now));
            Operation::SetIssuer(Box::new(SetIssuer { tenant, issuer, version }))
        }
        "stream" => {
            let id = StreamId::new(words.noun()).unwrap();
            let stream = (!is_removal).then(|| parse_stream(words));
            Operation::SetStream(Box::new(SetStream { tenant, id, stream, version }))
        }
        "acknowledge" => Operation::AcknowledgeEvents(Box::new(AcknowledgeEvents {
            tenant,
            id: StreamId::new(words.noun()).unwrap(),
            acknowledged: AcknowledgedEvents {
                through: EventPosition::last_in_command(words::parse_position(
                    words.get("through").unwrap(),
                )),
                at: now,
                ahead: words.get("ahead").map_or_else(Vec::new, |text| {
                    let event =
                        |text| EventPosition { position: words::parse_position(text), part: 0 };
                    text.split(',').map(event).collect()
                }),
            },
        })),
        "track" => Operation::TrackAccessToken(Box::new(TrackAccessToken {
            claims: AccessClaims { jti: Jti::new(words.noun()).ok(), ..words.claims(id_from_name) },
            expires_at: words
                .get("expires")
                .map(|span| now.plus(words::parse_duration(span)).into()),
        })),
        "signal" => Operation::SendSignal(Box::new(Signal {
            subject: words.get("subject").map(|name| SubjectId::new(name).unwrap()),
            stream: words.get("stream").map(|name| StreamId::new(name).unwrap()),
            event: signal::event_type(words.noun()).unwrap(),
            details: words.get("details").unwrap_or("{}").into(),
        })),
        _ => return None,
    })
}

fn parse_issuer(words: &StoryCommand, now: UnixMs) -> Issuer {
    let keys = words.get("keys").unwrap_or("k1").split(',').filter(|id| !id.is_empty());
    let key = |id: &str| SigningKey {
        id: id.into(),
        private: SecretBytes(id_from_name(id).to_vec()),
        signs_from: now.plus(words.get("ahead").map_or(DurationMs(0), words::parse_duration)),
        ends_at: None,
    };

    Issuer {
        url: words.noun().into(),
        endpoints: words.get("endpoints").unwrap_or("https://jeton.example").into(),
        keys: keys.map(key).collect(),
    }
}

fn parse_stream(words: &StoryCommand) -> Stream {
    let url = |name| words.get(name).map(Arc::from);
    let status = words.get("status").unwrap_or("enabled");

    Stream {
        owner: "".into(),
        audience: words.noun().into(),
        delivery: match (url("push"), url("logout")) {
            (Some(url), _) => Delivery::Push { url, authorization: None },
            (_, Some(url)) => Delivery::Logout { url },
            _ => Delivery::Poll,
        },
        events: Vec::new(),
        description: "x".repeat(words.number("long").unwrap_or_default() as usize).into(),
        status: Status::ALL.into_iter().find(|known| known.name() == status).unwrap(),
        reason: "".into(),
        pairwise: false,
        opaque_subjects: false,
        redirected: false,
    }
}

/// Formats the stored streams, issuers or tracked tokens. Returns `None` for other commands.
pub fn execute_read(
    story_command: &StoryCommand,
    store: &impl ReadTables,
    tenant: &TenantId,
) -> Option<String> {
    let mut out = String::new();
    match story_command.verb() {
        "streams" => {
            for (id, stored) in stream::list_for_tenant(store, tenant).unwrap() {
                let (_, acknowledged) = stream::load(store, tenant, &id).unwrap().unwrap();
                let status = stored.stream.status.name();
                write!(
                    out,
                    "  {id} {status}, acknowledged to {}",
                    words::format_position(acknowledged.through.position)
                )
                .unwrap();
                for event in acknowledged.ahead {
                    write!(out, ", and {}", words::format_position(event.position)).unwrap();
                }
                writeln!(out).unwrap();
            }
        }
        "issuers" => {
            for (tenant, stored) in issuer::load_all(store).unwrap() {
                writeln!(out, "  {tenant} is {}", stored.issuer.url).unwrap();
            }
        }
        "tracked" => {
            for (index, token) in tracked::page(store, tenant, 0..u64::MAX, 100).unwrap() {
                let text_or_dash = |text: Option<&str>| text.unwrap_or("-").to_owned();
                let claims = token.claims.as_claims();
                let jti = claims.jti;
                let subject = claims.subject;
                let client = claims.client;
                let claims_text =
                    [jti, subject, client, claims.session].map(text_or_dash).join(" ");
                writeln!(out, "  {index}: {claims_text}").unwrap();
            }
        }
        _ => return None,
    }
    Some(out)
}

//! Parses story commands and formats their replies.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use jeton_core::access::{Access, AccessClaims};
use jeton_core::command::{CapPolicy, CapScope, FamilyCap, Grace, SettingsChange};
use jeton_core::feed::FeedEntry;
use jeton_core::ids::*;
use jeton_core::read::FamilyView;
use jeton_core::reply::*;

use super::T0;

/// A parsed story command of the form `verb noun name=value …`.
pub struct StoryCommand {
    verb: String,
    noun: String,
    options: BTreeMap<String, String>,
    subcommands: Vec<Self>,
}

impl StoryCommand {
    pub fn new(text: &str) -> Self {
        let mut command_texts = text.split(" & ");
        let mut words =
            command_texts.next().expect("split yields a part").split_whitespace().peekable();
        let verb = words.next().expect("a command").to_owned();
        let noun = words.next_if(|word| !word.contains('=')).unwrap_or_default().to_owned();
        let options = words.map(|word| word.split_once('=').expect("name=value"));
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { verb, noun, options, subcommands: command_texts.map(Self::new).collect() }
    }

    /// Returns the subcommands of this script command, such as the operations of a transaction. In
    /// the script, ` & ` precedes each subcommand.
    pub fn parts(&self) -> &[Self] {
        &self.subcommands
    }

    pub fn verb(&self) -> &str {
        &self.verb
    }

    pub fn noun(&self) -> &str {
        &self.noun
    }

    /// Returns the value of the option `name=value`, if the command has it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name).map(|text| text.parse().expect("a number"))
    }

    /// Parses `attributes=a:1,b:2`.
    pub fn attributes(&self) -> Option<Vec<(Arc<str>, Arc<str>)>> {
        let pairs = self.get("attributes")?.split(',').map(|pair| pair.split_once(':').unwrap());
        Some(pairs.map(|(name, value)| (Arc::from(name), Arc::from(value))).collect())
    }

    /// Parses a cap such as `cap=3:subject:evict` or `cap=1:client:deny`.
    pub fn cap(&self) -> Option<FamilyCap> {
        let mut cap_fields = self.get("cap")?.split(':');
        let max = cap_fields.next()?.parse().expect("a number");
        let scope = match cap_fields.next()? {
            "subject" => CapScope::Subject,
            "client" => CapScope::SubjectClient,
            other => panic!("no such scope: {other}"),
        };
        let policy = match cap_fields.next()? {
            "evict" => CapPolicy::EvictOldest,
            "deny" => CapPolicy::Deny,
            other => panic!("no such policy: {other}"),
        };
        Some(FamilyCap { max, scope, policy })
    }

    /// Parses the claims of an access token. `issued=1m` means one minute after `T0`.
    pub fn claims(&self, family: fn(&str) -> [u8; 16]) -> AccessClaims {
        AccessClaims {
            jti: self.get("jti").map(|name| Jti::new(name).unwrap()),
            subject: self.get("subject").map(|name| SubjectId::new(name).unwrap()),
            client: self.get("client").map(|name| ClientId::new(name).unwrap()),
            device: self.get("device").map(|name| DeviceId::new(name).unwrap()),
            session: self.get("session").map(|name| SessionId::new(name).unwrap()),
            family: self.get("family").map(|name| FamilyId(family(name))),
            position: self.get("position").map(parse_position),
            issued_at: self.get("issued").map(|text| T0.plus(parse_duration(text)).into()),
        }
    }

    /// Parses the options that change a tenant's settings.
    pub fn settings(&self) -> SettingsChange {
        let number_argument = |name| self.number(name).map(|value| value as u32);
        SettingsChange {
            grace_default: self.get("grace").map(parse_duration),
            family_lifetime_max: self.get("lifetime").map(parse_duration),
            idle_default: self.get("idle").map(parse_duration),
            access_ttl_max: self.get("access").map(parse_duration),
            rotation_burst: number_argument("burst"),
            rotations_per_s: number_argument("rate"),
            shadow: self.get("shadow").map(|value| value == "on"),
            families_max_soft: self.number("quota"),
            ancestors_max: number_argument("ancestors"),
            grace_until_used: self.get("until").map(|value| value == "used"),
        }
    }
}

const DURATION_UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses a duration such as `+5s`, `10m` or `250ms`.
pub fn parse_duration(text: &str) -> DurationMs {
    let text = text.trim_start_matches('+');
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = &text[digits.len()..];
    let (_, ms) = DURATION_UNITS_MS.iter().find(|(name, _)| *name == unit).expect("a unit of time");
    DurationMs(digits.parse::<u64>().expect("a number") * ms)
}

/// Parses a script command's options for the grace, such as `grace=30s` and `until=used`. Both are
/// optional.
pub fn grace(words: &StoryCommand) -> Option<Grace> {
    Grace::from_fields(words.get("grace").map(parse_duration), words.get("until").is_some())
}

/// Parses a position such as `3.1`: the log index and the offset within the entry.
pub fn parse_position(text: &str) -> Position {
    let (index, offset) = text.split_once('.').expect("a position has the form index.offset");
    Position::new(0, LogIndex(index.parse().unwrap()), offset.parse().unwrap())
}

pub fn format_duration(span: DurationMs) -> String {
    let mut remaining_ms = span.0;
    let mut out = String::new();
    for (unit, ms) in DURATION_UNITS_MS {
        if remaining_ms >= ms {
            write!(out, "{}{unit}", remaining_ms / ms).unwrap();
            remaining_ms %= ms;
        }
    }
    if out.is_empty() { "0s".to_owned() } else { out }
}

/// Formats a time relative to `T0`, such as `+1m30s`.
pub fn format_time(at: UnixMs) -> String {
    format!("+{}", format_duration(at.since(T0)))
}

pub fn format_position(position: Position) -> String {
    let bits = Position::PLACE_BITS;
    format!("{}.{}", position.0 >> bits, position.0 & ((1 << bits) - 1))
}

/// Writes a reply's position, followed by its result or refusal.
pub fn reply(out: &mut String, reply: &Reply) {
    write!(out, "{} ", format_position(reply.position)).unwrap();
    match &reply.outcome {
        Ok(result) => write_success_reply(out, result),
        Err(reason) => refusal(out, reason),
    }
}

/// Writes the result of a successful command.
fn write_success_reply(out: &mut String, write_success_reply: &Success) {
    let formatted = super::sessions::format_success(write_success_reply)
        .or_else(|| super::revocations::format_success(write_success_reply));
    if let Some(text) = formatted {
        return writeln!(out, "{text}").unwrap();
    }

    match write_success_reply {
        Success::FamilyCreated(created) => {
            let first_token = &created.first;
            let expiries =
                (format_time(first_token.expires_at), format_time(first_token.idle_expires_at));
            write!(out, "created, ends {}, idle {}", expiries.0, expiries.1).unwrap();
            if !created.evicted.is_empty() {
                write!(out, ", evicted {}", created.evicted.len()).unwrap();
            }
            writeln!(out, "{}", if created.over_soft_quota { ", over quota" } else { "" })
        }
        Success::Rotated(rotated) => {
            write!(out, "rotated: ").unwrap();
            write_rotation(out, rotated)
        }
        Success::Replayed(replayed) => {
            let seal = String::from_utf8_lossy(&replayed.seal);
            write!(out, "replayed, {seal}{}: ", origin_suffix(replayed.origin_match)).unwrap();
            write_rotation(out, &replayed.rotated)
        }
        Success::Adopted(adopted) => {
            write!(out, "adopted{}: ", origin_suffix(adopted.origin_match)).unwrap();
            write_rotation(out, &adopted.rotated)
        }
        Success::Superseded { head } => writeln!(out, "superseded by generation {}", head.0),
        Success::TenantSet { version } => writeln!(out, "set, version {version}"),
        Success::TenantKeyRotated { kid } => writeln!(out, "key {} is new", kid.0),
        Success::FamilyUpdated { version } => writeln!(out, "updated, version {version}"),
        Success::Revoked { already: false } => writeln!(out, "revoked"),
        Success::Revoked { already: true } => writeln!(out, "was dead already"),
        Success::Swept { visited, reclaimed, more } => {
            let more_suffix = if *more { ", more to do" } else { "" };
            writeln!(out, "swept: visited {visited}, reclaimed {reclaimed}{more_suffix}")
        }
        Success::Digest(_) => writeln!(out, "digest"),
        Success::ClockSetBack(by) => writeln!(out, "clock set back by {}", format_duration(*by)),
        Success::IdentitySet { version: 0 } => writeln!(out, "nobody any more"),
        Success::IdentitySet { version } => writeln!(out, "known, version {version}"),
        Success::OauthClientSet { version: 0 } => writeln!(out, "no client any more"),
        Success::OauthClientSet { version } => writeln!(out, "a client, version {version}"),
        Success::SubjectErased { next, erased, until } => {
            let more_suffix = if next.is_some() { ", more to do" } else { "" };
            writeln!(out, "erased {erased} rows{more_suffix}, gone at {}", format_time(*until))
        }
        Success::MemberNamed => writeln!(out, "named"),
        Success::TrustChanged { version } => writeln!(out, "trust at version {version}"),
        Success::AuditNoted => writeln!(out, "noted"),
        Success::LevelInForce(level) => writeln!(out, "level {level} in force"),
        Success::Transacted(transacted) => super::transact::write_result(out, transacted),
        Success::KeysRan(ran) => super::redis::ran(out, ran),
        other if super::locks::write_result(out, other) => Ok(()),
        other if super::records::write_success(out, other) => Ok(()),
        other => writeln!(out, "{other:?}"),
    }
    .unwrap();
}

/// Returns `, elsewhere` if a refresh came from a different device or IP address than the family
/// has stored, and otherwise an empty string.
fn origin_suffix(origin_match: OriginMatch) -> &'static str {
    if origin_match.is_mismatch() { ", elsewhere" } else { "" }
}

fn write_rotation(out: &mut String, rotated: &Rotated) -> std::fmt::Result {
    let generation = rotated.generation.0;
    let idle_expiry = format_time(rotated.idle_expires_at);
    let key = rotated.kid.map(|kid| format!(", key {}", kid.0)).unwrap_or_default();
    writeln!(out, "generation {generation}{key}, idle {idle_expiry}")
}

/// Writes a refusal as one line of a transcript.
pub fn refusal(out: &mut String, refusal: &Refusal) {
    match refusal {
        Refusal::Revoked(by) => write_cause(out, "REVOKED", by),
        Refusal::SessionDead { by: None } => writeln!(out, "SESSION_DEAD: there is none"),
        Refusal::SessionDead { by: Some(by) } => write_cause(out, "SESSION_DEAD", by),
        Refusal::Suspended(by) => write_cause(out, "SUSPENDED", by),
        Refusal::Expired { absolute, idle } => {
            writeln!(
                out,
                "EXPIRED: absolute {}, idle {}",
                format_time(*absolute),
                format_time(*idle)
            )
        }
        Refusal::Integrity { head } => writeln!(out, "INTEGRITY: head is {}", head.0),
        Refusal::Reused(reuse) => {
            write!(out, "REUSED ").unwrap();
            write_reuse(out, reuse)
        }
        Refusal::RateLimited { retry_after } => {
            writeln!(out, "RATE_LIMITED: retry after {}", format_duration(*retry_after))
        }
        Refusal::SweepsPending { retry_after } => {
            writeln!(out, "SWEEPS_PENDING: retry after {}", format_duration(*retry_after))
        }
        Refusal::Spent { head } => writeln!(out, "SPENT: head is {}", head.0),
        Refusal::DigestInUse => writeln!(out, "DIGEST_IN_USE"),
        Refusal::CapReached { max } => writeln!(out, "CAP_REACHED: {max}"),
        Refusal::VersionMismatch { version } => writeln!(out, "VERSION_MISMATCH: is {version}"),
        Refusal::LimitReached { limit, max } => writeln!(out, "LIMIT_REACHED: {limit}={max}"),
        other if super::records::refusal(out, other) => Ok(()),
        Refusal::Held { holder, remaining } => {
            writeln!(out, "HELD by {holder}, {} left", format_duration(*remaining))
        }
        Refusal::Invalid { field, problem } => writeln!(out, "INVALID {field}: {problem}"),
        other => writeln!(out, "{other:?}"),
    }
    .unwrap();
}

fn write_cause(out: &mut String, refusal: &str, by: &RevokedBy) -> std::fmt::Result {
    let reason = by.reason.as_ref().map(|text| format!(", reason {text}"));
    let cause = by.cause;
    let position = format_position(by.position);
    let revoked_at = format_time(by.at);
    writeln!(
        out,
        "{refusal} by {cause:?} at {position}, {revoked_at}{}",
        reason.unwrap_or_default()
    )
}

/// Writes the result of an access token check.
pub fn access(out: &mut String, access: &Access) {
    match access {
        Access::Active => writeln!(out, "active"),
        Access::Denied(by) => {
            let basis = by.basis;
            let cause = by.cause;
            let position = format_position(by.position);
            writeln!(out, "DENIED by {basis:?}: {cause:?} at {position}, {}", format_time(by.at))
        }
    }
    .unwrap();
}

pub fn write_feed_entry(out: &mut String, entry: &FeedEntry) {
    let position = format_position(entry.position);
    let until = entry.until.0.checked_sub(T0.0);
    let until = until.filter(|_| entry.until != UnixMs(u64::MAX)).map(DurationMs);
    let until =
        until.map_or("for ever".to_owned(), |span| format!("until +{}", format_duration(span)));
    writeln!(out, "{position} {:?}, {until}", entry.changes).unwrap();
}

fn write_reuse(out: &mut String, reuse: &Reuse) -> std::fmt::Result {
    let age = reuse.age.map_or("unknown".to_owned(), format_duration);
    let describe = |same: Option<bool>| match same {
        Some(true) => "same",
        Some(false) => "another",
        None => "unknown",
    };

    let device = describe(reuse.same_device);
    let ip = describe(reuse.same_ip);
    let effect = if reuse.revoked { "revoked" } else { "spared" };
    let class = reuse.class;
    let gap = reuse.generation_gap;
    writeln!(out, "{class:?}: age {age}, gap {gap}, device {device}, ip {ip}, {effect}")
}

/// Writes an event as an indented line that starts with `!`.
pub fn event(out: &mut String, event: &Event) {
    write!(out, "  ! {} ", format_position(event.position)).unwrap();
    let kind = &event.kind;
    let formatted =
        super::sessions::format_event(kind).or_else(|| super::revocations::format_event(kind));
    if let Some(text) = formatted {
        return writeln!(out, "{text}").unwrap();
    }

    match &event.kind {
        EventKind::Reuse(reuse) => {
            write!(out, "reuse, ").unwrap();
            write_reuse(out, reuse)
        }
        EventKind::ClientMismatch { presented } => writeln!(out, "client mismatch: {presented}"),
        EventKind::BindingMismatch => writeln!(out, "binding mismatch"),
        EventKind::Integrity { presented, head } => {
            writeln!(out, "integrity: presented {}, head {}", presented.0, head.0)
        }
        EventKind::OldTokenInGrace => writeln!(out, "a token older than the ring, within grace"),
        EventKind::FamilyRevoked { cause } => writeln!(out, "family revoked by {cause:?}"),
        EventKind::Cutoff { subject, client, device, session, except } => {
            let names = [
                ("subject", subject.as_ref().map(SubjectId::as_str)),
                ("client", client.as_ref().map(ClientId::as_str)),
                ("device", device.as_ref().map(DeviceId::as_str)),
                ("session", session.as_ref().map(SessionId::as_str)),
            ];
            let present_names = names.into_iter().filter_map(|(kind, name)| Some((kind, name?)));
            let text: String =
                present_names.map(|(kind, name)| format!(" {kind}={name}")).collect();

            let exception_count = except.families.len() + except.sessions.len();
            let exceptions = if exception_count > 0 {
                format!(", but for {exception_count}")
            } else {
                String::new()
            };
            writeln!(
                out,
                "cutoff{}{exceptions}",
                if text.is_empty() { " of the tenant" } else { &text }
            )
        }
        EventKind::Reauthentication { subject } => writeln!(out, "{subject} must log in anew"),
        EventKind::SoftQuota { kept } => writeln!(out, "quota crossed: {kept} rows"),
        EventKind::KeyCompromised { kid } => writeln!(out, "key {} is compromised", kid.0),
        EventKind::RecordReplayed { kind } => writeln!(out, "a {kind} came back"),
        EventKind::AccessTokenRevoked { jti, client, until } => {
            writeln!(out, "access token {jti} of {client} revoked until {}", format_time(*until))
        }
        other => writeln!(out, "{other:?}"),
    }
    .unwrap();
}

pub fn write_tenant(out: &mut String, view: &TenantView) {
    let grace = format_duration(view.settings.grace_default);
    let version = view.version;
    write!(out, "{}, version {version}, grace {grace}, key {}", view.tenant, view.kid.0).unwrap();
    view.compromised.iter().for_each(|kid| write!(out, ", {} leaked", kid.0).unwrap());
    writeln!(out).unwrap();
}

pub fn write_family(out: &mut String, view: Result<FamilyView, Refusal>) {
    let view = match view {
        Ok(view) => view,
        Err(reason) => return refusal(out, &reason),
    };

    let generation = view.generation.0;
    let version = view.version;
    write!(out, "{} on {}, generation {generation}", view.subject, view.client).unwrap();
    write!(out, ", version {version}, created {}", format_position(view.created)).unwrap();
    write!(
        out,
        ", origin {}, idle {}",
        format_position(view.origin),
        format_time(view.idle_expires_at)
    )
    .unwrap();

    if let Some(ip) = &view.ip {
        write!(out, ", ip {ip}").unwrap();
    }
    for (name, value) in &view.attributes {
        write!(out, ", {name}: {value}").unwrap();
    }
    if !view.payload.is_empty() {
        write!(out, ", payload {}", String::from_utf8_lossy(&view.payload)).unwrap();
    }
    if let Some(grant) = &view.grant {
        write!(out, ", grant {grant}").unwrap();
    }
    if view.parent.is_some() {
        write!(out, ", has a parent").unwrap();
    }

    match &view.dead {
        None => writeln!(out, ", alive").unwrap(),
        Some(cause) => {
            write!(out, ", dead: ").unwrap();
            refusal(out, cause);
        }
    }
}

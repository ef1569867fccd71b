//! Story commands for records. A record is named `kind/key`.
//!
//! ```text
//! kind code keep=yes misses=3 tenant=10 window=1m        the settings of a kind
//! put code/c value=v when=new|any|1 lifetime=1m index=a,b subject=alice for=f if=client:web
//! put code/c created=3.0 · change code/c created=3.0 · delete code/c created=3.0
//! delete code/c version=1 · cut-records code index=a · collect code before=+1m max=10
//! consume code/c if=client:web for=f revoke=yes who=g keep=yes
//! put t/a grant=g from=code/c ends=+5m idle=1m · change t/a value=w index=b lifetime=1m
//! look-up code/c who=g · look-up code index=a who=g
//! seen dpop issuer=web key=j expires=+1m
//! get code/c · newest code index=a                    reads
//! find code index=a max=2 · more                      a page, and the next
//! ```

use std::fmt::Write as _;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read;
use jeton_core::reply::*;

use super::store::unwrap_refusal;
use super::words::{
    self, StoryCommand, format_duration, format_position, format_time, parse_duration,
    parse_position,
};
use super::{Store, Story, T0, id_from_name};

pub fn digest(name: &str) -> KeyDigest {
    KeyDigest(id_from_name(name))
}

fn parse_record_kind(words: &StoryCommand) -> RecordKind {
    RecordKind::new(words.noun().split('/').next().unwrap()).unwrap()
}

fn key(words: &StoryCommand) -> KeyDigest {
    digest(words.noun().split_once('/').expect("kind/key").1)
}

fn family(words: &StoryCommand, name: &str) -> Option<FamilyId> {
    words.get(name).map(|name| FamilyId(id_from_name(name)))
}

fn parse_preconditions(words: &StoryCommand) -> Vec<Precondition> {
    let pairs = words.get("if").into_iter().flat_map(|text| text.split(','));
    let pairs = pairs.map(|pair| pair.split_once(':').expect("name:value"));
    pairs.map(|(name, value)| Precondition { name: name.into(), digest: digest(value) }).collect()
}

fn settings(words: &StoryCommand) -> RecordKindSettings {
    let number_argument = |name| words.number(name).map(|number_argument| number_argument as u32);
    let attempts = number_argument("misses").map(|misses| AttemptLimits {
        misses_per_guesser: misses,
        misses_per_tenant: number_argument("tenant").unwrap_or(100),
        window: words.get("window").map_or(DurationMs(60_000), parse_duration),
    });
    let keep = words.get("keep").is_some();
    RecordKindSettings { on_expiry: if keep { OnExpiry::Keep } else { OnExpiry::Hide }, attempts }
}

fn parse_put(words: &StoryCommand) -> PutRecord {
    let mut index: Vec<_> =
        words.get("index").into_iter().flat_map(|keys| keys.split(',')).map(digest).collect();
    if words.get("unsorted").is_none() {
        index.sort();
    }

    let value = match words.number("bytes") {
        Some(len) => Bytes::from(vec![b'v'; len as usize]),
        None => Bytes::from(words.get("value").unwrap_or("v").to_owned()),
    };

    PutRecord {
        kind: parse_record_kind(words),
        key: key(words),
        when: match words.get("when") {
            Some("new") => PutCondition::Absent,
            None | Some("any") => PutCondition::Always,
            Some(version) => PutCondition::Version(version.parse().unwrap()),
        },
        value,
        lifetime: words.get("lifetime").map(parse_duration),
        index,
        roots: RecordRoots {
            subject: words.get("subject").map(|name| SubjectId::new(name).unwrap()),
            client: words.get("client").map(|name| ClientId::new(name).unwrap()),
            session: words.get("session").map(|name| SessionId::new(name).unwrap()),
            device: words.get("device").map(|name| DeviceId::new(name).unwrap()),
            family: family(words, "family"),
            grant: words.get("grant").map(|name| GrantId::new(name).unwrap()),
        },
        family: family(words, "for"),
        preconditions: parse_preconditions(words),
        authenticated_at: words.get("authenticated").map(parse_position),
        ends_at: ends_at(words),
        idle: words.get("idle").map(parse_duration),
        made_from: words.get("from").map(|source| {
            let (kind, key) = source.split_once('/').expect("kind/key");
            RecordKey { kind: RecordKind::new(kind).unwrap(), key: digest(key) }
        }),
        created: words.get("created").map(parse_position),
        login: words.get("login").map(|login| RecordLogin {
            ip: words.get("ip").map(Into::into),
            anonymous: login == "anonymous",
        }),
    }
}

/// Parses the option `reused=ADDRESS`, which reports a theft.
pub fn parse_reused_from(words: &StoryCommand) -> Option<Box<Origin>> {
    words.get("reused").map(|ip| Box::new(Origin { device: None, ip: Some(ip.into()) }))
}

fn ends_at(words: &StoryCommand) -> Option<UnixMs> {
    words.get("ends").map(|at| T0.plus(parse_duration(at)))
}

fn parse_update(words: &StoryCommand) -> UpdateRecord {
    UpdateRecord {
        kind: parse_record_kind(words),
        key: key(words),
        version: words.number("version"),
        value: words.get("value").map(|text| Bytes::from(text.to_owned())),
        lifetime: words.get("lifetime").map(parse_duration),
        ends_at: ends_at(words),
        index: words.get("index").map(|keys| {
            let mut keys: Vec<_> = keys.split(',').map(digest).collect();
            keys.sort();
            keys
        }),
        created: words.get("created").map(parse_position),
    }
}

fn parse_consume(words: &StoryCommand) -> Consume {
    Consume {
        kind: parse_record_kind(words),
        key: key(words),
        preconditions: parse_preconditions(words),
        guesser: words.get("who").map(digest),
        family: family(words, "for"),
        revoke_on_replay: words.get("revoke").is_some(),
        keep_value: words.get("keep").is_some(),
    }
}

/// Parses the `code=code/c` option of a new family. The other options are those of `consume`.
pub fn parse_code(words: &StoryCommand) -> Option<Box<Consume>> {
    let (code_kind, name) = words.get("code")?.split_once('/').expect("kind/key");
    Some(Box::new(Consume {
        kind: RecordKind::new(code_kind).unwrap(),
        key: digest(name),
        preconditions: parse_preconditions(words),
        guesser: words.get("who").map(digest),
        family: None,
        revoke_on_replay: words.get("revoke").is_some(),
        keep_value: words.get("keep").is_some(),
    }))
}

/// Parses a record operation. Returns `None` for other commands.
pub fn parse_operation(words: &StoryCommand) -> Option<Operation> {
    let index = || digest(words.get("index").expect("missing index="));
    Some(match words.verb() {
        "kind" => Operation::SetRecordKind(SetRecordKind {
            kind: parse_record_kind(words),
            settings: settings(words),
            logins: words.get("logins").map(|flag| flag == "yes"),
        }),
        "put" => parse_put(words).into(),
        "change" => Operation::UpdateRecord(Box::new(parse_update(words))),
        "delete" => Operation::DeleteRecord(DeleteRecord {
            kind: parse_record_kind(words),
            key: key(words),
            version: words.number("version"),
            created: words.get("created").map(parse_position),
            reused_from: parse_reused_from(words),
        }),
        "cut-records" => Operation::DeleteRecords(DeleteRecords {
            kind: parse_record_kind(words),
            index: index(),
        }),
        "collect" => Operation::CollectExpired(CollectExpired {
            kind: parse_record_kind(words),
            before: words.get("before").map_or(UnixMs(u64::MAX), |at| T0.plus(parse_duration(at))),
            rows_max: words.number("max").unwrap_or(1_000) as u32,
        }),
        "consume" => parse_consume(words).into(),
        "look-up" => Operation::LookUpRecord(LookUpRecord {
            kind: parse_record_kind(words),
            by: match words.get("index") {
                Some(_) => RecordName::Index(index()),
                None => RecordName::Key(key(words)),
            },
            guesser: digest(words.get("who").expect("missing who=")),
        }),
        "seen" => Operation::SeenOnce(SeenOnce {
            kind: parse_record_kind(words),
            issuer: IssuerId::new(words.get("issuer").unwrap_or("web")).unwrap(),
            key: digest(words.get("key").expect("missing key=")),
            expires_at: T0
                .plus(parse_duration(words.get("expires").expect("missing expires=")))
                .into(),
            issued_at: words.get("issued").map(|after| T0.plus(parse_duration(after)).into()),
        }),
        _ => return None,
    })
}

/// The state of a paginated listing of records: the record kind, the index key to search for, the
/// page size and the cursor.
pub type RecordListingState = (RecordKind, KeyDigest, u32, Option<KeyDigest>);

impl<S: Store> Story<S> {
    /// Executes `get`, `newest`, `find` or `more`.
    pub fn read_records(&mut self, words: &StoryCommand, out: &mut String) {
        if matches!(words.verb(), "get" | "newest") {
            let store = &self.store;
            let now = self.now;
            let tenant = &self.tenant;
            let include_suspended = words.get("suspended").is_some();

            let lookup_result = match words.get("index") {
                Some(index) if include_suspended => read::newest_record_to_delete(
                    store,
                    now,
                    tenant,
                    &parse_record_kind(words),
                    &digest(index),
                ),
                None if include_suspended => read::record_to_delete(
                    store,
                    now,
                    tenant,
                    &parse_record_kind(words),
                    &key(words),
                ),
                Some(index) => read::newest_record(
                    store,
                    now,
                    tenant,
                    &parse_record_kind(words),
                    &digest(index),
                ),
                None => read::record(store, now, tenant, &parse_record_kind(words), &key(words)),
            };

            let lookup_result = lookup_result.map_err(unwrap_refusal);
            self.coverage.record_read("GetRecord", "RecordView", &lookup_result);
            match lookup_result {
                Ok(found) => write_record_view(out, &found),
                Err(refusal) => words::refusal(out, &refusal),
            }
            return;
        }

        // `find` starts a listing, and `more` continues the previous one.
        if words.verb() == "find" {
            let index = digest(words.get("index").expect("missing index="));
            let max = words.number("max").unwrap_or(100) as u32;
            self.listing = Some((parse_record_kind(words), index, max, None));
        }

        let (kind, index, max, after) = self.listing.as_mut().expect("`more` must follow `find`");
        let tables = &self.store;
        let tenant = &self.tenant;
        let page = read::records(tables, self.now, tenant, kind, index, after.as_ref(), *max)
            .map_err(unwrap_refusal);
        self.coverage.record_read("FindRecords", "RecordPage", &page);

        match page {
            Ok(page) => {
                page.records.iter().for_each(|found| write_record_view(out, found));
                *after = page.next;
                writeln!(out, "{}", if page.next.is_some() { "and more" } else { "that is all" })
                    .unwrap();
            }
            Err(refusal) => words::refusal(out, &refusal),
        }
    }
}

/// Writes the settings of a record kind for the `kinds` command.
pub fn write_kind_settings(out: &mut String, kind: &RecordKind, settings: &RecordKindSettings) {
    write!(out, "{kind}: {:?}", settings.on_expiry).unwrap();
    if let Some(limits) = settings.attempts {
        let per_guesser = limits.misses_per_guesser;
        let per_tenant = limits.misses_per_tenant;
        write!(out, ", {per_guesser} misses a guesser, {per_tenant} in all").unwrap();
        write!(out, ", in {}", format_duration(limits.window)).unwrap();
    }
    writeln!(out).unwrap();
}

/// Formats a short value as text, and a long value as its length.
fn format_value(value: &[u8]) -> String {
    match value.len() {
        0..100 => String::from_utf8_lossy(value).into_owned(),
        len => format!("{len} bytes"),
    }
}

fn write_record_view(out: &mut String, write_record_view: &RecordView) {
    write!(
        out,
        "{}, version {}",
        format_value(&write_record_view.value),
        write_record_view.version
    )
    .unwrap();
    write!(
        out,
        ", created {}, origin {}",
        format_position(write_record_view.created),
        format_position(write_record_view.origin)
    )
    .unwrap();

    match write_record_view.expires_at {
        Some(at) if write_record_view.expired => {
            write!(out, ", EXPIRED {}", format_time(at)).unwrap()
        }
        Some(at) => write!(out, ", ends {}", format_time(at)).unwrap(),
        None => {}
    }
    if let Some(at) = write_record_view.consumed_at {
        write!(out, ", consumed {}", format_time(at)).unwrap();
    }
    if let Some(grant) = &write_record_view.roots.grant {
        write!(out, ", grant {grant}").unwrap();
    }
    if write_record_view.to_renew {
        write!(out, ", this read renews it").unwrap();
    }
    writeln!(out, "{}", if write_record_view.family.is_some() { ", has a family" } else { "" })
        .unwrap();
}

/// Writes the result of a record operation. Returns `false` for other results.
pub fn write_success(out: &mut String, success: &Success) -> bool {
    match success {
        Success::RecordPut { version } => writeln!(out, "put, version {version}"),
        Success::RecordFound(found) => {
            write!(out, "found ").unwrap();
            write_record_view(out, found);
            Ok(())
        }
        Success::RecordDeleted { existed: true } => writeln!(out, "deleted"),
        Success::RecordDeleted { existed: false } => writeln!(out, "nothing to delete"),
        Success::Collected { count, more } => {
            writeln!(out, "collected {count}{}", if *more { ", and there are more" } else { "" })
        }
        Success::Consumed(consumed) => {
            writeln!(
                out,
                "FIRST: {}, origin {}",
                format_value(&consumed.value),
                format_position(consumed.origin)
            )
        }
        Success::Fresh => writeln!(out, "FRESH"),
        _ => return false,
    }
    .unwrap();
    true
}

/// Writes the refusal of a record operation. Returns `false` for other refusals.
pub fn refusal(out: &mut String, refusal: &Refusal) -> bool {
    let family_suffix =
        |family: &Option<FamilyId>| if family.is_some() { ", made a family" } else { "" };
    match refusal {
        Refusal::PreconditionFailed => writeln!(out, "PRECONDITION_FAILED"),
        Refusal::Already { at, family } => {
            writeln!(out, "ALREADY {}{}", format_time(*at), family_suffix(family))
        }
        Refusal::AttemptsExceeded { retry_after } => {
            writeln!(out, "ATTEMPTS_EXCEEDED: retry after {}", format_duration(*retry_after))
        }
        Refusal::Replay => writeln!(out, "REPLAY"),
        Refusal::Code(CodeRefusal::Already { at, family }) => {
            writeln!(out, "CODE_ALREADY {}{}", format_time(*at), family_suffix(family))
        }
        Refusal::Code(CodeRefusal::Expired { at }) => {
            writeln!(out, "CODE_EXPIRED {}", format_time(*at))
        }
        Refusal::Code(CodeRefusal::NotFound) => writeln!(out, "CODE_NOT_FOUND"),
        Refusal::Code(CodeRefusal::PreconditionFailed) => {
            writeln!(out, "CODE_PRECONDITION_FAILED")
        }
        _ => return false,
    }
    .unwrap();
    true
}

//! Converts a row into a token to import, or into the reason for skipping it.

use std::time::Duration;

use jeton_client::{ClientId, DeviceId, OPAQUE_BYTES_MIN, OpaqueDigest, SubjectId, UnixMs};
use jeton_core::ids::{DurationMs, millis};

use super::columns::Columns;
use super::dates::{self, DateOrder, FileTime, NEVER};
use super::frameworks::Quirk;
use super::names::{Field, plain};
use super::rows::Row;
use super::values::{self, LeftOut};

/// The largest offset of any time zone from UTC.
const ZONE_MAX: DurationMs = DurationMs::from_secs(14 * 60 * 60);
/// How far the old store's clock may be ahead.
const AHEAD_MAX: DurationMs = DurationMs::from_secs(5 * 60);

/// The length of a whole SHA-256 in base64.
const SHA256_CHARS_MIN: usize = 43;

/// Parses the rows of one file.
pub struct Reading {
    pub columns: Columns,
    /// The default client for rows without one.
    pub client: Option<String>,
    /// The default lifetime for tokens without an expiry.
    pub lifetime: Option<Duration>,
    /// Whether each refresh starts a new lifetime, so that an expiry doesn't end the family.
    pub is_sliding: bool,
    /// The default issue time for tokens without one.
    pub issued_at: Option<UnixMs>,
    /// Whether times without a time zone are UTC.
    pub utc: bool,
    pub date_order: Option<DateOrder>,
    /// The cluster's clock when the command began.
    pub now: UnixMs,
}

/// A token to import.
#[derive(Debug, Clone)]
pub struct Entry {
    pub digest: OpaqueDigest,
    /// Whether the file has only half of a SHA-256, which looks like an MD5.
    pub has_half_digest: bool,
    pub subject: SubjectId,
    pub client: ClientId,
    pub device: Option<DeviceId>,
    pub attributes: Vec<(String, String)>,
    /// The earliest time at which the token may have been issued, if known.
    pub issued_at: Option<UnixMs>,
    /// When the token's family expires. `None` means the tenant's maximum lifetime.
    pub expires_at: Option<UnixMs>,
}

/// The result of parsing a row.
#[derive(Debug)]
pub enum RowContent {
    Active(Box<Entry>),
    /// A skipped row. Has the token's digest if an earlier import may have stored it as active.
    LeftOut(LeftOut, Option<OpaqueDigest>),
}

/// A cell whose column is mapped to a field.
#[derive(Clone, Copy)]
struct Cell<'a> {
    column: &'a str,
    field: &'a Field,
    value: &'a str,
}

impl Reading {
    /// Checks that tokens with an issue time also have an expiry or a lifetime.
    pub fn check_lifetime(&self) -> Result<(), String> {
        let issued = self.columns.fields.iter().find(|(_, field)| **field == Field::IssuedAt);
        let is_known = self.columns.has_expiry() || self.columns.has(&Field::Lifetime);
        match issued {
            Some((column, _)) if !is_known && self.lifetime.is_none() => Err(format!(
                "its column \"{column}\" says when tokens were issued, but none says when they \
                 expire. Add their lifetime in the old server, as in --lifetime 30d, or --lifetime \
                 unlimited"
            )),
            _ => Ok(()),
        }
    }

    /// Parses a row. An error never contains the token.
    pub fn read(&self, row: &Row) -> Result<RowContent, String> {
        let cells = row.cells.iter().filter_map(|(column, value)| {
            Some(Cell { column, field: self.columns.fields.get(column)?, value })
        });
        let cells: Vec<Cell<'_>> = cells.collect();
        if row.is_open && row.cells.last().is_some_and(|it| self.columns.fields.contains_key(&it.0))
        {
            return Err("the file ends before its last value: if it is not cut off, add a line \
                        break at its end"
                .to_owned());
        }
        let digest = self.digest(&cells);
        if cells.iter().any(|it| *it.field == Field::Type && values::is_other_type(it.value))
            || self.columns.has_access_tokens && matches!(digest, Ok(None))
        {
            return Ok(RowContent::LeftOut(LeftOut::NoRefreshToken, None));
        }
        let end = match self.end_by_state(&cells)? {
            Err(why) => return Ok(RowContent::LeftOut(why, digest.ok().flatten())),
            Ok(end) => end,
        };
        let issued_at = self.issued_at(&cells)?;
        let mut entry =
            self.entry(&cells, digest?.ok_or("it has neither a token nor a digest")?)?;
        let own = only(&cells, &Field::Token)?.and_then(values::own_expiry).unwrap_or(NEVER);
        let end = end.min(own).min(self.expires_at(&cells, issued_at)?);
        if end <= self.now {
            // A mistyped `--lifetime` must not revoke previously imported tokens.
            let is_stated =
                self.lifetime.is_none() || filled(&cells, &Field::ExpiresAt).count() > 0;
            return Ok(RowContent::LeftOut(LeftOut::Expired, is_stated.then_some(entry.digest)));
        }
        let end = if self.is_sliding { self.scheduled_revocation(cells)? } else { end };
        entry.expires_at = Some(end).filter(|end| *end != NEVER);
        entry.issued_at = issued_at.map(|(_, at)| self.earliest(at));
        Ok(RowContent::Active(Box::new(entry)))
    }

    fn digest(&self, cells: &[Cell<'_>]) -> Result<Option<OpaqueDigest>, String> {
        let is_blob = self.columns.has_quirk(Quirk::Blobs);
        match only(cells, &Field::Token)? {
            Some(token) => values::of_token(&values::blob(token, is_blob)).map(Some),
            None => only(cells, &Field::Digest)?.map(values::of_hash).transpose(),
        }
    }

    /// Builds the entry, leaving its timestamps unset.
    fn entry(&self, cells: &[Cell<'_>], digest: OpaqueDigest) -> Result<Entry, String> {
        let subject = only(cells, &Field::Subject)?;
        let subject =
            subject.ok_or("it names no subject: add a column, or --column subject=NAME")?;
        let client = only(cells, &Field::Client)?.or(self.client.as_deref());
        let client = client.ok_or("it names no client: add a column, or give --client")?;
        if [subject, client].into_iter().any(values::is_mangled_number) {
            return Err(
                "its subject or client is a number that a spreadsheet or pandas has turned \
                        into a fraction: export that column as text"
                    .to_owned(),
            );
        }
        let is_no_id = |id: &&str| values::is_wrapped(id) || ["None", "NaN", "#N/A"].contains(id);
        if let Some(id) = [subject, client].into_iter().find(is_no_id) {
            return Err(format!("its subject or client is {id}: export the bare id as text"));
        }
        let device = only(cells, &Field::Device)?.map(DeviceId::new).transpose();
        let mut attributes = Vec::new();
        for Cell { field, .. } in cells {
            if let Field::Attribute(name) = field {
                attributes.extend(only(cells, field)?.map(|it| (name.clone(), it.to_owned())));
            }
        }
        Ok(Entry {
            digest,
            has_half_digest: filled(cells, &Field::Token).count() == 0
                && filled(cells, &Field::Digest).any(|it| it.value.len() < SHA256_CHARS_MIN),
            subject: SubjectId::new(subject).map_err(|error| format!("its subject: {error}"))?,
            client: ClientId::new(client).map_err(|error| format!("its client: {error}"))?,
            device: device.map_err(|error| format!("its device: {error}"))?,
            attributes,
            issued_at: None,
            expires_at: None,
        })
    }

    /// Evaluates the state columns. Returns when the token ends, or why it has already ended.
    fn end_by_state(&self, cells: &[Cell<'_>]) -> Result<Result<UnixMs, LeftOut>, String> {
        let states = cells.iter().filter(|it| it.field.is_state()).map(|it| self.state(*it));
        let states: Vec<_> = states.collect();
        // A column that ends the token is enough, even if another one is not understood.
        for why in [LeftOut::Revoked, LeftOut::Expired] {
            if states.contains(&Ok(Err(why))) {
                return Ok(Err(why));
            }
        }
        let ends = states.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(Ok(ends.into_iter().flatten().min().unwrap_or(NEVER)))
    }

    /// Returns the time of an active token's scheduled revocation, or [`NEVER`].
    fn scheduled_revocation(&self, mut cells: Vec<Cell<'_>>) -> Result<UnixMs, String> {
        cells.retain(|cell| *cell.field != Field::Expired);
        Ok(self.end_by_state(&cells)?.unwrap_or(self.now))
    }

    fn state(&self, cell: Cell<'_>) -> Result<Result<UnixMs, LeftOut>, String> {
        let Cell { column, field, value } = cell;
        let ended = if *field == Field::Expired { LeftOut::Expired } else { LeftOut::Revoked };
        let unknown = |hint: &str| {
            // A short value can't be a token.
            let value = if value.len() < OPAQUE_BYTES_MIN {
                format!("\"{value}\"")
            } else {
                "a text".into()
            };
            format!("\"{column}\" contains {value}, which is not understood: {hint}")
        };
        let has_ended = match (field, values::truth(value)) {
            (Field::Active, truth) => !truth.ok_or_else(|| unknown("write true or false"))?,
            (Field::Status, _) => {
                let hint = format!(
                    "write active or revoked. If 1 means active, add --column active={column}. If \
                     the column is about something else, add --ignore {column}"
                );
                let status = values::status(value).ok_or_else(|| unknown(&hint))?;
                return Ok(status.map_or(Ok(NEVER), Err));
            }
            // Keycloak's offline tokens are refresh tokens, too.
            (Field::Type, _)
                if self.columns.marking.contains(column)
                    && !["refresh", "offline"].iter().any(|it| plain(value).contains(it)) =>
            {
                let hint = format!("export only refresh tokens, or add --ignore {column}");
                return Err(unknown(&hint));
            }
            (Field::Type, _) => false,
            (Field::Required, _) => value.is_empty(),
            (_, Some(truth)) => truth,
            _ if values::is_no_time(value) => false,
            (Field::ReplacedBy, _) if values::is_placeholder(value) => {
                return Err(unknown("leave it empty if the token has no successor"));
            }
            (Field::ReplacedBy, _) => true,
            (Field::Expired, _) => return self.time(cell).map(Ok),
            _ => match dates::parse(value, self.order()) {
                // Some servers schedule revocations. The margin rules out a time zone offset.
                Ok(FileTime::Exact(at) | FileTime::Local(at)) if at > self.now.plus(ZONE_MAX) => {
                    return self.time(cell).map(Ok);
                }
                read if read.is_ok() || dates::is_date(value) => true,
                _ => {
                    return Err(unknown(
                        "write true, false or a time from 2001 on, or leave it empty",
                    ));
                }
            },
        };
        Ok(if has_ended { Err(ended) } else { Ok(NEVER) })
    }

    /// Returns the row's earliest issue time, and its column.
    fn issued_at<'a>(&self, cells: &[Cell<'a>]) -> Result<Option<(&'a str, FileTime)>, String> {
        let mut times = Vec::new();
        for Cell { column, value, .. } in filled(cells, &Field::IssuedAt) {
            let at =
                dates::parse(value, self.order()).map_err(|why| format!("\"{column}\" {why}"))?;
            if self.earliest(at) > self.now.plus(AHEAD_MAX) {
                return Err(format!("\"{column}\" is in the future: is its time zone right?"));
            }
            times.push((column, at));
        }
        let first = times.into_iter().min_by_key(|(_, at)| self.earliest(*at));
        Ok(first.or(self.issued_at.map(|at| ("--issued-at", FileTime::Exact(at)))))
    }

    fn expires_at(
        &self,
        cells: &[Cell<'_>],
        issued_at: Option<(&str, FileTime)>,
    ) -> Result<UnixMs, String> {
        let ends = filled(cells, &Field::ExpiresAt).map(|cell| self.time(cell));
        if let Some(end) = ends.collect::<Result<Vec<_>, _>>()?.into_iter().min() {
            return Ok(end);
        }
        let own = only(cells, &Field::Lifetime)?.map(|seconds| match seconds.parse() {
            Ok(seconds @ 1..=u32::MAX) => Ok(Duration::from_secs(seconds.into())),
            _ => Err("its lifetime is not a number of seconds above 0"),
        });
        let own = own.transpose()?;
        let lifetime = own.or(self.lifetime).filter(|lifetime| *lifetime != Duration::MAX);
        let Some(lifetime) = lifetime else { return Ok(NEVER) };
        let from = match issued_at {
            Some((column, at)) => self.exact(column, at)?,
            None if own.is_some() || self.columns.has(&Field::IssuedAt) => {
                return Err("it has a lifetime, but no time of issue: add --issued-at".to_owned());
            }
            None => self.now,
        };
        Ok(UnixMs(from.0.saturating_add(millis(lifetime))))
    }

    fn order(&self) -> Option<DateOrder> {
        self.date_order.or(self.columns.date_order)
    }

    fn time(&self, Cell { column, value, .. }: Cell<'_>) -> Result<UnixMs, String> {
        let at = dates::parse(value, self.order()).map_err(|why| format!("\"{column}\" {why}"))?;
        self.exact(column, at)
    }

    fn exact(&self, column: &str, at: FileTime) -> Result<UnixMs, String> {
        match at {
            FileTime::Local(_) if !self.utc => {
                Err(format!("\"{column}\" has no time zone: add --utc if it is in UTC"))
            }
            FileTime::Exact(at) | FileTime::Local(at) => Ok(at),
        }
    }

    fn earliest(&self, at: FileTime) -> UnixMs {
        match at {
            FileTime::Local(at) if !self.utc => at.minus(ZONE_MAX),
            FileTime::Exact(at) | FileTime::Local(at) => at,
        }
    }
}

fn filled<'a>(cells: &[Cell<'a>], field: &Field) -> impl Iterator<Item = Cell<'a>> {
    cells.iter().copied().filter(move |cell| cell.field == field && !cell.value.is_empty())
}

/// Returns the value of a field. Fails if the field's columns disagree.
fn only<'a>(cells: &[Cell<'a>], field: &Field) -> Result<Option<&'a str>, String> {
    let mut cells = filled(cells, field);
    let Some(Cell { column, value, .. }) = cells.next() else { return Ok(None) };
    let is_list =
        || value.starts_with('[') && serde_json::from_str::<serde_json::Value>(value).is_ok();
    match cells.find(|other| other.value != value).map(|other| other.column) {
        Some(other) if other == column => {
            Err(format!("\"{column}\" appears twice, with different values"))
        }
        Some(other) => Err(format!(
            "\"{column}\" and \"{other}\" differ, and either may be the {field}: add --column \
             {field}={column} or --column {field}={other}"
        )),
        None if !matches!(field, Field::Attribute(_)) && is_list() => {
            Err(format!("\"{column}\" is neither text nor number"))
        }
        None => Ok(Some(value)),
    }
}

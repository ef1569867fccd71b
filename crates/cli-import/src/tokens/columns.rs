//! Infers the meaning of each column from a scan of all rows.
//!
//! An unrecognized column that may hold a token's state or expiry stops the import until a flag
//! maps or ignores it. Otherwise revoked or expired tokens could become valid again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::dates::{self, DateOrder};
use super::frameworks::{self, Framework, Quirk};
use super::names::{self, Field, Meaning, Rank, plain};
use super::rows::Row;
use super::values;

/// The maximum number of columns. More suggests that data, such as tokens, is used as JSON keys.
const COLUMNS_MAX: usize = 2_000;

/// JSON with one of these words may contain a token's state.
const STATES_IN_JSON: [&str; 8] = [
    "revoked",
    "invalidated",
    "consumed",
    "redeemed",
    "deleted",
    "disabled",
    "\"used",
    "active\":",
];

/// The values of `--column` and `--ignore`.
#[derive(Debug, Default)]
pub struct Choices<'a> {
    pub columns: &'a [(Field, String)],
    pub ignored: &'a [String],
}

impl Choices<'_> {
    /// Whether these names are the header of a table with tokens.
    pub fn is_header(&self, names: &[String]) -> bool {
        let has_tokens = |name: &String| {
            matches!(self.meaning(name), Meaning::Field(Field::Token | Field::Digest, _))
        };
        names.iter().any(has_tokens) || frameworks::recognize(names).is_some()
    }

    fn meaning(&self, name: &str) -> Meaning {
        // Ignoring a column also ignores its nested members.
        let is_ignored = |ignored: &String| {
            let outer = name.match_indices('.').map(|(at, _)| &name[..at]);
            outer.chain([name]).any(|name| plain(name) == plain(ignored))
        };
        match self.columns.iter().find(|(_, column)| plain(column) == plain(name)) {
            Some((field, _)) => Meaning::Field(field.clone(), Rank::Chosen),
            None if self.ignored.iter().any(is_ignored) => Meaning::Harmless,
            None => names::meaning(name),
        }
    }
}

/// Statistics about one column, collected from all rows.
#[derive(Debug)]
struct Column {
    name: Arc<str>,
    meaning: Meaning,
    /// Whether a row also has a column whose name fits the same field better.
    is_outranked: bool,
    values: u64,
    /// The number of values that mean "refresh token".
    refresh_values: u64,
    has_dates: bool,
    /// Whether a value is a word like `revoked`, or JSON with such a member.
    has_states: bool,
    /// Whether any value is not 64 hexadecimal digits.
    has_no_hash: bool,
}

/// Collects column statistics from all rows of a file.
#[derive(Default)]
pub struct Survey {
    columns: Vec<Column>,
    places: HashMap<Arc<str>, usize>,
    rows: u64,
    orders: BTreeSet<DateOrder>,
}

/// The meanings of a file's columns.
#[derive(Default)]
pub struct Columns {
    pub fields: BTreeMap<Arc<str>, Field>,
    /// Columns that the import doesn't read.
    pub unused: BTreeSet<String>,
    /// Type columns that explicitly mark refresh tokens, so any other value means another type.
    pub marking: BTreeSet<Arc<str>>,
    pub framework: Option<&'static Framework>,
    /// Whether the file also contains access tokens, so that a row may have no refresh token.
    pub has_access_tokens: bool,
    /// The day/month order inferred from the file's dates.
    pub date_order: Option<DateOrder>,
}

impl Survey {
    pub fn add(&mut self, row: &Row, choices: &Choices<'_>) -> Result<(), String> {
        self.rows += 1;
        let mut places = Vec::with_capacity(row.cells.len());
        for (name, value) in &row.cells {
            let place = *self.places.entry(Arc::clone(name)).or_insert(self.columns.len());
            if place == self.columns.len() {
                self.columns.push(Column::new(name, choices.meaning(name)));
            }
            self.columns[place].add(value, &mut self.orders);
            if let Meaning::Field(field, rank) = &self.columns[place].meaning {
                places.push((place, field.group().clone(), *rank));
            }
        }
        for (place, field, rank) in places.iter().filter(|(_, field, _)| !field.is_state()) {
            // Keep additional expiry columns: they can only shorten a token's lifetime.
            let adds = |better: &Rank| *better == Rank::Chosen && *field == Field::ExpiresAt;
            let has_better = places
                .iter()
                .any(|(_, other, better)| other == field && better < rank && !adds(better));
            self.columns[*place].is_outranked |= has_better;
        }
        if self.columns.len() > COLUMNS_MAX {
            Err(format!("it has more than {COLUMNS_MAX} columns: write one row a token"))
        } else {
            Ok(())
        }
    }

    /// Maps columns to fields. If that is ambiguous, the error names the flag that resolves it.
    pub fn decide(self, choices: &Choices<'_>) -> Result<Columns, String> {
        let names: Vec<_> = self.columns.iter().map(|column| &*column.name).collect();
        let is_absent = |column: &str| !names.iter().any(|name| plain(name) == plain(column));
        if self.rows == 0 {
            return Ok(Columns::default());
        } else if let Some((field, column)) = choices.columns.iter().find(|it| is_absent(&it.1)) {
            return Err(format!("it has no column \"{column}\", which --column {field} names"));
        }
        let mut columns = Columns {
            framework: frameworks::recognize(&names),
            has_access_tokens: names
                .iter()
                .any(|name| ["accesstoken", "accesstokenvalue"].contains(&&*plain(name))),
            date_order: self.orders.first().copied().filter(|_| self.orders.len() == 1),
            ..Columns::default()
        };
        let mut unused = Vec::new();
        for column in &self.columns {
            match column.meaning_in(columns.framework, choices) {
                Meaning::Field(field, _) if !column.is_outranked => {
                    let is_marking = field == Field::Type && column.refresh_values > 0;
                    columns.marking.extend(is_marking.then(|| Arc::clone(&column.name)));
                    columns.fields.insert(Arc::clone(&column.name), field);
                }
                meaning => {
                    columns.has_access_tokens |= matches!(meaning, Meaning::Field(Field::Token, _));
                    columns
                        .unused
                        .extend((!column.name.is_empty()).then(|| column.name.to_string()));
                    unused.push((column, meaning));
                }
            }
        }
        self.check_tokens(&columns)?;
        unused.retain(|(column, meaning)| column.may_end_tokens(meaning, &columns, self.rows));
        let open: Vec<_> = unused.iter().map(|(column, _)| &*column.name).collect();
        let Some(first) = open.first() else { return Ok(columns) };
        Err(format!(
            "these columns may say which tokens have ended, and are not understood: \"{}\". Give \
             each a meaning with --column FIELD={first}, such as revoked, active, type or \
             expires_at, or leave it out with --ignore {first}",
            open.join("\", \"")
        ))
    }

    /// Checks that the file contains the tokens that clients present, or their SHA-256 digests.
    fn check_tokens(&self, columns: &Columns) -> Result<(), String> {
        let has_tokens = |column: &&Column| {
            columns.fields.get(&column.name).is_some_and(|field| *field.group() == Field::Token)
        };
        let tokens = self.columns.iter().find(has_tokens);
        if tokens.is_some_and(|it| matches!(it.meaning, Meaning::Field(_, Rank::Chosen))) {
            return Ok(());
        }
        match (columns.framework, tokens) {
            (Some(Framework { name, obstacle: Some(obstacle), .. }), _) => {
                Err(format!("it is a table of {name}. {obstacle}"))
            }
            (
                Some(Framework { name, quirk: Some(Quirk::EndlessAndPerhapsHashed), .. }),
                Some(Column { name: column, has_no_hash: false, values: 1.., .. }),
            ) => Err(format!(
                "it is a table of {name}, whose tokens look like SHA-256 hashes. If \
                 hash_token_secrets is on, add --column digest={column}. If not, add --column \
                 token={column}"
            )),
            (Some(Framework { name, quirk: Some(Quirk::EndsElsewhere), .. }), _)
                if self.columns.len() == 6 =>
            {
                Err(format!(
                    "it looks like a table of {name}, which keeps revocations in a second table. \
                 Export both with the query in docs/reference/import.md. If no token was revoked, \
                 add --column token=token"
                ))
            }
            (_, None) => {
                Err("it has no column \"token\" or \"digest\": add --column token=NAME".into())
            }
            _ => Ok(()),
        }
    }
}

impl Column {
    fn new(name: &Arc<str>, meaning: Meaning) -> Self {
        Self {
            name: Arc::clone(name),
            meaning,
            is_outranked: false,
            values: 0,
            refresh_values: 0,
            has_dates: false,
            has_states: false,
            has_no_hash: false,
        }
    }

    fn add(&mut self, value: &str, orders: &mut BTreeSet<DateOrder>) {
        if value.is_empty() {
            return;
        }
        self.values += 1;
        self.refresh_values += u64::from(values::is_refresh_type(value));
        match &self.meaning {
            Meaning::Field(Field::Token, _) => {
                self.has_no_hash |= value.len() != 64 || values::of_hash(value).is_err();
            }
            Meaning::Field(
                Field::ExpiresAt | Field::IssuedAt | Field::Revoked | Field::Expired,
                _,
            ) => {
                orders.extend(DateOrder::shown_by(value));
            }
            Meaning::Unknown => {
                let names_end = value.starts_with('{') && value.contains("\"exp");
                self.has_dates |= names_end || dates::is_date(value);
                let is_state = value.len() < 16 && values::status(value).flatten().is_some();
                let names_state = |name| value.to_ascii_lowercase().contains(name);
                self.has_states |= is_state
                    || value.starts_with(['{', '[']) && STATES_IN_JSON.into_iter().any(names_state);
            }
            _ => {}
        }
    }

    fn meaning_in(&self, framework: Option<&Framework>, choices: &Choices<'_>) -> Meaning {
        let name = plain(self.name.split('.').next().unwrap_or_default());
        let is_chosen = choices.ignored.iter().any(|it| plain(it) == name)
            || matches!(self.meaning, Meaning::Field(_, Rank::Chosen));
        let is_needed = name == "accesstokenid" && self.values > 0;
        match framework.filter(|_| !is_chosen) {
            Some(it) if it.harmless.contains(&&*name) => Meaning::Harmless,
            Some(Framework { quirk: Some(Quirk::NeedsAccessToken), .. }) if is_needed => {
                Meaning::Field(Field::Required, Rank::Usual)
            }
            _ => self.meaning.clone(),
        }
    }

    /// Returns whether this unused column may mark tokens as revoked or expired.
    fn may_end_tokens(&self, meaning: &Meaning, columns: &Columns, rows: u64) -> bool {
        let name = plain(&self.name);
        let is_detail = ["reason", "by", "byip", "byuser"].iter().any(|end| name.ends_with(end))
            || name.starts_with("reason");
        match meaning {
            Meaning::Telling if is_detail && columns.has(&Field::Revoked) => false,
            Meaning::Telling => self.values > 0,
            // A date that only some rows have may be a revocation time.
            Meaning::Unknown if self.has_dates => self.values < rows || !columns.has_expiry(),
            Meaning::Unknown => {
                // A refresh token may come from any grant.
                let has_types = (1..rows).contains(&self.refresh_values) && !name.contains("grant");
                self.has_states || has_types
            }
            Meaning::Field(..) | Meaning::Harmless => false,
        }
    }
}

impl Columns {
    pub fn has(&self, field: &Field) -> bool {
        self.fields.values().any(|own| own == field)
    }

    /// Whether a row without an expiry is a token that never expires.
    pub fn has_expiry(&self) -> bool {
        self.has(&Field::ExpiresAt) || self.has_quirk(Quirk::EndlessAndPerhapsHashed)
    }

    pub fn has_quirk(&self, quirk: Quirk) -> bool {
        self.framework.is_some_and(|framework| framework.quirk == Some(quirk))
    }
}

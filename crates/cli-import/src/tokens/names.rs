//! What the name of a column means, in any spelling: `client_id`, `clientId`, `Client ID`.

use std::fmt;

/// The meaning of a column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// The token's text.
    Token,
    /// The SHA-256 of the token's text.
    Digest,
    Subject,
    Client,
    Device,
    /// When the token expires.
    ExpiresAt,
    /// When the token was issued.
    IssuedAt,
    /// Seconds from its issue to its expiry.
    Lifetime,
    /// True or a time if it was revoked or spent.
    Revoked,
    /// True if it has expired, or when it does.
    Expired,
    /// Any text if it was spent, such as its successor.
    ReplacedBy,
    /// Empty if it has ended, such as the id of what it depends on.
    Required,
    /// False if it has ended.
    Active,
    /// A word such as `active` or `revoked`.
    Status,
    /// Whether it is a refresh token at all.
    Type,
    /// An attribute with this name.
    Attribute(String),
}

/// The fields as `--column` names them, and the usual names of their columns. Names are compared
/// without [`BEFORE`] and [`AFTER`], too.
const FIELDS: [(Field, &str, &str); 15] = [
    (Field::Token, "token", "token tokenvalue"),
    (Field::Digest, "digest", "digest sha256 hash tokenchecksum hashedtoken"),
    (
        Field::Subject,
        "subject",
        "subject sub user userid username subjectid accountid resourceownerid principalname",
    ),
    (Field::Client, "client", "client clientid appid applicationid registeredclientid"),
    (Field::Device, "device", "device deviceid"),
    (
        Field::ExpiresAt,
        "expires_at",
        "expires expire exp expiration expiry validuntil validto validtill validthrough validthru \
         validbefore activeuntil goodthrough goodthru notafter notvalidafter until end ends \
         absoluteexpiration absoluteexpiry",
    ),
    (Field::IssuedAt, "issued_at", "issued issue iat created create creation inserted"),
    (Field::Lifetime, "lifetime", ""),
    (
        Field::Revoked,
        "revoked",
        "revoked revocation revoke deleted deletion delete softdeleted removed disabled blocked \
         blacklisted denylisted invalidated invalid inactive deactivated canceled cancelled \
         terminated loggedout logout signedout compromised destroyed discarded used consumed \
         spent redeemed redemption replaced superseded",
    ),
    (Field::Expired, "expired", "expired ended"),
    (Field::ReplacedBy, "replaced_by", "replacedby replacedbytoken replacedbyid replacedbytokenid"),
    (Field::Required, "required", ""),
    (Field::Active, "active", "active enabled valid alive live current"),
    (Field::Status, "status", "status state"),
    (Field::Type, "type", "type kind tokentype tokenuse purpose context"),
];
const BEFORE: [&str; 7] = ["", "token", "is", "was", "has", "hasbeen", "date"];
const AFTER: [&str; 8] = ["at", "on", "date", "time", "datetime", "timestamp", "ts", "flag"];
const UNITS: [&str; 5] = ["utc", "ms", "millis", "unix", "epoch"];

/// Columns about the other tokens of a grant begin like this.
const OTHER_TOKENS: [&str; 6] =
    ["accesstoken", "idtoken", "oidcidtoken", "authorizationcode", "usercode", "devicecode"];
/// Columns that record the use of a token begin like this.
const OF_USE: [&str; 6] = ["last", "updated", "modified", "accessed", "authtime", "authenticated"];
/// Parts of names that speak of a state or an end.
const TELLING_PARTS: &str = "revok revoc expir delet invalid disabl blacklist denylist consumed \
    redeem status lifetime maxage logout loggedout signedout notbefore cancel terminat suspend \
    supersed deactiv inactiv successor nexttoken newtoken usecount canrefresh isloggedin revog \
    widerruf";
/// The same for what is also a part of harmless words.
const TELLING_WORDS: &str = "active valid validity state used spent enabled blocked locked banned \
    archived rotated replaced removed until till ttl exp nbf end ends ended dead deadline timeout \
    closed void voided del latest retired denied killed purged obsolete stale reused burned usable \
    uses child exchanged refreshed trashed aktiv actif activo ativo attivo gesperrt";
/// The same for whole names. Most are what databases call a computed column, which may be any test.
const TELLING_NAMES: [&str; 8] =
    ["column", "exists", "case", "bool", "coalesce", "allowed", "available", "tokenversion"];

/// How well a name fits its field. Of the columns of one row, only the best ones count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// `--column` names it.
    Chosen,
    /// Like `refresh_token` beside `token`, or `client_id` beside `application_id`.
    Exact,
    Usual,
}

/// What a name says about its column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Meaning {
    Field(Field, Rank),
    /// It is about another token, or about the token's use.
    Harmless,
    /// It speaks of a state or an end, in an unknown way.
    Telling,
    Unknown,
}

impl Field {
    /// Finds a field by the name that `--column` gives.
    pub fn parse(name: &str) -> Option<Self> {
        let listed = FIELDS.into_iter().find(|(_, own, _)| plain(own) == plain(name));
        listed.map(|(field, ..)| field).or_else(|| match meaning(name) {
            Meaning::Field(field, _) => Some(field),
            _ => None,
        })
    }

    /// The names for `--column`.
    pub fn all() -> String {
        FIELDS.map(|(_, name, _)| name).join(", ") + ", attribute.NAME"
    }

    /// Whether each column of this field can end a token, however many there are.
    pub fn is_state(&self) -> bool {
        use Field::{Active, Expired, ReplacedBy, Required, Revoked, Status, Type};
        matches!(self, Revoked | Expired | ReplacedBy | Required | Active | Status | Type)
    }

    /// The field whose columns compete with those of this one.
    pub fn group(&self) -> &Self {
        if *self == Self::Digest { &Self::Token } else { self }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, FIELDS.iter().find(|(field, ..)| field == self)) {
            (Self::Attribute(name), _) => write!(f, "attribute.{name}"),
            (_, listed) => f.write_str(listed.map_or("", |(_, name, _)| name)),
        }
    }
}

/// A name in small letters and digits alone.
pub fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Looks up the name of a column.
pub fn meaning(name: &str) -> Meaning {
    if let Some(attribute) = name.trim().strip_prefix("attribute.") {
        return Meaning::Field(Field::Attribute(attribute.to_owned()), Rank::Exact);
    }
    let plain = plain(name);
    let own = plain.strip_prefix("refresh");
    let found = match own.map(|rest| rest.trim_start_matches("token")) {
        Some("expiresin" | "ttl" | "lifetime") => Some(Field::Lifetime),
        // Spring keeps there whether the token was invalidated.
        Some("metadata") => Some(Field::Revoked),
        _ => listed(own.unwrap_or(&plain)),
    };
    let begins = |list: &[&str]| list.iter().any(|begin| plain.starts_with(begin));
    let is_exact = own.is_some() || ["subject", "sub", "client", "clientid"].contains(&&*plain);
    match found {
        Some(field) => Meaning::Field(field, if is_exact { Rank::Exact } else { Rank::Usual }),
        None if begins(&OTHER_TOKENS) => Meaning::Harmless,
        None if begins(&OF_USE) && !has_telling_part(&plain) => Meaning::Harmless,
        None if has_telling_part(&plain) || has_telling_word(name) => Meaning::Telling,
        None if TELLING_NAMES.contains(&&*plain) => Meaning::Telling,
        None => Meaning::Unknown,
    }
}

fn listed(plain: &str) -> Option<Field> {
    let without_unit = UNITS.iter().find_map(|unit| plain.strip_suffix(unit)).unwrap_or(plain);
    let stems = AFTER.iter().filter_map(|after| without_unit.strip_suffix(after));
    // Only times and states have such words around them: `user_date` is no user.
    let has_forms = |field: &Field| {
        field.is_state() && *field != Field::Type
            || [Field::ExpiresAt, Field::IssuedAt, Field::Digest].contains(field)
    };
    let forms: Vec<&str> = ([without_unit].into_iter().chain(stems))
        .flat_map(|stem| BEFORE.iter().filter_map(|before| stem.strip_prefix(before)))
        .collect();
    let is_named = |(field, _, names): &(Field, &str, &str)| {
        let fits = |name| name == plain || has_forms(field) && forms.contains(&name);
        names.split_whitespace().any(fits)
    };
    FIELDS.into_iter().find(is_named).map(|(field, ..)| field)
}

fn has_telling_part(plain: &str) -> bool {
    TELLING_PARTS.split_whitespace().any(|part| plain.contains(part))
}

fn has_telling_word(name: &str) -> bool {
    let humps = name.as_bytes().chunk_by(|a, b| !a.is_ascii_lowercase() || !b.is_ascii_uppercase());
    let mut words = humps.flat_map(|hump| hump.split(|byte| !byte.is_ascii_alphanumeric()));
    words.any(|word| {
        TELLING_WORDS.split_whitespace().any(|listed| word.eq_ignore_ascii_case(listed.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_understood_or_telling_in_every_usual_spelling() {
        for (want, names) in [
            ("token", "token,Refresh Token,refresh_token_value,refreshToken"),
            ("digest", "sha256,token_hash,refreshTokenSha256,token_checksum"),
            ("subject", "sub,User ID,resource_owner_id,principal_name"),
            ("expires_at", "exp,expiry_date,expires_on,valid_until,ExpirationDate,NotAfter"),
            ("expires_at", "refresh_token_expires_at,expiresAtUtc,date_expires,expire_time"),
            ("issued_at", "iat,created,CreationTime,date_created,refresh_token_issued_at"),
            ("lifetime", "refresh_expires_in,refreshTokenExpiresIn"),
            ("revoked", "revoked,IsRevoked,revoked_at,RevocationDate,deleted_on,is_used,used_at"),
            ("revoked", "ConsumedTime,refresh_token_revoked_at,refresh_token_metadata,REVOKED"),
            ("expired", "is_expired,expired_at"),
            ("active", "active,isActive,is_valid,enabled"),
            ("status", "Status,token_state"),
            ("type", "Type,token_type"),
            ("Harmless", "access_token_expires_at,last_used_at,updated,lastActive"),
            ("Telling", "rotated_at,expires_in,ttl,meta.revoked,not_revoked,lifecycleState"),
            (
                "Telling",
                "idle_expires_at,last_revoked,first_used_at,valid_from,userstatus,?column?",
            ),
            ("Unknown", "current_ip"),
            ("Unknown", "id,scope,consumer_key,real_estate,user_agent,interactive,user_date"),
        ] {
            for name in names.split(',') {
                let found = match meaning(name) {
                    Meaning::Field(field, _) => field.to_string(),
                    other => format!("{other:?}"),
                };
                assert_eq!(found, want, "{name}");
            }
        }
    }
}

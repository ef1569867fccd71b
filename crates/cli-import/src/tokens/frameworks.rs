//! Recognizes the token tables of frameworks that need special handling.

use super::names::plain;

/// A framework's table.
pub struct Framework {
    pub name: &'static str,
    /// The space-separated column names that identify the table.
    marks: &'static str,
    /// Columns that look like a refresh token's state or expiry, but are not.
    pub harmless: &'static [&'static str],
    /// Explains why the tokens can't be imported directly, and what to do instead.
    pub obstacle: Option<&'static str>,
    pub quirk: Option<Quirk>,
}

/// A framework-specific property of refresh tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Tokens never expire, and a setting decides whether they are stored hashed.
    EndlessAndPerhapsHashed,
    /// Tokens are blobs, which databases export as hexadecimal digits.
    Blobs,
    /// A refresh token ends when its access token is deleted.
    NeedsAccessToken,
    /// Revocations are stored in a second table.
    EndsElsewhere,
}

const PLAIN: Framework =
    Framework { name: "", marks: "", harmless: &[], obstacle: None, quirk: None };

static FRAMEWORKS: [Framework; 10] = [
    Framework {
        name: "Simple JWT",
        marks: "id jti token userid createdat expiresat",
        quirk: Some(Quirk::EndsElsewhere),
        ..PLAIN
    },
    Framework {
        name: "django-oauth-toolkit",
        marks: "token accesstokenid applicationid userid revoked",
        quirk: Some(Quirk::NeedsAccessToken),
        ..PLAIN
    },
    Framework {
        name: "Doorkeeper",
        marks: "token refreshtoken resourceownerid expiresin revokedat",
        harmless: &["expiresin"],
        quirk: Some(Quirk::EndlessAndPerhapsHashed),
        ..PLAIN
    },
    Framework {
        name: "Spring Authorization Server",
        marks: "registeredclientid principalname refreshtokenvalue",
        harmless: &["state", "attributes"],
        quirk: Some(Quirk::Blobs),
        ..PLAIN
    },
    Framework {
        name: "Authlib",
        marks: "accesstoken refreshtoken accesstokenrevokedat refreshtokenrevokedat",
        harmless: &["expiresin"],
        ..PLAIN
    },
    Framework {
        name: "Laravel Passport",
        marks: "id accesstokenid revoked expiresat",
        obstacle: Some(
            "Its clients hold encrypted tokens, and the table has only their ids. Let your server \
             decrypt a token and present its refresh_token_id, and import the ids with the query \
             in docs/reference/import.md. Or let Passport serve these tokens until they expire",
        ),
        ..PLAIN
    },
    Framework {
        name: "Spring Security OAuth",
        marks: "tokenid token authentication",
        obstacle: Some(
            "It contains serialized Java objects, and MD5 hashes of the tokens. Read it with \
             JdbcTokenStore, and write token, subject, client and expires_at into a file",
        ),
        ..PLAIN
    },
    Framework {
        name: "Ory Hydra",
        marks: "signature requestid requestedat clientid",
        obstacle: Some(
            "It contains only the tokens' HMAC signatures. Let Hydra serve these tokens until they \
             expire, and create a family for each user at the next refresh",
        ),
        ..PLAIN
    },
    Framework {
        name: "Duende IdentityServer",
        marks: "key type subjectid clientid creationtime",
        obstacle: Some(
            "Its keys are hashes of the token and its type, not of the token. Let your server \
             present TOKEN:refresh_token, and add --column digest=Key",
        ),
        ..PLAIN
    },
    Framework {
        name: "OpenIddict",
        marks: "referenceid payload status subject",
        obstacle: Some(
            "Its tokens are encrypted and not in the table, unless you use reference refresh \
             tokens. If you do, add --column digest=ReferenceId. Otherwise let OpenIddict serve \
             these tokens until they expire",
        ),
        ..PLAIN
    },
];

/// Recognizes a table by the names of its columns.
pub fn recognize(names: &[impl AsRef<str>]) -> Option<&'static Framework> {
    let names: Vec<String> = names.iter().map(|name| plain(name.as_ref())).collect();
    let has = |name: &str| names.iter().any(|own| own == name);
    let has_tokens = has("token") || has("refreshtoken") || has("digest");
    FRAMEWORKS.iter().find(|it| {
        let names_token = it.marks.split(' ').any(|mark| mark == "token");
        // An otherwise unsupported table is importable if the export query added a token column.
        it.marks.split(' ').all(has) && (it.obstacle.is_none() || names_token || !has_tokens)
    })
}

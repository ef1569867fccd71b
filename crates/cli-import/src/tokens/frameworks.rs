//! Recognizes the token tables of frameworks that need special handling.

use super::names::normalize;

/// Describes the token table of an OAuth framework: how to recognise it, and how to import it.
pub struct Framework {
    pub name: &'static str,
    /// The columns that a table must all have to be recognised, separated by spaces. Names here and
    /// in `ignored_columns` are in the form that [`normalize`] returns: `userid` for `user_id`.
    signature: &'static str,
    /// Columns that look like a refresh token's state or expiry, but are not.
    pub ignored_columns: &'static [&'static str],
    /// Explains why the tokens can't be imported directly, and what to do instead.
    pub unsupported_reason: Option<&'static str>,
    pub quirk: Option<FrameworkQuirk>,
}

/// A framework-specific property of refresh tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameworkQuirk {
    /// The framework's tokens never expire. Depending on the framework's configuration, its table
    /// holds either the tokens or their hashes.
    NonExpiringMaybeHashed,
    /// Tokens are blobs, which databases export as hexadecimal digits.
    Blobs,
    /// A refresh token is valid only while its row refers to an access token. An empty
    /// `access_token_id` means that the refresh token was revoked.
    NeedsAccessToken,
    /// Revocations are stored in a second table.
    SeparateRevocationTable,
}

const DEFAULTS: Framework = Framework {
    name: "",
    signature: "",
    ignored_columns: &[],
    unsupported_reason: None,
    quirk: None,
};

static FRAMEWORKS: [Framework; 10] = [
    Framework {
        name: "Simple JWT",
        signature: "id jti token userid createdat expiresat",
        quirk: Some(FrameworkQuirk::SeparateRevocationTable),
        ..DEFAULTS
    },
    Framework {
        name: "django-oauth-toolkit",
        signature: "token accesstokenid applicationid userid revoked",
        quirk: Some(FrameworkQuirk::NeedsAccessToken),
        ..DEFAULTS
    },
    Framework {
        name: "Doorkeeper",
        signature: "token refreshtoken resourceownerid expiresin revokedat",
        ignored_columns: &["expiresin"],
        quirk: Some(FrameworkQuirk::NonExpiringMaybeHashed),
        ..DEFAULTS
    },
    Framework {
        name: "Spring Authorization Server",
        signature: "registeredclientid principalname refreshtokenvalue",
        ignored_columns: &["state", "attributes"],
        quirk: Some(FrameworkQuirk::Blobs),
        ..DEFAULTS
    },
    Framework {
        name: "Authlib",
        signature: "accesstoken refreshtoken accesstokenrevokedat refreshtokenrevokedat",
        ignored_columns: &["expiresin"],
        ..DEFAULTS
    },
    Framework {
        name: "Laravel Passport",
        signature: "id accesstokenid revoked expiresat",
        unsupported_reason: Some(
            "Its clients hold encrypted tokens, and the table has only their ids. Let your server \
             decrypt a token and present its refresh_token_id, and import the ids with the query \
             in docs/reference/import.md. Or let Passport serve these tokens until they expire",
        ),
        ..DEFAULTS
    },
    Framework {
        name: "Spring Security OAuth",
        signature: "tokenid token authentication",
        unsupported_reason: Some(
            "It contains serialized Java objects, and MD5 hashes of the tokens. Read it with \
             JdbcTokenStore, and write token, subject, client and expires_at into a file",
        ),
        ..DEFAULTS
    },
    Framework {
        name: "Ory Hydra",
        signature: "signature requestid requestedat clientid",
        unsupported_reason: Some(
            "It contains only the tokens' HMAC signatures. Let Hydra serve these tokens until they \
             expire, and create a family for each user at the next refresh",
        ),
        ..DEFAULTS
    },
    Framework {
        name: "Duende IdentityServer",
        signature: "key type subjectid clientid creationtime",
        unsupported_reason: Some(
            "Its keys are hashes of the token and its type, not of the token. Let your server \
             present TOKEN:refresh_token, and add --column digest=Key",
        ),
        ..DEFAULTS
    },
    Framework {
        name: "OpenIddict",
        signature: "referenceid payload status subject",
        unsupported_reason: Some(
            "Its tokens are encrypted and not in the table, unless you use reference refresh \
             tokens. If you do, add --column digest=ReferenceId. Otherwise let OpenIddict serve \
             these tokens until they expire",
        ),
        ..DEFAULTS
    },
];

/// Recognizes a table by the names of its columns.
pub fn recognize(names: &[impl AsRef<str>]) -> Option<&'static Framework> {
    let names: Vec<String> = names.iter().map(|name| normalize(name.as_ref())).collect();
    let has_column = |name: &str| names.iter().any(|column| column == name);
    let has_token_column =
        has_column("token") || has_column("refreshtoken") || has_column("digest");

    FRAMEWORKS.iter().find(|framework| {
        let signature_has_token = framework.signature.split(' ').any(|column| column == "token");
        // Don't report a table as unsupported if the export query has added a token column to it,
        // because the tokens can then be imported.
        let has_added_tokens = has_token_column && !signature_has_token;
        if framework.unsupported_reason.is_some() && has_added_tokens {
            return false;
        }
        framework.signature.split(' ').all(has_column)
    })
}

//! Story commands for identities, OAuth clients, member names, audit logs and other administration.

use std::sync::Arc;

use jeton_core::command::{
    DeleteTenant, EraseSubject, KeyMaterial, NameMember, NoteAudit, Operation, SetIdentity,
    SetLocalChecks, SetOauthClient,
};
use jeton_core::identity::{ApiKey, Grant, Identity, KeyHash, Role};
use jeton_core::ids::{ClientId, IdentityName, Mac, RecordKind, SubjectId, TenantId, UnixMs};
use jeton_core::oauth_client::{OauthClient, OauthKind, Reach};
use jeton_core::personal_data::SubjectCursor;

use super::words::StoryCommand;

/// Parses an administrative operation. Returns `None` for other commands.
pub fn parse_operation(words: &StoryCommand, tenant: &TenantId) -> Option<Operation> {
    Some(match words.verb() {
        "identity" => Operation::SetIdentity(Box::new(SetIdentity {
            name: IdentityName::new(words.noun()).unwrap(),
            identity: words.get("gone").is_none().then(|| parse_identity(words)),
            version: words.number("version").unwrap_or_default(),
        })),
        "oauth-client" => Operation::SetOauthClient(Box::new(SetOauthClient {
            tenant: tenant.clone(),
            id: ClientId::new(words.noun()).unwrap(),
            client: words.get("gone").is_none().then(|| parse_oauth_client(words)),
            version: words.number("version").unwrap_or_default(),
        })),
        "delete-tenant" => Operation::DeleteTenant(DeleteTenant {
            tenant: tenant.clone(),
            rows_max: words.number("rows").unwrap_or(1_000) as u32,
        }),
        "erase" => Operation::EraseSubject(Box::new(EraseSubject {
            tenant: tenant.clone(),
            subject: SubjectId::new(words.noun()).unwrap(),
            place: words.get("place").map(|_| SubjectCursor::default()),
            rows_max: 1_000,
        })),
        "local-checks" => Operation::SetLocalChecks(parse_local_checks(words)),
        "member" => Operation::NameMember(NameMember {
            member: words.noun().parse().unwrap(),
            name: words.get("name").map(Arc::from),
        }),
        "audit" => Operation::NoteAudit(NoteAudit {
            node: words.noun().parse().unwrap(),
            key: chain_key(words.number("key").unwrap_or_default()),
            sequence: words.number("lines").unwrap(),
            code: Mac([words.number("lines").unwrap() as u8; 16]),
        }),
        _ => return None,
    })
}

/// Derives the key of an audit chain from a number.
fn chain_key(number: u64) -> KeyMaterial {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&number.to_be_bytes());
    KeyMaterial(key)
}

/// Parses `roles=auth-server:acme,operator certificates=web.example keys=one,two`.
fn parse_identity(words: &StoryCommand) -> Identity {
    let list_argument = |name: &str| words.get(name).into_iter().flat_map(|text| text.split(','));
    let parse_grant = |text: &str| {
        let (role, tenant) = text.split_once(':').unwrap_or((text, ""));
        let role = Role::ALL.into_iter().find(|known| known.name() == role).unwrap();
        Grant { role, tenant: TenantId::new(tenant).ok() }
    };

    Identity {
        certificates: list_argument("certificates").map(Arc::from).collect(),
        keys: parse_api_keys(list_argument("keys")),
        grants: list_argument("roles").map(parse_grant).collect(),
    }
}

/// Builds API keys, numbered from 1, whose hashes are the given texts padded with zeros.
fn parse_api_keys<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<ApiKey> {
    let key = |(number, text): (u32, &str)| {
        let mut hash = [0; 32];
        hash[..text.len()].copy_from_slice(text.as_bytes());
        ApiKey { number, hash: KeyHash(hash), made_at: UnixMs(1), ends_at: None }
    };
    (1..).zip(texts).map(key).collect()
}

/// Parses `kind=public revoke=own introspect=any access=at secrets=one`. Any other `kind` is the
/// audience of a resource server.
fn parse_oauth_client(words: &StoryCommand) -> OauthClient {
    let parse_reach = |name: &str| words.get(name).and_then(Reach::named).unwrap_or_default();
    let secrets = words.get("secrets").into_iter().flat_map(|text| text.split(','));

    OauthClient {
        kind: match words.get("kind") {
            None => OauthKind::Confidential,
            Some("public") => OauthKind::Public,
            Some(audience) => OauthKind::ResourceServer { audience: audience.into() },
        },
        revoke: parse_reach("revoke"),
        introspect: parse_reach("introspect"),
        access_token_kind: words.get("access").map(|kind| RecordKind::new(kind).unwrap()),
        secrets: parse_api_keys(secrets),
    }
}

/// Parses `off`, `add kinds=a`, `on kinds=a,b` or `on count=65`.
fn parse_local_checks(words: &StoryCommand) -> SetLocalChecks {
    let named_kinds =
        words.get("kinds").into_iter().flat_map(|all| all.split(',')).map(str::to_owned);
    let numbered_kinds = (0..words.number("count").unwrap_or(0)).map(|number| number.to_string());
    let mut kinds = named_kinds.chain(numbered_kinds).map(|name| RecordKind::new(&name).unwrap());

    match words.noun() {
        "on" => SetLocalChecks::On(kinds.collect()),
        "add" => SetLocalChecks::AddKind(kinds.next().unwrap()),
        _ => SetLocalChecks::Off,
    }
}

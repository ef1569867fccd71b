//! Tests that the nodes' data files and logs contain no tokens, codes or client secrets.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use jeton_client::{
    Consumed, Consumption, Cut, NewFamily, NewRecord, OpaqueToken, RecordKind, RecordSecret,
    RefreshToken, Rotation, Tenant, digest,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::world::{CALL_TIMEOUT, CLIENT, TestWorld, rotate_context};

/// The secret of the OAuth client `web` in [`OAUTH_CLIENTS`].
const OAUTH_SECRET: &str = "web-secret-0123456789abcdef";
/// The value of `--gateway-clients` on every node.
const OAUTH_CLIENTS: &str = "[{ id = \"web\", tenant = \"acme\", revoke = \"own\", introspect = \
    \"own\", secret_sha256 = \
    \"c96d2e36ea6e85281f3a009aca5fb1de0efeda42381c9068f4dbc9528e0541d7\" }]";

/// Sends a token to an OAuth endpoint, and returns the raw HTTP response.
async fn post_token(world: &TestWorld, path: &str, token: &str) -> Result<String> {
    let body = format!("token={token}&client_id=web&client_secret={OAUTH_SECRET}");
    let request = format!(
        "POST /oauth2/{path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Type: \
         application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );

    let mut stream = TcpStream::connect(&world.cluster.endpoints()[1]).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    timeout(CALL_TIMEOUT, stream.read_to_string(&mut response)).await??;
    Ok(response)
}

/// The byte offset of the secret in a base64-decoded refresh token. The secret follows the version,
/// the key id, the tenant tag, the family id and the generation.
const SECRET_OFFSET: usize = 1 + 2 + 4 + 16 + 8;

/// Returns a search pattern for each form in which a token could leak.
fn leak_patterns(token: &RefreshToken) -> Vec<Vec<u8>> {
    let token_text = token.expose();
    let text = token_text.expose().as_bytes();
    // Skip the prefix `jrt_`.
    let body = &text[4..];
    let token_bytes = decode_base64url(body);
    let secret = &token_bytes[SECRET_OFFSET..SECRET_OFFSET + 32];
    let hex = jeton_core::text::hex::encode(secret);

    // Also search for parts of the secret, because half a secret is a leak, too. Characters 44..80
    // of the base64 text encode only bytes of the secret.
    vec![text.to_vec(), body[44..80].to_vec(), secret[..16].to_vec(), hex.into_bytes()]
}

fn decode_base64url(text: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut bytes = Vec::new();
    let mut buffer = 0_u32;
    let mut bits = 0;
    for character in text {
        let value = ALPHABET.iter().position(|known| known == character).expect("base64url");
        buffer = buffer << 6 | value as u32;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push((buffer >> bits) as u8);
        }
    }
    bytes
}

fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut file_paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            file_paths.extend(list_files(&path)?);
        } else {
            file_paths.push(path);
        }
    }
    Ok(file_paths)
}

/// Search patterns indexed by their first four bytes, so that one pass over a file finds them all.
struct PatternSet(HashMap<[u8; 4], Vec<Vec<u8>>>);

impl PatternSet {
    fn new(needles: impl Iterator<Item = Vec<u8>>) -> Self {
        let mut by_start: HashMap<[u8; 4], Vec<Vec<u8>>> = HashMap::new();
        for needle in needles {
            let start = [needle[0], needle[1], needle[2], needle[3]];
            by_start.entry(start).or_default().push(needle);
        }
        Self(by_start)
    }

    fn is_match(&self, haystack: &[u8]) -> bool {
        let starts = haystack.windows(4).enumerate();
        starts.filter_map(|(offset, start)| Some((offset, self.0.get(start)?))).any(
            |(offset, needles)| needles.iter().any(|needle| haystack[offset..].starts_with(needle)),
        )
    }
}

/// The texts that must not leak: opaque tokens, authorization codes, and the plaintext of sealed
/// values.
const OPAQUE_TOKENS: [&str; 2] =
    ["dump-opaque-refresh-7f2a91c4d5", "dump-opaque-successor-0b8e6d3f"];
const CODES: [&str; 2] = ["dump-code-used-5d0c7e2f9a8b", "dump-code-unused-1e6f4c3d8b"];
const SEALED_PLAINTEXTS: [&str; 2] =
    ["dump-sealed-of-the-used-code", "dump-sealed-of-the-other-code"];

/// Stores the opaque tokens, codes and sealed values in the cluster, and uses some of them.
async fn store_secrets(world: &TestWorld, tenant: &Tenant) -> Result<()> {
    let [first, second] = OPAQUE_TOKENS.map(|text| OpaqueToken::new(text).expect("long enough"));
    tenant.create_opaque_family(NewFamily::new("alice", CLIENT), &first, CALL_TIMEOUT).await?;
    tenant.rotate_opaque(&first, &second, rotate_context(), CALL_TIMEOUT).await?;
    post_token(world, "introspect", OPAQUE_TOKENS[1]).await?;

    let kind = RecordKind::new("code")?;
    for (code, value) in CODES.into_iter().zip(SEALED_PLAINTEXTS) {
        let key = digest(code);
        let sealed = tenant.seal_value(&kind, key, value, &[RecordSecret::new(code)])?;
        let new = NewRecord::new("code", key).create_only().lifetime(CALL_TIMEOUT).value(sealed);
        tenant.put_record(new, CALL_TIMEOUT).await?;
    }

    let consumed = tenant.consume(Consumption::new("code", digest(CODES[0])), CALL_TIMEOUT).await?;
    let Consumed::First { record, .. } = consumed else { anyhow::bail!("the code was refused") };
    let secret = RecordSecret::new(CODES[0]);
    let decrypted_value = tenant.open_value(&kind, digest(CODES[0]), &record.value, &secret)?;
    ensure!(decrypted_value[..] == *SEALED_PLAINTEXTS[0].as_bytes(), "the decrypted value differs");
    Ok(())
}

#[tokio::test]
async fn data_files_and_logs_contain_no_secrets() -> Result<()> {
    let filter = "debug,sled=info,h2=info,hyper=info";
    let flags = ["--log-filter", filter, "--gateway-clients", OAUTH_CLIENTS];
    let mut world = TestWorld::new(&flags).await?;
    let tenant = world.tenant()?;

    let mut tokens = Vec::new();
    for family in world.create_families("alice", 3).await? {
        let mut token = family.token;
        tokens.push(token.clone());
        for _ in 0..6 {
            let Rotation::Rotated(next) =
                tenant.rotate(&token, rotate_context(), CALL_TIMEOUT).await?
            else {
                anyhow::bail!("the current token did not rotate");
            };
            token = next.token;
            tokens.push(token.clone());
        }

        // Replay a rotation, so that a sealed successor passes through the nodes, too.
        tenant.rotate(&tokens[tokens.len() - 2].clone(), rotate_context(), CALL_TIMEOUT).await?;
    }
    store_secrets(&world, &tenant).await?;

    // The OAuth endpoints receive complete tokens and the client secret.
    for (path, token) in [("introspect", &tokens[1]), ("revoke", &tokens[20])] {
        let token_text = token.expose();
        let response = post_token(&world, path, token_text.expose()).await?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
        ensure!(!response.contains("jrt_"), "{path} repeats the token");
    }
    tenant.revoke_token(&tokens[0], crate::world::CLIENT, CALL_TIMEOUT).await?;
    tenant.revoke_where(Cut::of_subject("alice"), CALL_TIMEOUT).await?;

    for node in 0..world.cluster.len() {
        // Write a checkpoint and a base file, so that the search covers both formats.
        world.cluster.client(node)?.admin().checkpoint(true, CALL_TIMEOUT).await?;
    }
    let dir = world.cluster.dir().to_owned();
    world.cluster.stop_all(CALL_TIMEOUT).await?;

    let files = list_files(&dir)?;
    let names: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();
    ensure!(names.iter().any(|name| name.contains("base")), "no base file among {names:?}");

    let secret = OAUTH_SECRET.as_bytes().to_vec();
    let texts = [OPAQUE_TOKENS, CODES, SEALED_PLAINTEXTS].concat();
    let texts = texts.iter().map(|text| text.as_bytes().to_vec());
    let secrets =
        PatternSet::new(tokens.iter().flat_map(leak_patterns).chain([secret]).chain(texts));

    // Make sure that the search works at all: it must find the subject `alice`, which the files are
    // known to contain.
    let subject = PatternSet::new([b"alice".to_vec()].into_iter());

    let mut searched = 0;
    let mut found_subject = false;
    for path in &files {
        let bytes = std::fs::read(path)?;
        // Skip the zeros at the end of a preallocated file.
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        searched += end;
        ensure!(!secrets.is_match(&bytes[..end]), "a token is in {}", path.display());
        found_subject |= subject.is_match(&bytes[..end]);
    }

    ensure!(searched > 10_000, "only {searched} bytes were searched");
    ensure!(found_subject, "the search is broken: it did not find the subject");
    Ok(())
}

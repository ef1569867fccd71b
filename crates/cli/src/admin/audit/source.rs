//! Reads lines of audit logs from files or from the members.

use std::fmt;
use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use jeton_client::Error;
use jeton_client::admin::{Admin, AuditLine};
use jeton_core::audit::ChainId;
use jeton_core::ids::Mac;
use jeton_core::text::hex;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::exit::UsageError;

/// The text that precedes a line's MAC.
const MAC_PREFIX: &[u8] = b",\"jeton.code\":\"";
/// The beginning of an encrypted line.
const ENCRYPTED_LINE_PREFIX: &[u8] = b"{\"jeton.sealed\":";
/// The magic numbers at the start of gzip and zstd files.
const COMPRESSION_MAGICS: [&[u8]; 2] = [&[0x1f, 0x8b], &[0x28, 0xb5, 0x2f, 0xfd]];
/// The byte-order mark that some editors write.
const UTF8_BOM: &[u8] = &[0xef, 0xbb, 0xbf];

/// A place from which to read audit lines: a local file, or a running member.
pub enum LogSource {
    File(PathBuf),
    /// The log of a member, with its node id and client address.
    Member(u64, String),
}

impl fmt::Display for LogSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => file.display().fmt(f),
            Self::Member(node, address) => write!(f, "node {node} at {address}"),
        }
    }
}

/// Returns `files` as log sources, or all members if `files` is empty.
pub async fn resolve(
    connection: &ConnectionFlags,
    admin: &Admin,
    files: Vec<PathBuf>,
) -> anyhow::Result<Vec<LogSource>> {
    if !files.is_empty() {
        return Ok(files.into_iter().map(LogSource::File).collect());
    }

    let members = admin.status(connection.timeout).await?.members;
    anyhow::ensure!(!members.is_empty(), "the node has just started, and knows no members yet");
    Ok(members
        .into_iter()
        .map(|member| LogSource::Member(member.node_id, member.client_address))
        .collect())
}

impl LogSource {
    /// Calls `on_line` with the 1-based number and the text of each non-empty line, without its
    /// line ending.
    pub async fn for_each_line(
        &self,
        connection: &ConnectionFlags,
        mut on_line: impl FnMut(u64, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut line_number = 0;
        let handle_line = |line: &[u8]| {
            line_number += 1;
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            let line =
                if line_number == 1 { line.strip_prefix(UTF8_BOM).unwrap_or(line) } else { line };

            if line_number == 1 && COMPRESSION_MAGICS.iter().any(|magic| line.starts_with(magic)) {
                let message = format!("{self} is compressed: unpack it first");
                return Err(UsageError::error(message));
            }
            if line.starts_with(ENCRYPTED_LINE_PREFIX) && matches!(self, Self::File(_)) {
                let message = format!("{self} is encrypted: leave it out to ask its node");
                return Err(UsageError::error(message));
            }

            if line.is_empty() { Ok(()) } else { on_line(line_number, line) }
        };

        match self {
            Self::File(file) => read_file(file, handle_line),
            Self::Member(_, address) => read_from_member(connection, address, handle_line).await,
        }
    }
}

/// Passes each line of a file to `handle_line`, without its line feed.
fn read_file(
    file: &Path,
    mut handle_line: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let open_result = OpenOptions::new().read(true).open(file);
    let mut reader = BufReader::new(open_result.with_context(|| file.display().to_string())?);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        handle_line(line.strip_suffix(b"\n").unwrap_or(&line))?;
        line.clear();
    }
    Ok(())
}

/// Downloads a node's audit log, and passes each line to `handle_line`, without its line feed.
async fn read_from_member(
    connection: &ConnectionFlags,
    address: &str,
    mut handle_line: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let admin = connect::client(&connection.with_endpoint(address)).await?.admin();
    let mut chunks = match admin.audit_log(connection.timeout).await {
        // Keep only the error's cause, because the calling function adds the node's
        // name to the message.
        Err(Error::Unavailable { why }) => {
            bail!("{}", why.split_once(": ").map_or(&*why, |(_, reason)| reason))
        }
        chunks => chunks?,
    };

    // A chunk may end in the middle of a line, so buffer the incomplete rest.
    let mut buffer: Vec<u8> = Vec::new();
    while let Some(chunk) = chunks.next().await? {
        buffer.extend_from_slice(&chunk);
        let complete_len =
            buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |offset| offset + 1);
        for line in buffer[..complete_len].split_inclusive(|byte| *byte == b'\n') {
            handle_line(line.strip_suffix(b"\n").unwrap_or(line))?;
        }
        buffer.drain(..complete_len);
    }

    if !buffer.is_empty() {
        handle_line(&buffer)?;
    }
    Ok(())
}

/// The fields of an audit line that verification needs.
pub struct ParsedLine {
    /// What the cluster needs to verify the line: its chain id, its SHA-256 and its MAC.
    pub line: AuditLine,
    pub sequence: Option<u64>,
    /// The MAC of the previous line.
    pub previous_mac: Option<Mac>,
    /// The sequence number of the last line that the node has deleted under its retention settings.
    /// `None` unless this line reports such a deletion.
    pub removed_through: Option<u64>,
}

/// The JSON fields from which a [`ParsedLine`] is built.
#[derive(Deserialize)]
struct ChainFields {
    #[serde(rename = "event.sequence")]
    sequence: Option<u64>,
    #[serde(rename = "jeton.chain")]
    chain: String,
    /// The MAC of the previous line, in hexadecimal.
    #[serde(rename = "jeton.after")]
    after: Option<String>,
    #[serde(rename = "event.action")]
    action: Option<String>,
    #[serde(rename = "event.outcome")]
    outcome: Option<String>,
    #[serde(rename = "jeton.count")]
    count: Option<u64>,
}

impl ParsedLine {
    /// Parses an audit line. Returns `None` if it is malformed.
    pub fn parse(line: &[u8]) -> Option<Self> {
        // The MAC is the line's last JSON field, and covers all bytes before it.
        let offset = line.windows(MAC_PREFIX.len()).rposition(|part| part == MAC_PREFIX)?;
        let mac_hex = line[offset + MAC_PREFIX.len()..].strip_suffix(b"\"}")?;
        let mac = hex::decode_array(std::str::from_utf8(mac_hex).ok()?).map(Mac)?;

        let fields: ChainFields = serde_json::from_slice(line).ok()?;
        let chain = hex::decode_array(&fields.chain).map(ChainId)?;
        let line = AuditLine { chain, sha256: Sha256::digest(&line[..offset]).into(), code: mac };
        let previous_mac =
            fields.after.and_then(|previous_mac| hex::decode_array(&previous_mac)).map(Mac);

        // Require the outcome "success". A caller could get a line with this action logged by
        // calling a method named `RemoveAuditLines`, but nodes always refuse such a call.
        let is_removal = fields.action.as_deref() == Some("RemoveAuditLines")
            && fields.outcome.as_deref() == Some("success");
        // In a removal line, `count` is the sequence number of the last deleted line, which must
        // precede this line.
        let removed_through = if is_removal
            && let Some(last_removed) = fields.count
            && let Some(sequence) = fields.sequence
            && last_removed < sequence
        {
            Some(last_removed)
        } else {
            None
        };
        Some(Self { line, sequence: fields.sequence, previous_mac, removed_through })
    }
}

//! The seed corpus: golden files and archived data directories of other tests, and the examples of
//! the manual.

#![allow(clippy::disallowed_methods)] // the seeds are read from the real source tree

use std::path::{Path, PathBuf};
use std::process::Command;

use jeton_core::backup::{self, BackupHeader};
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::text::hex;
use jeton_server::{Config, fuzzing};
use jeton_storage::state::write_backup;

use crate::files::disk_with_file;

fn path_in_crates(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates").join(name)
}

fn read_text(name: &str) -> String {
    std::fs::read_to_string(path_in_crates(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Reads a golden file of the state machine, in which each line has a name and a value. Returns
/// both hex-decoded. A name that is not hexadecimal is returned as empty.
pub fn read_golden_file(name: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let text = read_text(&format!("core/tests/golden/{name}"));
    let lines = text.lines().filter_map(|line| line.rsplit_once(' '));
    let decode_hex = |text: &str| hex::decode(text);
    lines
        .map(|(name, value)| {
            (decode_hex(name).unwrap_or_default(), decode_hex(value).expect("hex"))
        })
        .collect()
}

/// Extracts the files of a tar archive whose paths contain `pattern`.
fn extract_files(archive: &str, pattern: &str) -> Vec<Vec<u8>> {
    let run_tar = |options: &[&str]| {
        let output =
            Command::new("tar").args(options).arg("-f").arg(path_in_crates(archive)).output();
        output.expect("tar runs").stdout
    };

    let listing = String::from_utf8(run_tar(&["-tz"])).expect("file names should be UTF-8");
    let files = listing.lines().filter(|name| name.contains(pattern));
    files.map(|name| run_tar(&["-xzO", name])).collect()
}

pub fn tokens() -> Vec<Vec<u8>> {
    let golden = read_text("core/tests/golden/token-1.txt");
    let tokens = golden.split_whitespace().filter(|word| word.starts_with("jrt_"));
    tokens.map(|token| token.as_bytes().to_vec()).collect()
}

pub fn sessions() -> Vec<Vec<u8>> {
    let parse_seed = |line: &str| {
        let [_, field_path, _, value] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some([field_path.as_bytes(), b" ", &hex::decode(value)?].concat())
    };
    read_text("core/tests/sessions/values.txt").lines().filter_map(parse_seed).collect()
}

pub fn entries() -> Vec<Vec<u8>> {
    let files = ["entries-1.txt", "entries-2.txt"];
    files.into_iter().flat_map(read_golden_file).map(|(_, entry)| entry).collect()
}

pub fn rows() -> Vec<Vec<u8>> {
    let rows = ["rows-1.txt", "rows-2.txt"].into_iter().flat_map(read_golden_file);
    rows.map(|(key, value)| [&[key.len() as u8][..], &key, &value].concat()).collect()
}

/// Returns the example requests from the API reference, each wrapped in a JSON pipeline request.
pub fn json() -> Vec<Vec<u8>> {
    let services = ["Token", "Revocation", "Session", "Lock", "Record", "Transaction"];
    let mut seeds = Vec::new();
    for service in services {
        let pages =
            read_text(&format!("server/examples/reference/operations/{service}Service.toml"));
        for page in pages.split("\n[").skip(1) {
            let Some((name, rest)) = page.split_once(']') else { continue };
            let request =
                rest.split("request = '''").nth(1).and_then(|tail| tail.split("'''").next());
            let Some(request) = request else { continue };

            // The examples contain placeholders such as "<fence of …>" for values from earlier
            // responses. Replace each placeholder with an arbitrary number.
            let mut parts = request.split("\"<");
            let mut request = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                request.push_str("\"4096");
                request.push_str(part.split_once('>').map_or(part, |(_, rest)| rest));
            }

            // The operation's JSON field is its name in lower camel case.
            let (first, rest) = name.split_at(1);
            let name = first.to_lowercase() + rest;
            seeds.push(format!(r#"{{"operations":[{{"{name}":{request}}}]}}"#).into_bytes());
        }
    }
    seeds
}

pub fn requests() -> Vec<Vec<u8>> {
    json().iter().filter_map(|json| fuzzing::message_of(json)).collect()
}

pub fn forms() -> Vec<Vec<u8>> {
    vec![b"token=jrt_AQAD%2B&token_type_hint=refresh_token&client_id=web+app".to_vec()]
}

pub fn proxies() -> Vec<Vec<u8>> {
    // The same PROXY protocol header, in version 2 (binary) and in version 1 (text).
    let mut binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    binary.extend([192, 0, 2, 1, 192, 0, 2, 2, 0x12, 0x34, 1, 0xbb]);
    vec![b"PROXY TCP4 192.0.2.1 192.0.2.2 4660 443\r\n".to_vec(), binary]
}

pub fn settings() -> Vec<Vec<u8>> {
    let custom_settings =
        "client_listen = \"127.0.0.1:7401\"\ntrusted_proxies = [\"192.0.2.0/24\"]\n";
    vec![Config::default_file().into_bytes(), custom_settings.into()]
}

pub fn imports() -> Vec<Vec<u8>> {
    let files = [
        "Export of 3 May\r\n\r\ntoken;subject;client;expires\r\n\
         t1;alice;web;5\r\nt2;\"b\";web;NULL",
        r#"{"refresh_token":"t1","sub":"alice","attributes":{"region":"eu"},"exp":5}"#,
        r#"[{"digest":"t1","sub":"alice"},{"token":"t2"}]"#,
    ];
    files.map(|file| file.as_bytes().to_vec()).into()
}

pub fn peers() -> Vec<Vec<u8>> {
    entries()
        .into_iter()
        .take(3)
        .flat_map(|entry| jeton_raft::fuzzing::peer_messages(&entry))
        .collect()
}

pub fn segments() -> Vec<Vec<u8>> {
    let golden: String = read_text("storage/tests/log/format-1.hex").split_whitespace().collect();
    let mut segments = extract_files("cli/tests/kept/data-9aea81b.tar.gz", "data/log/log-");
    segments.push(hex::decode(&golden).expect("hex"));

    // Strip trailing zeros to keep the seeds small. The fuzz target pads its input again.
    for segment in &mut segments {
        segment.truncate(segment.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    }
    segments
}

fn base_files() -> Vec<Vec<u8>> {
    let commits = ["029ef9d", "3c318f5", "8f23ef3"];
    let extract_base_files =
        |commit| extract_files(&format!("storage/tests/kept/state-{commit}.tar.gz"), "state/base-");
    commits.into_iter().flat_map(extract_base_files).collect()
}

pub fn states() -> Vec<Vec<u8>> {
    let redo_files = extract_files("storage/tests/kept/state-3c318f5.tar.gz", "state/redo-");
    base_files().into_iter().chain(redo_files).collect()
}

pub fn backups() -> Vec<Vec<u8>> {
    let create_backup = |base: Vec<u8>| {
        let (disk, _) = disk_with_file("base", &base);
        let encode_header = |_: &_, rows| {
            let cluster = ClusterId([7; 16]);
            let made_at = UnixMs(1_800_000_000_000);
            let release = "0.2.0".to_owned();
            let meta = StateMeta::default();
            Ok(BackupHeader { cluster, node: 1, meta, made_at, rows, release, members: Vec::new() }
                .encode())
        };

        let from = Path::new("/node/base");
        let backup_path = Path::new("/node/backup");
        let write_result =
            write_backup(disk.as_ref(), from, backup_path, &backup::strip, &encode_header);
        write_result
            .expect("the base file should be valid")
            .0
            .read_all()
            .expect("it was just written")
    };

    base_files().into_iter().map(create_backup).collect()
}

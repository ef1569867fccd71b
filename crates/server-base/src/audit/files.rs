//! The audit log's files, whose lines form a MAC chain. `docs/reference/audit.md` has the format.
//!
//! Each line is a JSON object that ends with four fields:
//!
//! - `event.sequence` is the line's sequence number.
//! - `jeton.chain` is the id of the MAC chain.
//! - `jeton.after` is the MAC of the previous line.
//! - `jeton.code` is this line's MAC, which covers everything before this field.
//!
//! A full file is rotated: it is renamed with the next free number, as in `audit.jsonl.000001`, and
//! a new file is started. The MAC key is stored in the data directory. The cluster stores a copy of
//! the key, so that the log can be verified after the node is gone.
//!
//! The file is reopened by its path for each batch of lines, because an operator or another program
//! may have replaced or truncated it. The log recovers from a crash as follows:
//!
//! - If the node crashed between writing a new key and writing the first line, the key is unused,
//!   and the next start creates another key.
//! - If it crashed while writing a batch, only some of the lines may be in the file. An incomplete
//!   last line is truncated, because it was never acknowledged. Any other invalid content is left
//!   in place, and verification reports it.
//! - If it crashed right after a rotation, there is no current file. Sequence numbers continue
//!   after the last line of the rotated file.
//!
//! If the number of rotated files is limited, the oldest files beyond the limit are removed. Each
//! removal is first recorded in the log. If the node crashes between these two steps, the file is
//! removed after the next batch of lines.
//!
//! Sequence numbers continue after the last line with a valid MAC, or after the last line that was
//! reported to the cluster, whichever is later. Truncating the file therefore doesn't cause numbers
//! to be reused.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jeton_core::audit::{self, ChainId};
use jeton_core::command::KeyMaterial;
use jeton_core::ids::Mac;
use jeton_core::text::hex;
use jeton_storage::disk::{self, Disk, DiskFile};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::sealed;

/// Number of digits in the suffix of a rotated file.
const NUMBER_DIGITS: usize = 6;

/// The sequence number and MAC of the log's last line, with the log's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ChainHead {
    pub(super) key: KeyMaterial,
    pub(super) sequence: u64,
    pub(super) mac: Mac,
}

/// Rotation, retention and encryption settings of the audit log.
#[derive(Debug, Clone, Copy)]
pub struct AuditFileSettings {
    /// Size at which a file is rotated.
    pub file_bytes: u64,
    /// Number of rotated files to retain, or 0 to retain all.
    pub files: usize,
    /// Whether lines are encrypted: see [`super::sealed`].
    pub encrypt: bool,
}

/// The files of the audit log, and the head of its MAC chain.
pub(super) struct AuditFiles {
    disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    settings: AuditFileSettings,
    /// Whether there may be more rotated files than the limit allows. Set at startup and after each
    /// rotation.
    needs_pruning: bool,
    /// Whether the last rotation failed, so that the warning is logged only once.
    has_rotation_failed: bool,
    /// The file offset after the last batch, if known.
    end_offset: Option<u64>,
    /// The sequence number and MAC of the last line. The sequence number is 0 while the log is
    /// empty.
    head: ChainHead,
    chain: ChainId,
}

/// The fields at the end of a line.
#[derive(Deserialize)]
struct LineTrailer {
    #[serde(rename = "event.sequence")]
    sequence: u64,
    #[serde(rename = "jeton.code")]
    code: String,
}

impl AuditFiles {
    /// Opens the existing log at `path`, or starts a new log with a new MAC key. The key is
    /// accessed through `key_disk`, which may encrypt it.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        key_disk: &dyn Disk,
        key_file: &Path,
        settings: AuditFileSettings,
    ) -> io::Result<Self> {
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            disk.create_dir_all(dir)?;
        }

        let existing_head = match read_key(key_disk, key_file)? {
            Some(key) => find_chain_head(disk.as_ref(), path, &key)?,
            None => None,
        };
        let head = match existing_head {
            Some(head) => head,
            None => start_chain(key_disk, key_file)?,
        };

        let chain = ChainId::from_key(&head.key);
        let path = path.to_owned();
        let mut log = Self {
            disk,
            path,
            settings,
            needs_pruning: true,
            has_rotation_failed: false,
            end_offset: None,
            head,
            chain,
        };

        // Fail at startup if the file can't be written.
        log.open_current()?;
        Ok(log)
    }

    /// Returns the sequence number and MAC of the log's last line, with the log's MAC key.
    pub(super) fn head(&self) -> &ChainHead {
        &self.head
    }

    /// Compares the audit log with the last line that this node has reported to the cluster. If the
    /// log ends before that line, lines have been lost. The function then logs a warning, and makes
    /// the next line follow the reported `sequence` and `mac`.
    pub(super) fn reconcile_with_cluster(&mut self, sequence: u64, mac: Mac) {
        if sequence > self.head.sequence {
            warn!(
                there = self.head.sequence,
                known = sequence,
                "lines are missing at the end of the audit log"
            );
            self.head.sequence = sequence;
            self.head.mac = mac;
        }
    }

    /// Appends lines and fsyncs them. On an error, none of them counts as written.
    ///
    /// Each line must be a JSON object without its closing brace, as `line::format_line` returns
    /// it.
    pub(super) fn append(&mut self, lines: &[String]) -> io::Result<()> {
        let (mut file, mut offset) = self.open_current()?;
        if self.head.sequence == 0 && offset > 0 {
            // This node hasn't written a line yet, so the file's content comes from another node.
            // Rotate that file, and start a new one.
            self.rotate()?;
            (file, offset) = self.open_current()?;
        }

        let (mut text, head) = self.chain_lines(lines);
        if self.settings.encrypt {
            text = sealed::seal(&text, &head.key)?;
        }

        self.end_offset = Some(offset);
        if let Err(error) = file.write_at(text.as_bytes(), offset).and_then(|()| file.sync()) {
            // Truncate the partial write. If that fails too, the next append truncates it.
            let _ = file.set_len(offset);
            return Err(error);
        }

        let end = offset + text.len() as u64;
        self.end_offset = Some(end);
        self.head = head;

        if end >= self.settings.file_bytes {
            // The lines are durable even if rotation fails. The next append retries the rotation.
            let rotation_error = self.rotate().err();
            if let Some(error) = &rotation_error
                && !self.has_rotation_failed
            {
                warn!(%error, "the full audit file can't be renamed: it keeps growing");
            }
            self.has_rotation_failed = rotation_error.is_some();
        }
        Ok(())
    }

    /// Completes each line with its sequence number, the previous line's MAC and its own MAC.
    /// Returns the text to append, and the head of the chain after that text.
    fn chain_lines(&self, lines: &[String]) -> (String, ChainHead) {
        let mut text = String::new();
        let mut head = self.head.clone();
        for line in lines {
            let previous_mac = match head.sequence {
                0 => String::new(),
                _ => hex::encode(&head.mac.0),
            };
            head.sequence += 1;
            let line = format!(
                "{line},\"event.sequence\":{},\"jeton.chain\":\"{}\",\
                 \"jeton.after\":\"{previous_mac}\"",
                head.sequence, self.chain
            );
            head.mac = audit::line_mac(&head.key, &Sha256::digest(&line).into());
            // The MAC covers the line up to here. Append it as the last field, and close the
            // object.
            text += &format!("{line},\"jeton.code\":\"{}\"}}\n", hex::encode(&head.mac.0));
        }

        (text, head)
    }

    /// Returns the oldest audit file beyond the retention limit, and the last sequence number to
    /// report as removed when that file is deleted.
    ///
    /// A file is returned only if it is full and contains authentic lines of this log. The sequence
    /// number is capped below the first line of the next full file. So if an attacker plants a copy
    /// of newer lines as the oldest file, those lines are not reported as removed.
    pub(super) fn next_file_to_prune(&mut self) -> io::Result<Option<(PathBuf, u64)>> {
        if !self.needs_pruning || self.settings.files == 0 {
            return Ok(None);
        }

        let mut full_files = Vec::new();
        for (_, file) in rotated_files(self.disk.as_ref(), &self.path)? {
            if self.disk.open(&file)?.len()? >= self.settings.file_bytes {
                full_files.push(file);
            }
        }

        let key = &self.head.key;
        while full_files.len() > self.settings.files {
            let oldest_file = full_files.remove(0);
            if let Some(last) = last_authentic_line(&self.disk.open(&oldest_file)?.read_all()?, key)
            {
                let first_retained_line =
                    first_authentic_line(&self.disk.open(&full_files[0])?.read_all()?, key);
                let sequence_before_next = first_retained_line.map_or(0, |next| next.sequence - 1);
                return Ok(Some((oldest_file, last.sequence.min(sequence_before_next))));
            }
        }

        self.needs_pruning = false;
        Ok(None)
    }

    /// Removes a rotated file. If that fails, pruning is suspended until the next rotation.
    pub(super) fn remove(&mut self, file: &Path) -> io::Result<()> {
        self.disk.remove(file).inspect_err(|_| self.needs_pruning = false)
    }

    /// Opens the current file, and returns it with the offset for the next line.
    fn open_current(&mut self) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        let file = match self.disk.open(&self.path) {
            // Make the file readable for other system users, because a log shipper may run as
            // another user.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.create_new_readable(&self.path)?
            }
            result => result?,
        };

        let len = file.len()?;
        if self.end_offset == Some(len) {
            return Ok((file, len));
        }

        // This process hasn't written to the file yet, or the file's length has changed since the
        // last write. Fsync its directory entry, and truncate an incomplete last line.
        if let Some(dir) = self.path.parent() {
            self.disk.sync_dir(dir)?;
        }

        let bytes = file.read_all()?;
        let complete_len =
            bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end as u64 + 1);
        if let Some(end) = self.end_offset
            && complete_len != end
        {
            warn!(file = %self.path.display(), "another program has changed the audit log");
        }

        if len > complete_len {
            file.set_len(complete_len)?;
        }
        self.end_offset = Some(complete_len);
        Ok((file, complete_len))
    }

    fn rotate(&mut self) -> io::Result<()> {
        let existing_files = rotated_files(self.disk.as_ref(), &self.path)?;
        let next_file_number = existing_files.last().map_or(1, |(number, _)| number + 1);
        self.disk.rename(&self.path, &rotated_path(&self.path, next_file_number))?;
        if let Some(dir) = self.path.parent() {
            self.disk.sync_dir(dir)?;
        }

        self.end_offset = None;
        self.needs_pruning = true;
        Ok(())
    }
}

/// Searches the log's files, newest first, for the last line that `key` authenticates.
fn find_chain_head(
    disk: &dyn Disk,
    path: &Path,
    key: &KeyMaterial,
) -> io::Result<Option<ChainHead>> {
    for file in files(disk, path)?.iter().rev() {
        let content = disk.open_to_read(file)?.read_all()?;
        if let Some(head) = last_authentic_line(&content, key) {
            return Ok(Some(head));
        }
    }
    Ok(None)
}

/// Generates and stores a new key, and returns the head of its empty MAC chain.
fn start_chain(key_disk: &dyn Disk, key_file: &Path) -> io::Result<ChainHead> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(io::Error::other)?;
    disk::replace(key_disk, key_file, hex::encode(&key).as_bytes())?;
    Ok(ChainHead { key: KeyMaterial(key), sequence: 0, mac: Mac([0; 16]) })
}

/// Returns the last line whose MAC verifies with `key`.
fn last_authentic_line(bytes: &[u8], key: &KeyMaterial) -> Option<ChainHead> {
    bytes.rsplit(|byte| *byte == b'\n').find_map(|line| verify_line(line, key))
}

/// Returns the first line whose MAC verifies with `key`.
fn first_authentic_line(bytes: &[u8], key: &KeyMaterial) -> Option<ChainHead> {
    bytes.split(|byte| *byte == b'\n').find_map(|line| verify_line(line, key))
}

/// Parses a line. Returns `None` unless its MAC verifies with `key`.
fn verify_line(line: &[u8], key: &KeyMaterial) -> Option<ChainHead> {
    const MAC_FIELD_PREFIX: &str = ",\"jeton.code\":\"";
    let decrypted = sealed::open(line, key);
    let line = std::str::from_utf8(decrypted.as_deref().unwrap_or(line)).ok()?;
    let signed_part = &line[..line.rfind(MAC_FIELD_PREFIX)?];

    let trailer: LineTrailer = serde_json::from_str(line).ok()?;
    let mac = Mac(hex::decode_array(&trailer.code)?);
    let is_authentic = audit::line_mac(key, &Sha256::digest(signed_part).into()) == mac;
    is_authentic.then(|| ChainHead { key: key.clone(), sequence: trailer.sequence, mac })
}

/// Reads the key from its file, if there is one.
fn read_key(disk: &dyn Disk, file: &Path) -> io::Result<Option<KeyMaterial>> {
    if !disk.exists(file)? {
        return Ok(None);
    }
    let bytes = disk.open(file)?.read_all()?;
    let text = std::str::from_utf8(&bytes).unwrap_or_default();
    Ok(hex::decode_array(text.trim()).map(KeyMaterial))
}

/// Lists the log's files, oldest first.
pub fn files(disk: &dyn Disk, path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files: Vec<_> = rotated_files(disk, path)?.into_iter().map(|(_, file)| file).collect();
    if disk.exists(path)? {
        files.push(path.to_owned());
    }
    Ok(files)
}

/// Lists the rotated files, sorted by number.
fn rotated_files(disk: &dyn Disk, path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));

    let mut numbered_files = Vec::new();
    for file in disk.list(dir)? {
        if let Some(number) = rotation_number(&file, &name) {
            numbered_files.push((number, path.with_file_name(file)));
        }
    }
    numbered_files.sort();
    Ok(numbered_files)
}

/// Returns the number in a name such as `audit.jsonl.000001`, or `None` for any other file.
fn rotation_number(file_name: &str, log_name: &str) -> Option<u64> {
    let suffix = file_name.strip_prefix(log_name)?.strip_prefix('.')?;
    if suffix.len() < NUMBER_DIGITS || !suffix.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    suffix.parse().ok()
}

fn rotated_path(path: &Path, number: u64) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!("{name}.{number:0NUMBER_DIGITS$}"))
}

#[cfg(test)]
mod tests {
    use jeton_storage::disk::{CrashLoss, MemDisk};

    use super::*;

    const PATH: &str = "/logs/audit.jsonl";
    const KEY: &str = "/data/AUDIT";

    fn open(disk: &MemDisk, file_bytes: u64) -> io::Result<AuditFiles> {
        disk.create_dir_all(Path::new("/data"))?;
        let limits = AuditFileSettings { file_bytes, files: 0, encrypt: false };
        AuditFiles::open(Arc::new(disk.clone()), Path::new(PATH), disk, Path::new(KEY), limits)
    }

    fn line(name: &str) -> String {
        format!("{{\"event.action\":\"{name}\"")
    }

    /// Returns the number and action of each authentic line, and asserts that the MACs are chained.
    fn read_lines(disk: &MemDisk, key: &KeyMaterial) -> Vec<(u64, String)> {
        let mut previous: Option<(u64, String)> = None;
        let mut authentic_lines = Vec::new();
        for file in files(disk, Path::new(PATH)).unwrap() {
            for line in disk.open(&file).unwrap().read_all().unwrap().split(|byte| *byte == b'\n') {
                let Some(head) = last_authentic_line(line, key) else { continue };
                let parsed: serde_json::Value = serde_json::from_slice(line).unwrap();
                if let Some((sequence, code)) = previous
                    && sequence + 1 == head.sequence
                {
                    assert_eq!(parsed["jeton.after"], code);
                }
                previous = Some((head.sequence, hex::encode(&head.mac.0)));
                let name = parsed["event.action"].as_str().unwrap().to_owned();
                authentic_lines.push((head.sequence, name));
            }
        }
        authentic_lines
    }

    #[test]
    fn sequence_numbers_continue_across_restarts_and_file_rotations() {
        let disk = MemDisk::new();
        let mut log = open(&disk, 600).unwrap();
        let key = log.head().key.clone();

        for round in 1..=9 {
            log.append(&[line(&format!("a{round}")), line(&format!("b{round}"))]).unwrap();
            if round % 4 == 0 {
                log = open(&disk, 600).unwrap();
                assert_eq!(log.head().key, key, "the chain continues after a restart");
            }
        }

        let written_lines = read_lines(&disk, &key);
        assert_eq!(written_lines.len(), 18);
        assert!(
            written_lines.iter().zip(1..).all(|((sequence, _), nth)| *sequence == nth),
            "{written_lines:?}"
        );
        assert!(files(&disk, Path::new(PATH)).unwrap().len() > 2, "full files are rotated");

        disk.remove(Path::new(PATH)).unwrap();
        log.append(&[line("later")]).unwrap();
        assert_eq!(log.head().sequence, 19, "numbering continues after the file is deleted");
    }

    #[test]
    fn encrypted_lines_are_unreadable_without_the_key_and_keep_consecutive_numbers() {
        let disk = MemDisk::new();
        let mut log = open(&disk, u64::MAX).unwrap();
        log.append(&[line("in clear")]).unwrap();
        for name in ["alice was here", "so was bob"] {
            log = open(&disk, u64::MAX).unwrap();
            log.settings.encrypt = true;
            log.append(&[line(name), line(name)]).unwrap();
        }

        let key = log.head().key.clone();
        let content = disk.content(Path::new(PATH)).unwrap();
        let text = String::from_utf8(content).unwrap();
        assert!(text.contains("in clear") && !text.contains("alice") && !text.contains("bob"));

        let numbers = text.lines().map(|line| verify_line(line.as_bytes(), &key).unwrap().sequence);
        assert_eq!(numbers.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);

        let decrypted = sealed::open(text.lines().nth(1).unwrap().as_bytes(), &key).unwrap();
        assert!(String::from_utf8(decrypted).unwrap().contains("alice was here"));
        assert_eq!(
            sealed::open(text.lines().nth(1).unwrap().as_bytes(), &KeyMaterial([0; 32])),
            None
        );
    }

    /// Simulates a power loss at each disk operation in turn. Every acknowledged line must survive,
    /// and the log must accept new lines afterwards.
    #[test]
    fn acknowledged_lines_survive_power_loss() {
        for calls in 1.. {
            let disk = MemDisk::new();
            disk.stop_after(calls);
            let mut acknowledged_count = 0;
            let mut write = || -> io::Result<()> {
                let mut log = open(&disk, 1_500)?;
                for _ in 0..4 {
                    log.append(&[line("one"), line(&"two".repeat(300))])?;
                    acknowledged_count += 2;
                }
                Ok(())
            };
            let has_finished = write().is_ok();

            disk.crash(match calls % 3 {
                0 => CrashLoss::Nothing,
                1 => CrashLoss::Unsynced,
                _ => CrashLoss::RandomSubset(calls),
            });

            let mut log = open(&disk, 1_500).unwrap();
            log.append(&[line("behind it")]).unwrap();
            let key = log.head().key.clone();
            let last_sequence = log.head().sequence;

            assert!(
                last_sequence > acknowledged_count,
                "{calls}: {acknowledged_count} lines were acknowledged, but only {last_sequence} \
                 exist"
            );
            let lines: Vec<u64> =
                read_lines(&disk, &key).into_iter().map(|(sequence, _)| sequence).collect();
            assert!(
                (1..=acknowledged_count).all(|line| lines.contains(&line)),
                "{calls}: {lines:?}"
            );
            assert!(lines.is_sorted_by(|earlier, later| earlier < later), "{calls}: {lines:?}");

            if has_finished {
                break;
            }
        }
    }

    #[test]
    fn replacement_node_does_not_append_to_the_audit_file_of_the_former_node() {
        let disk = MemDisk::new();
        let path = Path::new(PATH);
        let former_key = {
            let mut log = open(&disk, u64::MAX).unwrap();
            log.append(&[line("former"), line("cut off")]).unwrap();
            log.head().key.clone()
        };

        // Simulate that the node crashed while writing a line, and that its MAC key was lost with
        // its data directory.
        disk.damage(path, |bytes| bytes.truncate(bytes.len() - 5));
        disk.remove(Path::new(KEY)).unwrap();
        for _ in 0..2 {
            // Opening the log doesn't rotate the former node's file. Only the first write does.
            open(&disk, u64::MAX).unwrap();
            assert_eq!(files(&disk, path).unwrap(), [path]);
            disk.remove(Path::new(KEY)).unwrap();
        }

        let mut log = open(&disk, u64::MAX).unwrap();
        log.append(&[line("own")]).unwrap();
        assert_eq!(read_lines(&disk, &former_key), [(1, "former".to_owned())]);
        assert_eq!(read_lines(&disk, &log.head().key), [(1, "own".to_owned())]);

        let paths = files(&disk, path).unwrap();
        let last_byte =
            |file: &PathBuf| disk.open(file).unwrap().read_all().unwrap().last().copied();
        assert_eq!(
            paths.iter().map(last_byte).collect::<Vec<_>>(),
            [Some(b'\n'); 2],
            "no partial lines"
        );
    }

    #[test]
    fn sequence_numbers_are_not_reused_after_tampering() {
        let disk = MemDisk::new();
        let mut log = open(&disk, u64::MAX).unwrap();
        log.append(&[line("one"), line("two"), line("three")]).unwrap();
        let head = log.head().clone();
        let path = Path::new(PATH);

        // Truncate the file while the node is down.
        disk.damage(path, |bytes| bytes.truncate(bytes.len() / 2));
        let mut log = open(&disk, u64::MAX).unwrap();
        assert_eq!(log.head().sequence, 1);
        log.reconcile_with_cluster(head.sequence, head.mac);
        log.append(&[line("four")]).unwrap();

        // Empty the file while the node runs.
        disk.damage(path, Vec::clear);
        log.append(&[line("five")]).unwrap();

        // Corrupt the only line in the file.
        disk.damage(path, |bytes| bytes[3] = 0);
        log.append(&[line("six")]).unwrap();
        assert_eq!(read_lines(&disk, &head.key), [(6, "six".to_owned())]);
        assert!(disk.content(path).unwrap().contains(&0), "the corrupt line is kept");
        assert_eq!(open(&disk, u64::MAX).unwrap().head().sequence, 6);
    }

    #[test]
    fn append_fails_on_a_full_disk_without_damaging_earlier_or_later_lines() {
        let disk = MemDisk::new();
        let mut log = open(&disk, u64::MAX).unwrap();
        log.append(&[line("before")]).unwrap();

        disk.limit(Some(disk.used()));
        assert!(log.append(&[line("lost")]).is_err());

        disk.limit(None);
        log.append(&[line("after")]).unwrap();
        let names = read_lines(&disk, &log.head().key);
        assert_eq!(names, [(1, "before".to_owned()), (2, "after".to_owned())]);
    }

    #[test]
    fn oldest_file_is_pruned_beyond_retention_limit() {
        let disk = MemDisk::new();
        // With a size limit of one byte, every append rotates the file.
        let mut log = open(&disk, 1).unwrap();
        log.settings.files = 2;
        for name in ["one", "two"] {
            log.append(&[line(name)]).unwrap();
            assert_eq!(log.next_file_to_prune().unwrap(), None);
        }

        log.append(&[line("three"), line("four")]).unwrap();
        // Plant a copy of a newer file as the oldest file. Only the copy is pruned, and no lines
        // are reported as removed.
        let copied_content = disk.content(&rotated_path(Path::new(PATH), 3)).unwrap();
        let forged_path = rotated_path(Path::new(PATH), 0);
        disk.create_new(&forged_path).unwrap().write_at(&copied_content, 0).unwrap();
        assert_eq!(log.next_file_to_prune().unwrap(), Some((forged_path.clone(), 0)));
        log.remove(&forged_path).unwrap();

        let (oldest, last) = log.next_file_to_prune().unwrap().unwrap();
        assert_eq!(last, 1);
        log.remove(&oldest).unwrap();
        assert_eq!(log.next_file_to_prune().unwrap(), None);
        assert_eq!(read_lines(&disk, &log.head().key).len(), 3);
    }
}

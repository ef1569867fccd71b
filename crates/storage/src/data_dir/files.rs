//! The table of a data directory's entries, and the checks of those that a start reads.

use std::io;

use jeton_core::ids::ClusterId;
use jeton_core::text::hex;

use crate::data_dir::DataDir;
use crate::data_dir::boot_history;
use crate::data_dir::former_cluster::FormerCluster;
use crate::data_dir::init_plan::InitPlan;

/// A file or folder of a data directory.
#[derive(Debug)]
pub struct DataFile {
    /// The path below the data directory.
    pub name: &'static str,
    /// Whether it may exist before the directory has a `STAMP`. Any other entry then shows that the
    /// directory is not a node's.
    pub before_stamp: bool,
    /// What each start does with it, if it exists.
    pub at_start: StartAccess,
    /// Fails if the file's presence or content keeps a node from starting.
    check: fn(&DataDir) -> io::Result<()>,
}

/// What a start does with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartAccess {
    /// It starts even if it can't open the file.
    None,
    /// It opens the file.
    Opens,
    /// It opens the files in this folder.
    Lists,
    /// It replaces the file, by way of a temporary one.
    Replaces,
}

impl DataFile {
    /// Fails if this entry keeps a node from starting. Changes nothing.
    ///
    /// # Errors
    /// An error that names the file.
    pub fn examine(&self, dir: &DataDir) -> io::Result<()> {
        if self.at_start != StartAccess::Lists {
            self.opened_names().iter().try_for_each(|name| require_readable(dir, name))?;
        }
        (self.check)(dir)
    }

    fn opened_names(&self) -> Vec<String> {
        match self.at_start {
            StartAccess::None => Vec::new(),
            StartAccess::Opens | StartAccess::Lists => vec![self.name.to_owned()],
            StartAccess::Replaces => vec![self.name.to_owned(), format!("{}.tmp", self.name)],
        }
    }
}

macro_rules! data_files {
    ($(
        $(#[doc = $doc:literal])+
        $constant:ident = $name:literal {
            before_stamp: $before_stamp:literal, at_start: $at_start:ident, check: $check:expr
        }
    )*) => {
        $( $(#[doc = $doc])+ pub const $constant: &str = $name; )*

        /// All entries of a data directory, in the order in which they are checked.
        pub const DATA_FILES: &[DataFile] = &[$(
            DataFile {
                name: $name,
                before_stamp: $before_stamp,
                at_start: StartAccess::$at_start,
                check: $check,
            },
        )*];
    };
}

data_files! {
    /// Locked while a process uses the directory.
    LOCK = "LOCK" { before_stamp: true, at_start: Opens, check: unchecked }
    /// Names the directory's format, cluster and node. [`DataDir::open`] checks it.
    STAMP = "STAMP" { before_stamp: true, at_start: Opens, check: unchecked }
    /// Exists during a restore from a backup. [`DataDir::open`] refuses such a directory.
    RESTORE = "RESTORE" { before_stamp: true, at_start: None, check: unchecked }
    /// Exists if the directory has committed log entries that its cluster lacks.
    DIVERGED = "DIVERGED" { before_stamp: false, at_start: None, check: refuse_diverged }
    /// Exists if the directory lacks log entries that its node has acknowledged.
    OUTDATED = "OUTDATED" { before_stamp: false, at_start: None, check: refuse_outdated }
    /// The key of the node's audit log.
    AUDIT = "AUDIT" { before_stamp: true, at_start: Opens, check: unchecked }
    /// The data keys of an encrypted directory. [`crate::encryption`] checks them.
    KEYS = "KEYS" { before_stamp: true, at_start: Opens, check: unchecked }
    /// The boot ids of this node and its peers: see [`crate::data_dir::boot_history`].
    LIVES = "LIVES" { before_stamp: true, at_start: Replaces, check: check_boot_history }
    /// The plan of a `cluster init`: see [`crate::data_dir::init_plan`].
    INIT = "INIT" { before_stamp: true, at_start: Opens, check: check_init_plan }
    /// Exists while the node is a learner that should become a voter once it has caught up.
    PROMOTE = "PROMOTE" { before_stamp: true, at_start: None, check: unchecked }
    /// Exists while the node refuses peers without TLS.
    TLS = "TLS" { before_stamp: true, at_start: None, check: unchecked }
    /// The id of the older cluster because of which the node refuses all calls.
    YIELDED = "YIELDED" { before_stamp: false, at_start: Opens, check: check_yielded }
    /// The ids of the older clusters of the same deployment, one per line.
    DOUBLES = "DOUBLES" { before_stamp: false, at_start: Opens, check: check_doubles }
    /// The cluster that a restore has replaced: see [`crate::data_dir::former_cluster`].
    FORMER = "FORMER" { before_stamp: false, at_start: Opens, check: check_former_cluster }
    /// The ids of the commands that an operator has skipped. It is checked with the log.
    SKIPPED = "SKIPPED" { before_stamp: false, at_start: Opens, check: unchecked }
    /// The node's progress in applying its log. A node starts even if it is damaged.
    APPLIED = "APPLIED" { before_stamp: false, at_start: None, check: unchecked }
    /// The current command, while a starting node replays its log.
    APPLYING = "APPLYING" { before_stamp: false, at_start: None, check: unchecked }
    /// The folder of the history of logins: see [`crate::history`].
    LOGINS = "logins" { before_stamp: false, at_start: None, check: unchecked }
    /// The keys that encrypt the history of logins.
    LOGINS_KEY_PATH = "logins/KEY" { before_stamp: false, at_start: Opens, check: unchecked }
    /// The folder of the log. Opening the log checks it.
    LOG = "log" { before_stamp: false, at_start: Lists, check: unchecked }
    /// The folder of the state. Opening the state checks it.
    STATE = "state" { before_stamp: false, at_start: Lists, check: unchecked }
}

/// File in [`LOGINS`] with the keys that encrypt the history of logins.
pub const LOGINS_KEY: &str = "KEY";
/// Marker file in [`LOGINS`] that exists during a key rotation, while parts of the history of
/// logins may still be encrypted with an earlier key.
pub const LOGINS_REKEYING: &str = "REKEYING";

/// What the operator needs to know about a node whose log a leader has contradicted.
pub const DIVERGED_MESSAGE: &str = "this node has acknowledged writes that the cluster lacks, \
    because another member has lost data, as by a restored disk snapshot. Keep this data \
    directory, and repeat the logouts since that loss";

/// Returns what the operator needs to know about an old copy of the directory of `node`.
#[must_use]
pub fn old_copy_message(node: u64) -> String {
    format!(
        "this is an old copy of the data directory of node {node}, which has run since: votes and \
         acknowledged entries are missing here. Replace the node: remove it (jeton cluster \
         remove {node}), and add one with an empty directory. The cluster may now refuse the \
         node's newer directory, too, but keep that directory until the new node serves"
    )
}

/// Returns whether a directory without a `STAMP` may contain the entry `name`.
pub(crate) fn is_allowed_before_stamp(name: &str) -> bool {
    let final_name = name.strip_suffix(".tmp").unwrap_or(name);
    name == "lost+found"
        || DATA_FILES.iter().any(|file| file.before_stamp && file.name == final_name)
}

/// Returns the entries that a starting node must be allowed to open, if they exist.
pub fn opened_at_start() -> impl Iterator<Item = String> {
    DATA_FILES.iter().flat_map(DataFile::opened_names)
}

/// Reads the file [`YIELDED`].
///
/// # Errors
/// If the file is damaged, or can't be read.
pub fn read_yielded(dir: &DataDir) -> io::Result<Option<ClusterId>> {
    let Some(text) = read_text(dir, YIELDED)? else { return Ok(None) };
    let advice = ". It named an older cluster that this one had met: remove the file only if this \
                  is the cluster to keep";
    let id = hex::decode_array(text.trim()).ok_or_else(|| damage(dir, YIELDED, advice))?;
    Ok(Some(ClusterId(id)))
}

/// Reads the file [`DOUBLES`].
///
/// # Errors
/// If the file is damaged, or can't be read.
pub fn read_doubles(dir: &DataDir) -> io::Result<Vec<ClusterId>> {
    let text = read_text(dir, DOUBLES)?.unwrap_or_default();
    let ids: Option<_> = text.lines().map(|line| hex::decode_array(line).map(ClusterId)).collect();
    ids.ok_or_else(|| damage(dir, DOUBLES, ": remove it if no older cluster runs"))
}

fn read_text(dir: &DataDir, name: &str) -> io::Result<Option<String>> {
    let file = dir.path().join(name);
    if !dir.disk().exists(&file)? {
        return Ok(None);
    }
    let bytes = dir.disk().open_to_read(&file)?.read_all()?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

fn damage(dir: &DataDir, name: &str, advice: &str) -> io::Error {
    let message = format!("{} is damaged{advice}", dir.path().join(name).display());
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Fails if `name` is a folder, if its folder is a file, or if this user may not read it. The code
/// that needs the file decides about all other errors.
fn require_readable(dir: &DataDir, name: &str) -> io::Result<()> {
    use io::ErrorKind::{IsADirectory, NotADirectory, PermissionDenied};

    let path = dir.path().join(name);
    match dir.disk().open_to_read(&path).and_then(|file| file.read_at(&mut [0], 0)) {
        Err(error) if matches!(error.kind(), IsADirectory | NotADirectory | PermissionDenied) => {
            Err(io::Error::new(error.kind(), format!("can't open {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

fn unchecked(_: &DataDir) -> io::Result<()> {
    Ok(())
}

fn refuse_diverged(dir: &DataDir) -> io::Result<()> {
    let message = format!("{DIVERGED_MESSAGE} (see docs/operate/members.md#replace-a-node)");
    refuse_marker(dir, DIVERGED, &message)
}

fn refuse_outdated(dir: &DataDir) -> io::Result<()> {
    let Some(stamp) = dir.current_stamp() else { return Ok(()) };
    refuse_marker(dir, OUTDATED, &old_copy_message(stamp.node))
}

fn refuse_marker(dir: &DataDir, name: &str, message: &str) -> io::Result<()> {
    if dir.disk().exists(&dir.path().join(name))? {
        return Err(io::Error::other(format!("the directory is marked {name}: {message}")));
    }
    Ok(())
}

fn check_boot_history(dir: &DataDir) -> io::Result<()> {
    boot_history::read(dir).map(drop)
}

fn check_init_plan(dir: &DataDir) -> io::Result<()> {
    InitPlan::read(dir).map(drop)
}

fn check_yielded(dir: &DataDir) -> io::Result<()> {
    read_yielded(dir).map(drop)
}

fn check_doubles(dir: &DataDir) -> io::Result<()> {
    read_doubles(dir).map(drop)
}

fn check_former_cluster(dir: &DataDir) -> io::Result<()> {
    FormerCluster::read(dir.disk().as_ref(), dir.path()).map(drop)
}

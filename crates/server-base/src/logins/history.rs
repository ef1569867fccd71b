//! The history of logins that this node keeps beside the replicated state: see
//! `docs/reference/why.md`.
//!
//! ```text
//!  apply ─▶ events and erasures, of limited number ─▶ a thread ─▶ jeton_storage::history
//!                                                      ▲
//!                                           questions ─┘
//! ```
//!
//! Entries are blocks of many events, encrypted: a block costs sled as much as an event. New events
//! are written once a second, in their order. Once a minute they are written again, sorted into
//! [`BUCKETS`] by a hash of tenant and subject, and replace the former, so that a question reads
//! little. The key for hashes and encryption is random, and stored in a file that is encrypted if
//! the node has `encryption_keys`. No entry contains a token, a digest or a seal.
//!
//! A crash may leave events in both forms: they count once.
//!
//! One pass over the files does all erasures that wait. None must be lost. If too many wait, or if
//! the node has missed commands because it received a newer state, the whole history is removed.
//! After a start, the erasures that the state still remembers are repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{io, iter};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use jeton_core::ids::{DurationMs, Position, SubjectId, TenantId, UnixMs};
use jeton_core::personal_data::{self, Erasure};
use jeton_core::reply::LoginEvent;
use jeton_raft::{Clock, Node};
use jeton_storage::background;
use jeton_storage::disk::{self, Disk, RealDisk};
use jeton_storage::history::{self, Entry};
use jeton_wire::login;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::login_event::Kind;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;
use tracing::warn;

/// Its directory below the data directory.
const DIR: &str = "logins";
/// Events that wait for the thread, which takes them once a second.
const WAITING_MAX: usize = 32_768;
/// Erasures that wait for it.
const ERASED_MAX: usize = 1 << 20;
/// Erasures that are read from the state at once. Applying commands waits meanwhile.
const ERASED_PAGE: usize = 1_000;
/// How long it waits after an erasure that failed.
const ERASE_PAUSE: DurationMs = DurationMs::from_secs(60);
/// Questions that wait for it.
const JOBS_MAX: usize = 1_024;
/// How often new events are written.
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// How often they are sorted, and how many at most.
const SORT_EVERY: DurationMs = DurationMs::from_secs(60);
const UNSORTED_MAX: usize = 32_768;
/// Subjects are distributed over this many.
const BUCKETS: u16 = 4_096;
/// The key of unsorted blocks begins with this.
const UNSORTED: Prefix = [0xff; 2];
/// A block is written once it is that long. sled stores much longer ones in files of their own.
const BLOCK_BYTES: usize = 4_096;
/// Events in one answer.
pub const EVENTS_MAX: usize = 1_000;
const KEY_BYTES: usize = 32;
const HASH_BYTES: usize = 16;

/// The beginning of a block's key: a bucket, or [`UNSORTED`].
type Prefix = [u8; 2];
/// Whose events; without a subject, the reuses of all.
type Whose = (TenantId, Option<SubjectId>);
/// The same in blocks.
type Hash = [u8; HASH_BYTES];

/// This node's history of logins, and the thread that writes it.
pub struct History {
    jobs: SyncSender<Job>,
    shared: Arc<WriterQueue>,
    /// Until the thread starts.
    keeper: Mutex<Option<(HistoryThread, Receiver<Job>)>>,
}

#[derive(Default)]
struct WriterQueue {
    waiting: Mutex<Waiting>,
    /// Events that were not written.
    lost: Arc<AtomicU64>,
}

/// What waits for the thread.
#[derive(Default)]
struct Waiting {
    /// Everything that is written must be removed first.
    is_void: bool,
    events: Vec<(TenantId, SubjectId, LoginEvent)>,
    /// Whose events must be removed, up to which position.
    erased: Vec<Erasure>,
}

enum Job {
    Find(Whose, oneshot::Sender<Found>),
    Close(oneshot::Sender<()>),
}

/// The part of an answer that this node knows.
#[derive(Default)]
pub struct Found {
    pub events: Vec<v1::LoginEvent>,
    /// From when on the history is complete; 0: there is none.
    pub since_unix_ms: u64,
    pub lost: u64,
}

impl History {
    /// The history below `data_dir`, of this many days. Events wait until [`Self::start`]. Those
    /// that are dropped are added to `lost`.
    pub fn new(data_dir: &Path, days: u64, clock: Arc<dyn Clock>, lost: Arc<AtomicU64>) -> Self {
        let (jobs, inbox) = sync_channel(JOBS_MAX);
        let shared = Arc::new(WriterQueue { lost, ..WriterQueue::default() });
        let dir = data_dir.join(DIR);
        let since = clock.wall();
        let keeper = HistoryThread { since, dir, days, clock, shared: Arc::clone(&shared) };
        Self { jobs, shared, keeper: Mutex::new(Some((keeper, inbox))) }
    }

    /// Removes the history of a node that keeps none any more.
    pub fn remove(data_dir: &Path) {
        let dir = data_dir.join(DIR);
        match RealDisk.remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let dir = dir.display();
                warn!(%error, %dir, "the history of logins can't be removed: remove it yourself");
            }
            _ => {}
        }
    }

    /// Starts the thread. The key is on `disk`.
    pub fn start(&self, disk: Arc<dyn Disk>, node: &Node) {
        let Some((keeper, inbox)) = self.keeper.lock().take() else { return };
        self.repeat_erasures(node);
        let lacking = node.lacking_space();
        let started = background::thread("jeton-history", move || {
            background::let_others_first();
            keeper.run(disk.as_ref(), &inbox, lacking);
        });
        if let Err(error) = started {
            warn!(%error, "there is no history of logins");
        }
    }

    /// Repeats the erasures that the state remembers: a crash may have interrupted them here.
    fn repeat_erasures(&self, node: &Node) {
        let mut last = None;
        loop {
            let page = node.view(|rows, _| personal_data::erased(rows, last.as_ref(), ERASED_PAGE));
            let Ok(page) = page else { return self.void() };
            let Some(erasure) = page.last() else { return };
            last = Some(erasure.clone());
            self.shared.waiting.lock().erased.extend(page);
        }
    }

    pub(crate) fn note(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        let mut waiting = self.shared.waiting.lock();
        if waiting.events.len() < WAITING_MAX {
            waiting.events.push((tenant.clone(), subject.clone(), event));
        } else {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes the events of a subject up to this position.
    pub(crate) fn erase(&self, tenant: &TenantId, subject: &SubjectId, until: Position) {
        let mut waiting = self.shared.waiting.lock();
        if waiting.erased.len() < ERASED_MAX {
            waiting.erased.push(((tenant.clone(), subject.clone()), until));
        } else {
            *waiting = Waiting { is_void: true, ..Waiting::default() };
        }
    }

    /// Removes everything: this node has missed commands.
    pub(crate) fn void(&self) {
        // What waits may concern subjects whose erasure was missed.
        *self.shared.waiting.lock() = Waiting { is_void: true, ..Waiting::default() };
    }

    /// Returns events. `None`: they can't be read.
    pub async fn find(&self, whose: Whose) -> Option<Found> {
        let (sender, found) = oneshot::channel();
        self.jobs.try_send(Job::Find(whose, sender)).ok()?;
        found.await.ok()
    }

    /// Writes what is left, and closes the files.
    pub async fn close(&self) {
        let (sender, closed) = oneshot::channel();
        if self.jobs.try_send(Job::Close(sender)).is_ok() {
            // If the thread has ended, there is nothing to wait for.
            let _ = closed.await;
        }
    }
}

/// What the thread needs.
struct HistoryThread {
    /// From when on events wait in the queue.
    since: UnixMs,
    dir: PathBuf,
    days: u64,
    clock: Arc<dyn Clock>,
    shared: Arc<WriterQueue>,
}

impl HistoryThread {
    fn run(self, disk: &dyn Disk, inbox: &Receiver<Job>, lacking: Box<dyn Fn() -> u64 + Send>) {
        let mut days = history::History::new(self.dir.clone(), self.days, lacking);
        let secrets = match Secrets::read(disk, &self.dir) {
            Ok((secrets, is_new)) => {
                // Nobody can read older days without their key.
                if is_new {
                    self.clear(&mut days);
                }
                secrets
            }
            Err(error) => {
                warn!(%error, "there is no history of logins");
                // Nobody would erase subjects from it.
                self.clear(&mut days);
                return;
            }
        };
        // Reported with the first events that can't be written.
        let _ = days.begin(self.since);
        let mut writer = Writer::new(&secrets, self.since);
        let (mut lost, mut is_failing, mut erase_at) = (0, false, UnixMs(0));
        let mut must_clear = false;
        loop {
            let job = inbox.recv_timeout(WRITE_EVERY);
            let now = self.clock.wall();
            let Waiting { is_void, events, mut erased } =
                std::mem::take(&mut *self.shared.waiting.lock());
            must_clear |= is_void;
            if must_clear && now >= erase_at {
                must_clear = !self.clear(&mut days);
                if must_clear {
                    erase_at = now.plus(ERASE_PAUSE);
                }
                writer = Writer::new(&secrets, now);
            }
            events.into_iter().for_each(|(tenant, subject, it)| writer.add(tenant, subject, it));
            if std::mem::replace(&mut lost, self.shared.lost.load(Ordering::Relaxed)) != lost {
                days.missed();
            }
            let must_erase = !erased.is_empty() && now >= erase_at;
            let must_sort =
                must_erase || !matches!(job, Ok(Job::Find(..)) | Err(RecvTimeoutError::Timeout));
            // So that a history without events begins, too, and old days are removed.
            let begun = days.begin(now);
            let written = writer.write(&mut days, now, must_sort);
            match begun.and(written) {
                Err(error) if !is_failing => {
                    warn!(%error, "the history of logins can't be written: events are lost");
                    is_failing = true;
                }
                Ok(()) => is_failing = false,
                Err(_) => {}
            }
            self.shared.lost.fetch_add(std::mem::take(&mut writer.lost), Ordering::Relaxed);
            if must_erase {
                match erase(&mut days, &secrets, &erased) {
                    Ok(()) => erased.clear(),
                    Err(error) => {
                        warn!(%error, "subjects are not yet erased from the history of logins");
                        erase_at = now.plus(ERASE_PAUSE);
                    }
                }
            }
            self.shared.waiting.lock().erased.append(&mut erased);
            match job {
                Ok(Job::Find(whose, to)) => {
                    let hash = secrets.hash(&whose.0, whose.1.as_ref());
                    let (events, since) = find(&mut days, &secrets, hash);
                    let found = Found {
                        events,
                        since_unix_ms: since.map_or(0, |since| since.0),
                        lost: self.shared.lost.load(Ordering::Relaxed),
                    };
                    // The caller may have gone.
                    let _ = to.send(found);
                }
                Ok(Job::Close(closed)) => {
                    drop(days);
                    let _ = closed.send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Returns whether everything is removed.
    fn clear(&self, days: &mut history::History) -> bool {
        let cleared = days.clear();
        if let Err(error) = &cleared {
            let dir = self.dir.display();
            warn!(%error, %dir, "the history can't be removed: remove it yourself");
        }
        cleared.is_ok()
    }
}

/// The newest events, and from when on the history is complete.
fn find(
    days: &mut history::History,
    secrets: &Secrets,
    hash: Hash,
) -> (Vec<v1::LoginEvent>, Option<UnixMs>) {
    let mut found = BTreeMap::new();
    let since = days.find(&prefixes(iter::once(&hash)), |entries| {
        for (key, value) in entries {
            let Some(block) = secrets.open(&key, value) else { continue };
            for (_, event) in events(&block).filter(|(of, _)| *of == hash) {
                if let Ok(decoded) = v1::LoginEvent::decode(event) {
                    found.insert((decoded.position, event.to_vec()), decoded);
                }
            }
        }
        found.len() < EVENTS_MAX
    });
    (found.into_values().rev().take(EVENTS_MAX).collect(), since)
}

/// Removes the events of these subjects, up to these positions, from the files.
fn erase(days: &mut history::History, secrets: &Secrets, erased: &[Erasure]) -> io::Result<()> {
    let mut ends = BTreeMap::<Hash, Position>::new();
    for ((tenant, subject), until) in erased {
        let end = ends.entry(secrets.hash(tenant, Some(subject))).or_default();
        *end = (*end).max(*until);
    }
    let is_left = |(of, event): &(&[u8], &[u8])| {
        let is_later = |end: &Position| {
            v1::LoginEvent::decode(*event).is_ok_and(|event| event.position > end.0)
        };
        ends.get(*of).is_none_or(is_later)
    };
    days.rewrite(&prefixes(ends.keys()), |(key, value)| {
        // One that can't be read could contain them.
        let Some(block) = secrets.open(key, value.clone()) else { return Some(Vec::new()) };
        if events(&block).all(|event| is_left(&event)) {
            return None;
        }
        let mut left = Vec::new();
        events(&block).filter(is_left).for_each(|(of, event)| append(&mut left, of, event));
        // Without randomness, all are removed.
        Some(secrets.seal(key, left).unwrap_or_default())
    })
}

/// Where the events of these subjects may be.
fn prefixes<'a>(hashes: impl Iterator<Item = &'a Hash>) -> Vec<Vec<u8>> {
    let all: BTreeSet<Prefix> = hashes.map(bucket).chain([UNSORTED]).collect();
    all.into_iter().map(Vec::from).collect()
}

fn bucket(hash: &Hash) -> Prefix {
    (u16::from_be_bytes([hash[0], hash[1]]) % BUCKETS).to_be_bytes()
}

/// Adds an event to a block: its subject, its length, and the encoded [`v1::LoginEvent`].
fn append(block: &mut Vec<u8>, of: &[u8], event: &[u8]) {
    block.extend_from_slice(of);
    block.extend_from_slice(&(event.len() as u32).to_be_bytes());
    block.extend_from_slice(event);
}

/// The events of a block, each with its subject.
fn events(mut block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (of, rest) = block.split_at_checked(HASH_BYTES)?;
        let (len, rest) = rest.split_first_chunk()?;
        let (event, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        block = rest;
        Some((of, event))
    })
}

/// Makes blocks of events.
struct Writer<'a> {
    secrets: &'a Secrets,
    unsorted: Vec<u8>,
    buckets: BTreeMap<Prefix, Vec<u8>>,
    /// Events in `buckets`.
    count: usize,
    /// Unsorted blocks that are written, which `buckets` replace.
    replaced: Vec<Vec<u8>>,
    next_sort: UnixMs,
    last_key: u64,
    lost: u64,
}

impl<'a> Writer<'a> {
    fn new(secrets: &'a Secrets, now: UnixMs) -> Self {
        Self {
            secrets,
            unsorted: Vec::new(),
            buckets: BTreeMap::new(),
            count: 0,
            replaced: Vec::new(),
            next_sort: now.plus(SORT_EVERY),
            last_key: 0,
            lost: 0,
        }
    }

    fn add(&mut self, tenant: TenantId, subject: SubjectId, event: LoginEvent) {
        let event = login::encode(&event);
        self.append(&self.secrets.hash(&tenant, Some(&subject)), &event);
        if matches!(event.kind, Some(Kind::Reused(_))) {
            // An erasure would not find what names the subject here.
            let v1::LoginEvent { position, at_unix_ms, client, kind, release, .. } = event;
            let rest = v1::LoginEvent::default();
            let event = v1::LoginEvent { position, at_unix_ms, client, kind, release, ..rest };
            self.append(&self.secrets.hash(&tenant, None), &event);
        }
    }

    fn append(&mut self, of: &Hash, event: &v1::LoginEvent) {
        let start = self.unsorted.len();
        append(&mut self.unsorted, of, &event.encode_to_vec());
        let added = &self.unsorted[start..];
        self.buckets.entry(bucket(of)).or_default().extend_from_slice(added);
        self.count += 1;
    }

    /// Writes what is new. If it is time, or `must_sort`, also sorts.
    fn write(
        &mut self,
        days: &mut history::History,
        now: UnixMs,
        must_sort: bool,
    ) -> io::Result<()> {
        let unsorted = std::mem::take(&mut self.unsorted);
        if must_sort || now >= self.next_sort || self.count >= UNSORTED_MAX {
            self.next_sort = now.plus(SORT_EVERY);
            let (buckets, count) = (std::mem::take(&mut self.buckets), self.count);
            self.count = 0;
            let mut entries = Vec::with_capacity(buckets.len());
            for (bucket, block) in &buckets {
                self.blocks(*bucket, block, now, &mut entries)?;
            }
            let replaced = std::mem::take(&mut self.replaced);
            if entries.is_empty() && replaced.is_empty() {
                return Ok(());
            }
            return days.put(now, entries, replaced).inspect_err(|_| self.lost += count as u64);
        }
        if unsorted.is_empty() {
            return Ok(());
        }
        let mut entries = Vec::new();
        self.blocks(UNSORTED, &unsorted, now, &mut entries)?;
        self.replaced.extend(entries.iter().map(|(key, _)| key.clone()));
        // If this fails, they may still be written when they are sorted.
        days.put(now, entries, Vec::new())
    }

    /// Encrypts events, in blocks of limited length.
    fn blocks(
        &mut self,
        prefix: Prefix,
        all: &[u8],
        now: UnixMs,
        entries: &mut Vec<Entry>,
    ) -> io::Result<()> {
        let mut block = Vec::new();
        let mut all = events(all).peekable();
        while let Some((of, event)) = all.next() {
            append(&mut block, of, event);
            if block.len() >= BLOCK_BYTES || all.peek().is_none() {
                // Unique, even if the clock is set back.
                self.last_key = now.0.max(self.last_key + 1);
                let key = [&prefix[..], &self.last_key.to_be_bytes()].concat();
                let value = self.secrets.seal(&key, std::mem::take(&mut block))?;
                entries.push((key, value));
            }
        }
        Ok(())
    }
}

/// Hashes names, and encrypts values.
struct Secrets {
    names: hmac::Key,
    cipher: LessSafeKey,
}

impl Secrets {
    /// Reads the key, or makes one. It is written again at each start, since the keys of the disk
    /// may have changed. Also returns whether it is new.
    fn read(disk: &dyn Disk, dir: &Path) -> io::Result<(Self, bool)> {
        let path = dir.join("KEY");
        disk.create_dir_all(dir)?;
        let old = match disk.open(&path).and_then(|file| file.read_all()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            old => Some(old?).filter(|key| key.len() == KEY_BYTES),
        };
        let is_new = old.is_none();
        let mut key = old.unwrap_or_else(|| vec![0; KEY_BYTES]);
        if is_new {
            getrandom::fill(&mut key).map_err(io::Error::other)?;
        }
        match disk::replace(disk, &path, &key) {
            // The disk may be full. The old file is still there.
            Err(error) if !is_new => warn!(%error, "the key of the history can't be written again"),
            written => written?,
        }
        let derive = |what: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), what);
        let names = hmac::Key::new(hmac::HMAC_SHA256, derive(b"jeton/logins/names/1").as_ref());
        let values = derive(b"jeton/logins/values/1");
        let cipher = UnboundKey::new(&AES_256_GCM, values.as_ref()).expect("it has 32 bytes");
        Ok((Self { names, cipher: LessSafeKey::new(cipher) }, is_new))
    }

    fn hash(&self, tenant: &TenantId, subject: Option<&SubjectId>) -> Hash {
        // No name contains a zero or is empty.
        let names = [tenant.as_str(), subject.map_or("", SubjectId::as_str)].join("\0");
        let hash = hmac::sign(&self.names, names.as_bytes());
        *hash.as_ref().first_chunk().expect("it has 32 bytes")
    }

    fn seal(&self, key: &[u8], mut block: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let done = self.cipher.seal_in_place_append_tag(unique, Aad::from(key), &mut block);
        done.map_err(io::Error::other)?;
        block.extend_from_slice(&nonce);
        Ok(block)
    }

    /// `None`: it is damaged.
    fn open(&self, key: &[u8], mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let nonce = *sealed.last_chunk::<NONCE_LEN>()?;
        sealed.truncate(sealed.len() - NONCE_LEN);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let len = self.cipher.open_in_place(nonce, Aad::from(key), &mut sealed).ok()?.len();
        sealed.truncate(len);
        Some(sealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pass_erases_all_subjects_that_wait() {
        let dir = tempfile::tempdir().expect("a directory");
        let (secrets, _) = Secrets::read(&RealDisk, dir.path()).expect("a key");
        let mut days = history::History::new(dir.path().to_owned(), 2, Box::new(|| 0));
        let whose = |name: &str| {
            let tenant = TenantId::new("acme").expect("a tenant");
            (tenant, SubjectId::new(name).expect("a subject"))
        };
        let mut block = Vec::new();
        for name in ["ann", "ben", "eve"] {
            for position in 1..=2 {
                let event = v1::LoginEvent { position, ..v1::LoginEvent::default() };
                let (tenant, subject) = whose(name);
                let hash = secrets.hash(&tenant, Some(&subject));
                append(&mut block, &hash, &event.encode_to_vec());
            }
        }
        let key = [&UNSORTED[..], b"1"].concat();
        let block = secrets.seal(&key, block).expect("it is encrypted");
        days.put(UnixMs(1), vec![(key, block)], Vec::new()).expect("it is written");
        let erased = [(whose("ann"), Position(2)), (whose("ben"), Position(1))];
        erase(&mut days, &secrets, &erased).expect("they are erased");
        let mut left = |name| {
            let (tenant, subject) = whose(name);
            find(&mut days, &secrets, secrets.hash(&tenant, Some(&subject))).0.len()
        };
        assert_eq!([left("ann"), left("ben"), left("eve")], [0, 1, 2]);
    }
}

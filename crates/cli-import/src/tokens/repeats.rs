//! Finds tokens that appear in several rows, as happens in SQL joins. The row with the earliest end
//! wins, so a token is never valid, even briefly, if any row marks it as ended.
//!
//! Rows are partitioned by digest, and the partitions are sorted one at a time. Large partitions
//! spill to unnamed temporary files, so a crash leaves nothing behind.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};

use tempfile::SpooledTempFile;

use super::dates::NEVER;
use super::entry::RowContent;
use super::values::LeftOut;

const PARTS: usize = 64;
/// A partition of up to this size stays in memory.
const PART_BYTES_MAX: usize = 256 << 10;

/// The expiry of a token that its row marks as ended. Sorts first.
const ENDED: u64 = 0;

/// A row's sort key, as big-endian numbers: both halves of its digest, its expiry, its issue time,
/// a hash of its owners, and its index in the file.
type Mention = [[u8; 8]; 6];

/// The reason why another row overrides an active row.
#[derive(Clone, Copy)]
enum Overruled {
    Ended,
    Repeated,
    OtherOwner,
}

/// Collects the rows of a file to find duplicate tokens.
pub struct Mentions {
    parts: Vec<BufWriter<SpooledTempFile>>,
    owners: RandomState,
}

impl Mentions {
    pub fn new() -> Self {
        let parts = (0..PARTS).map(|_| BufWriter::new(SpooledTempFile::new(PART_BYTES_MAX)));
        Self { parts: parts.collect(), owners: RandomState::new() }
    }

    pub fn add(&mut self, place: usize, content: &RowContent) -> io::Result<()> {
        let (digest, end, issued, owner) = match content {
            RowContent::Active(it) => (
                it.digest,
                it.expires_at.unwrap_or(NEVER).0,
                it.issued_at.unwrap_or_default().0,
                self.owners.hash_one((&it.subject, &it.client, &it.device)),
            ),
            RowContent::LeftOut(_, Some(digest)) => (*digest, ENDED, 0, 0),
            RowContent::LeftOut(_, None) => return Ok(()),
        };
        let digest = digest.expose();
        let part = &mut self.parts[usize::from(digest[0]) % PARTS];
        part.write_all(&digest[..])?;
        part.write_all([end, issued, owner, place as u64].map(u64::to_be_bytes).as_flattened())
    }

    pub fn compare(self) -> io::Result<Repeats> {
        let mut repeats = Repeats::default();
        for part in self.parts {
            let mut part = part.into_inner()?;
            let mut bytes = Vec::new();
            part.rewind()?;
            part.read_to_end(&mut bytes)?;
            let mentions: &mut [Mention] = bytes.as_chunks_mut().0.as_chunks_mut().0;
            mentions.sort_unstable();
            mentions.chunk_by(|one, next| one[..2] == next[..2]).for_each(|it| repeats.decide(it));
        }
        Ok(repeats)
    }
}

/// The overridden rows, by index. Takes at most one byte per row.
#[derive(Default)]
pub struct Repeats(Vec<Option<Overruled>>);

impl Repeats {
    /// Marks the overridden rows among the sorted rows of one token.
    fn decide(&mut self, all: &[Mention]) {
        let [[_, _, end, _, owner, _], others @ ..] = all else { return };
        let (why, overruled) = if u64::from_be_bytes(*end) == ENDED {
            (Overruled::Ended, others)
        } else if others.iter().all(|[.., other, _]| other == owner) {
            (Overruled::Repeated, others)
        } else {
            (Overruled::OtherOwner, all)
        };
        for place in overruled.iter().map(|[.., place]| u64::from_be_bytes(*place) as usize) {
            self.0.resize(self.0.len().max(place + 1), None);
            self.0[place] = Some(why);
        }
    }

    /// Returns a row's content after duplicates are resolved. Fails if their owners conflict.
    pub fn apply(&self, place: usize, content: RowContent) -> Result<RowContent, String> {
        match (self.0.get(place).copied().flatten(), content) {
            (None, content) => Ok(content),
            (_, RowContent::LeftOut(why, _)) => Ok(RowContent::LeftOut(why, None)),
            (Some(Overruled::Ended), _) => Ok(RowContent::LeftOut(LeftOut::Revoked, None)),
            (Some(Overruled::Repeated), _) => Ok(RowContent::LeftOut(LeftOut::Repeated, None)),
            (Some(Overruled::OtherOwner), _) => Err("another row has its token with another \
                subject, client or device: keep only the right row"
                .to_owned()),
        }
    }
}

//! Finds the tokens that several rows name, as joins of tables produce them. The row that ends a
//! token first counts, so no token works even for a moment if any row shows it as ended.
//!
//! Rows are divided by their digests into parts, which are sorted one at a time. A large part is a
//! temporary file without a name, so a crash leaves nothing behind.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};

use tempfile::SpooledTempFile;

use super::dates::NEVER;
use super::entry::RowContent;
use super::values::LeftOut;

const PARTS: usize = 64;
/// A part of up to this size stays in memory.
const PART_BYTES_MAX: usize = 256 << 10;

/// The end of a token that its row shows as ended.
const ENDED: u64 = 0;

/// A row as big-endian numbers, in the order by which it is sorted: both halves of its digest, its
/// end, its time of issue, a hash of its owners, and its place in the file.
type Mention = [[u8; 8]; 6];

/// Why an active row doesn't count.
#[derive(Clone, Copy)]
enum Overruled {
    Ended,
    Repeated,
    OtherOwner,
}

/// Collects the rows of a file.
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

/// The rows that others overrule, by their places. It takes at most a byte for each row.
#[derive(Default)]
pub struct Repeats(Vec<Option<Overruled>>);

impl Repeats {
    /// Decides among the sorted rows of one token.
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

    /// What a row says once the other rows are considered.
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

//! Finds tokens that appear in several rows, as happens in SQL joins. The row with the earliest
//! expiry is used. If any row marks a token as revoked or expired, the token is not imported, so it
//! never becomes valid, even briefly.
//!
//! Rows are partitioned by digest, and the partitions are sorted one at a time. Large partitions
//! spill to unnamed temporary files, so a crash leaves nothing behind.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};

use tempfile::SpooledTempFile;

use super::dates::NEVER;
use super::entry::RowContent;
use super::values::SkipReason;

const PARTITION_COUNT: usize = 64;
/// The size above which one partition of the rows' sort keys is moved from memory to a temporary
/// file.
const PARTITION_BYTES_MAX: usize = 256 << 10;

/// The expiry time that stands for a revoked or expired row in a sort key. It is zero, so that such
/// a row sorts before all other rows with the same token.
const ENDED_ROW_EXPIRY: u64 = 0;

/// The sort key of a row, as six big-endian numbers: the two halves of the token's digest, the
/// expiry, the issue time, a hash of the subject, client and device, and the row's index in the
/// file.
type SortKey = [[u8; 8]; 6];

/// The reason why a row is not imported when another row has the same token.
#[derive(Clone, Copy)]
enum DuplicateKind {
    /// Another row marks the token as revoked or expired.
    Ended,
    /// Another row has the same token, subject, client and device, and is imported instead.
    Repeated,
    /// Rows with the same token disagree about its subject, client or device.
    OtherOwner,
}

/// Collects the rows of a file to find duplicate tokens.
pub struct DuplicateFinder {
    partitions: Vec<BufWriter<SpooledTempFile>>,
    owner_hasher: RandomState,
}

impl DuplicateFinder {
    pub fn new() -> Self {
        let partitions =
            (0..PARTITION_COUNT).map(|_| BufWriter::new(SpooledTempFile::new(PARTITION_BYTES_MAX)));
        Self { partitions: partitions.collect(), owner_hasher: RandomState::new() }
    }

    pub fn add(&mut self, row_index: usize, content: &RowContent) -> io::Result<()> {
        let (digest, expiry, issued, owner_hash) = match content {
            RowContent::Active(entry) => (
                entry.digest,
                entry.expires_at.unwrap_or(NEVER).0,
                entry.issued_at.unwrap_or_default().0,
                self.owner_hasher.hash_one((&entry.subject, &entry.client, &entry.device)),
            ),
            RowContent::Skipped(_, Some(digest)) => (*digest, ENDED_ROW_EXPIRY, 0, 0),
            RowContent::Skipped(_, None) => return Ok(()),
        };

        // Append the row's `SortKey` to the partition for its digest.
        let digest = digest.expose();
        let partition = &mut self.partitions[usize::from(digest[0]) % PARTITION_COUNT];
        partition.write_all(&digest[..])?;
        partition.write_all(
            [expiry, issued, owner_hash, row_index as u64].map(u64::to_be_bytes).as_flattened(),
        )
    }

    pub fn finish(self) -> io::Result<Duplicates> {
        let mut duplicates = Duplicates::default();
        for partition in self.partitions {
            let mut partition = partition.into_inner()?;
            let mut bytes = Vec::new();
            partition.rewind()?;
            partition.read_to_end(&mut bytes)?;

            // View the bytes as sort keys. Sorting groups the rows by digest (the first two numbers
            // of a key), with each token's earliest expiry first.
            let (numbers, _) = bytes.as_chunks_mut::<8>();
            let (keys, _): (&mut [SortKey], _) = numbers.as_chunks_mut();
            keys.sort_unstable();
            keys.chunk_by(|previous, next| previous[..2] == next[..2])
                .for_each(|rows| duplicates.resolve(rows));
        }
        Ok(duplicates)
    }
}

/// For each row index, the reason why the row is dropped as a duplicate, if it is. Takes at most
/// one byte per row.
#[derive(Default)]
pub struct Duplicates(Vec<Option<DuplicateKind>>);

impl Duplicates {
    /// Takes the sorted rows that contain the same token, and marks all but the first as
    /// duplicates. If the token is active and the rows disagree about its subject, client or
    /// device, marks the first row too.
    fn resolve(&mut self, rows: &[SortKey]) {
        // The first row has the earliest expiry. See `SortKey` for the order of the fields.
        let [[_, _, expiry, _, owner_hash, _], others @ ..] = rows else { return };
        let (reason, dropped_rows) = if u64::from_be_bytes(*expiry) == ENDED_ROW_EXPIRY {
            (DuplicateKind::Ended, others)
        } else if others.iter().all(|[.., other_owner_hash, _]| other_owner_hash == owner_hash) {
            (DuplicateKind::Repeated, others)
        } else {
            (DuplicateKind::OtherOwner, rows)
        };

        for row_index in
            dropped_rows.iter().map(|[.., row_index]| u64::from_be_bytes(*row_index) as usize)
        {
            self.0.resize(self.0.len().max(row_index + 1), None);
            self.0[row_index] = Some(reason);
        }
    }

    /// Returns the content of the row at `row_index`, changed to skipped if the row is a duplicate.
    /// Fails if another row has the same token with a different subject, client or device.
    pub fn apply(&self, row_index: usize, content: RowContent) -> Result<RowContent, String> {
        let Some(kind) = self.0.get(row_index).copied().flatten() else { return Ok(content) };
        if let RowContent::Skipped(reason, _) = content {
            // Drop the digest, so that only the first of the token's revoked or expired rows
            // triggers a revocation.
            return Ok(RowContent::Skipped(reason, None));
        }

        match kind {
            DuplicateKind::Ended => Ok(RowContent::Skipped(SkipReason::Revoked, None)),
            DuplicateKind::Repeated => Ok(RowContent::Skipped(SkipReason::Repeated, None)),
            DuplicateKind::OtherOwner => Err("another row has its token with another \
                subject, client or device: keep only the right row"
                .to_owned()),
        }
    }
}

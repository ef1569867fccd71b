//! An in-memory index of each entry's file offset, by segment. It takes four bytes per entry. A
//! parameter named `index` is a *log index*, the number of an entry. A `sequence` is the number of
//! a segment file.
//!
//! Entries are only appended at the end and only dropped from either end. So the remaining entries
//! of one segment have consecutive indexes and ascending offsets. A segment needs only the index of
//! its first entry and a list of offsets.

use std::collections::VecDeque;
use std::ops::Range;

use super::segment::SegmentFile;

/// Maps log indexes to file offsets. Segments are ordered oldest first, and the last one is being
/// written.
#[derive(Debug, Default)]
pub struct Index {
    segments: VecDeque<Segment>,
}

#[derive(Debug)]
struct Segment {
    sequence: u64,
    file: SegmentFile,
    /// Offset of the end of the segment's last record.
    end_offset: u32,
    /// Log index of the entry at `offsets[0]`.
    first_index: u64,
    offsets: Vec<u32>,
}

/// The location of consecutive log entries in one segment file.
#[derive(Debug)]
pub struct EntryRun {
    pub sequence: u64,
    pub file: SegmentFile,
    /// Log index of the first entry.
    pub first: u64,
    /// Offset of each entry's record.
    pub offsets: Vec<u32>,
    /// Offset at which to stop reading. The range may also contain other records, such as votes.
    pub end: u32,
}

impl Segment {
    fn next_index(&self) -> u64 {
        self.first_index + self.offsets.len() as u64
    }
}

impl Index {
    /// Adds an empty segment as the newest. `next` is the log index of the next entry.
    pub fn add_segment(&mut self, sequence: u64, file: SegmentFile, next: u64) {
        let segment =
            Segment { sequence, file, end_offset: 0, first_index: next, offsets: Vec::new() };
        self.segments.push_back(segment);
    }

    /// Records that entry `index` starts at `offset` in the newest segment.
    pub fn add(&mut self, index: u64, offset: u32) {
        if let Some(segment) = self.segments.back_mut() {
            if segment.offsets.is_empty() {
                segment.first_index = index;
            }
            debug_assert_eq!(segment.next_index(), index, "entries of a segment are consecutive");
            segment.offsets.push(offset);
        }
    }

    /// Records the offset at which the newest segment's records end. Call this after [`Self::add`],
    /// because a read of the last entry stops at that offset.
    pub fn set_end(&mut self, end: u32) {
        if let Some(segment) = self.segments.back_mut() {
            segment.end_offset = end;
        }
    }

    /// Drops the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        for segment in self.segments.iter_mut().rev() {
            if segment.next_index() <= index {
                break;
            }
            segment.offsets.truncate(index.saturating_sub(segment.first_index) as usize);
            segment.first_index = segment.first_index.min(index);
        }
    }

    /// Forgets the entry offsets of each segment whose last entry is at or before `index`. The
    /// segments themselves remain listed until [`Index::remove_unneeded`] is called.
    pub fn purge(&mut self, index: u64) {
        for segment in &mut self.segments {
            if segment.next_index() > index + 1 {
                break;
            }
            segment.offsets.clear();
            segment.first_index = index + 1;
        }
    }

    /// Removes leading segments that have no entries left, and returns their sequence numbers. The
    /// newest segment is never removed.
    pub fn remove_unneeded(&mut self) -> Vec<u64> {
        let mut removed_segments = Vec::new();
        while self.segments.len() > 1
            && let Some(segment) = self.segments.pop_front_if(|front| front.offsets.is_empty())
        {
            removed_segments.push(segment.sequence);
        }
        removed_segments
    }

    /// Returns the oldest segment's sequence number, and the index of the first stored entry.
    pub fn oldest(&self) -> Option<(u64, Option<u64>)> {
        let first = self.segments.iter().find(|segment| !segment.offsets.is_empty());
        Some((self.segments.front()?.sequence, first.map(|segment| segment.first_index)))
    }

    /// Finds the entry `from` in its segment file, together with the following entries before `to`
    /// in the same file. The result covers at most `bytes_max` bytes, but at least one entry.
    /// Returns `None` if the entry `from` is not stored.
    pub fn find_run(&self, from: u64, to: u64, bytes_max: usize) -> Option<EntryRun> {
        let segment_index = self.segments.partition_point(|segment| segment.next_index() <= from);
        let segment =
            self.segments.get(segment_index).filter(|segment| segment.first_index <= from)?;

        let skip_count = (from - segment.first_index) as usize;
        let count_max = (to.min(segment.next_index()) - from) as usize;
        let offsets = &segment.offsets[skip_count..];

        // Include further entries while their total size is within `bytes_max`. Each entry is
        // assumed to extend to the start of the next entry.
        let end_offset =
            |entry: usize| offsets.get(entry + 1).copied().unwrap_or(segment.end_offset);
        let mut count = 1;
        while count < count_max && (end_offset(count) - offsets[0]) as usize <= bytes_max {
            count += 1;
        }

        Some(EntryRun {
            sequence: segment.sequence,
            file: segment.file.clone(),
            first: from,
            offsets: offsets[..count].to_vec(),
            end: end_offset(count - 1),
        })
    }

    /// Returns how many bytes the entry `index` and all later records occupy in the log's files.
    pub fn bytes_since(&self, index: u64) -> u64 {
        let newer_segments = self.segments.iter().filter(|segment| segment.next_index() > index);
        let bytes = newer_segments.map(|segment| {
            let skip_count = index.saturating_sub(segment.first_index) as usize;
            u64::from(segment.end_offset - segment.offsets.get(skip_count).copied().unwrap_or(0))
        });
        bytes.sum()
    }

    /// Returns the first log index to keep if the log must shrink to `bytes`. Counts whole
    /// segments, starting with the newest.
    pub fn first_within(&self, bytes: u64) -> u64 {
        let mut bytes_left = bytes;
        let mut first_index = self.segments.back().map_or(0, Segment::next_index);
        for segment in self.segments.iter().rev() {
            let Some(rest) = bytes_left.checked_sub(u64::from(segment.end_offset)) else { break };
            bytes_left = rest;
            first_index = segment.first_index;
        }
        first_index
    }

    /// Returns the highest log index in the segments whose encryption differs from the current
    /// setting, or `None` if there is no such segment. Ignores the segment that is being written.
    pub fn outdated_upto(&self) -> Option<u64> {
        let closed_segments = self.segments.iter().rev().skip(1);
        let outdated_segments = closed_segments.filter(|segment| segment.file.outdated);
        outdated_segments.map(|segment| segment.next_index().saturating_sub(1)).max()
    }

    /// Returns the sequence numbers of the segments in use.
    pub fn sequences(&self) -> Range<u64> {
        let first = self.segments.front().map_or(0, |segment| segment.sequence);
        first..first + self.segments.len() as u64
    }

    /// Returns the size of the oldest segment's file.
    pub fn oldest_segment_bytes(&self) -> u64 {
        self.segments.front().map_or(0, |segment| segment.file.bytes as u64)
    }

    /// Returns the size of the file that is being written.
    pub fn live_segment_bytes(&self) -> u64 {
        self.segments.back().map_or(0, |segment| segment.file.bytes as u64)
    }

    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }
}

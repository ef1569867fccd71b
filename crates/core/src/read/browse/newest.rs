//! Reads rows backwards by the log positions in their keys, from a store that scans only forwards.
//!
//! Each step scans a window of positions that ends where the last one began. The window grows while
//! it is nearly empty, and shrinks if it has too many rows.

use bytes::Bytes;

use crate::ids::Position;
use crate::tables::{ReadTables, RowsResult};

/// The maximum number of rows that one step of a reverse scan returns. A step may return more if
/// all its rows have the same position.
const STEP_ROWS_MAX: usize = 16;
/// The width of the first window: the positions of 16 log entries. The low `PLACE_BITS` of a
/// position are the command's offset in its entry.
const INITIAL_WINDOW_WIDTH: u64 = 16 << Position::PLACE_BITS;
/// The factor by which the window grows after a step that found no rows.
const EMPTY_WINDOW_GROWTH: u64 = 16;
/// The largest factor by which the window grows after a step that found rows.
const WINDOW_GROWTH_MAX: usize = 4;

/// A row, with the position that its key contains.
pub(super) struct ScannedRow {
    pub(super) position: Position,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// A reverse scan over the keys that start with one of the prefixes, followed by a position.
#[derive(Debug)]
pub(super) struct ReverseScan {
    prefixes: Vec<Vec<u8>>,
    /// The exclusive upper bound of the next window. All rows at or above it have been returned.
    before_position: u64,
    window_width: u64,
    /// The lowest position of the most recent scan window that contained too many rows for one
    /// step.
    overflow_start: Option<u64>,
}

impl ReverseScan {
    pub(super) fn new(prefixes: Vec<Vec<u8>>, before: Position) -> Self {
        Self {
            prefixes,
            before_position: before.0,
            window_width: INITIAL_WINDOW_WIDTH,
            overflow_start: None,
        }
    }

    /// Returns the exclusive upper bound of the remaining positions, or `None` at the end.
    pub(super) fn cursor(&self) -> Option<Position> {
        (self.before_position > 0).then_some(Position(self.before_position))
    }

    /// Returns the next rows, newest first. An empty result doesn't mean that the scan is complete.
    pub(super) fn step(&mut self, tables: &dyn ReadTables) -> RowsResult<Vec<ScannedRow>> {
        let window_start = self.before_position.saturating_sub(self.window_width);
        // Limit the number of rows, unless the scan window covers only a single position. Such a
        // window can't be narrowed, so all its rows must be read at once.
        let rows_max =
            if self.before_position - window_start > 1 { STEP_ROWS_MAX + 1 } else { usize::MAX };

        let mut window_rows = Vec::new();
        for prefix in &self.prefixes {
            let key = |position: u64| [prefix, &position.to_be_bytes()[..]].concat();
            let rows = tables.scan(
                &key(window_start),
                &key(self.before_position),
                rows_max - window_rows.len(),
            )?;
            for (key, value) in rows {
                let Some(position_bytes) = key[prefix.len()..].first_chunk::<8>() else { continue };
                let position = Position(u64::from_be_bytes(*position_bytes));
                window_rows.push(ScannedRow { position, key, value });
            }

            // This window of positions contains too many rows for one step. Return nothing, and let
            // the next step scan a window that is half as wide.
            if window_rows.len() == rows_max {
                self.overflow_start = Some(window_start);
                self.window_width = (self.before_position - window_start) / 2;
                return Ok(Vec::new());
            }
        }

        self.before_position = window_start;
        self.resize_window(window_rows.len());

        window_rows.sort_unstable_by(|a, b| b.position.cmp(&a.position).then(b.key.cmp(&a.key)));
        Ok(window_rows)
    }

    /// Chooses the width of the next window, after a step that found `found_count` rows.
    ///
    /// If a recent window had too many rows and none of them has been reached yet, the next step
    /// scans half of what remains of it. Otherwise the width is scaled so that the next step should
    /// find about [`STEP_ROWS_MAX`] rows.
    fn resize_window(&mut self, found_count: usize) {
        self.overflow_start =
            self.overflow_start.filter(|start| found_count == 0 && *start < self.before_position);
        self.window_width = if let Some(start) = self.overflow_start {
            (self.before_position - start).div_ceil(2)
        } else if let Some(growth) = STEP_ROWS_MAX.checked_div(found_count) {
            self.window_width.saturating_mul(growth.min(WINDOW_GROWTH_MAX) as u64).max(1)
        } else {
            self.window_width.saturating_mul(EMPTY_WINDOW_GROWTH)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{MemTables, Tables as _};

    #[test]
    fn reverse_scan_lists_all_rows_in_few_steps() {
        // Three dense ranges with large gaps between them, and 40 rows at a single position.
        let bursts = [0..40, 5_000..5_003, 1 << 40..(1 << 40) + 100];
        let mut positions: Vec<u64> = bursts.into_iter().flatten().chain([77_777; 40]).collect();
        let mut tables = MemTables::new();
        for (index, position) in positions.iter().enumerate() {
            let key =
                [&[0x44, index as u8 % 3][..], &position.to_be_bytes(), &[index as u8]].concat();
            tables.put(key, vec![1]);
        }

        let prefixes = (0..3).map(|index| vec![0x44, index]).collect();
        let mut scan = ReverseScan::new(prefixes, Position(1 << 50));
        let mut listed_positions = Vec::new();
        for _ in 0..250 {
            listed_positions
                .extend(scan.step(&tables).unwrap().into_iter().map(|row| row.position.0));
        }

        positions.sort_unstable_by(|a, b| b.cmp(a));
        assert_eq!((listed_positions, scan.cursor()), (positions, None));
    }
}

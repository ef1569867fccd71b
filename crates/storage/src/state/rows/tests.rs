//! Tests of caching and eviction, and that reads are correct whichever rows are cached.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{COLD_KINDS, ReadTables as _, Tables as _};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;
use crate::disk::MemDisk;
use crate::state::{State, StateMarker, StateOptions, Waits};

const WARM_KIND: u8 = 0x40;
const COLD_KIND: u8 = COLD_KINDS[0];

/// A state and its expected rows.
struct Model {
    state: State,
    rows: BTreeMap<Bytes, Bytes>,
    digest: u128,
}

fn key(kind: u8, number: u16) -> Bytes {
    [&[kind][..], &number.to_be_bytes()].concat().into()
}

impl Model {
    fn new(memory_bytes: usize) -> Self {
        let options = StateOptions { memory_bytes, checkpoint_bytes: 1, ..StateOptions::default() };
        let (state, _) = State::open(Arc::new(MemDisk::new()), Path::new("/s"), options).unwrap();
        Self { state, rows: BTreeMap::new(), digest: 0 }
    }

    /// Applies one log entry to the state and the expected rows. Each write is a key with the
    /// length of its new value, or with `None` to remove the row.
    fn write(&mut self, writes: impl Iterator<Item = (Bytes, Option<usize>)>) {
        let index = self.state.marker().map_or(1, |marker| marker.index + 1);
        let mut changes = self.state.begin().unwrap();

        for (key, len) in writes {
            let old_digest =
                self.rows.remove(&key).map_or(0, |old_digest| row_digest(&key, &old_digest));
            self.digest = self.digest.wrapping_sub(old_digest);
            changes.delete(&key);
            if let Some(value) = len.map(|len| vec![index as u8; len]) {
                self.digest = self.digest.wrapping_add(row_digest(&key, &value));
                changes.put(key.to_vec(), value.clone());
                self.rows.insert(key, value.into());
            }
        }

        changes.commit(StateMarker { index, rows: self.digest, opaque: Bytes::new() });
    }

    /// Writes 4,000 rows of `len` bytes, or removes them if `len` is `None`. Then builds a base
    /// file.
    fn fill(&mut self, kind: u8, len: Option<usize>) {
        self.write((0..4_000).map(|number| (key(kind, number), len)));
        self.state.checkpoint(&|_| Ok(())).unwrap();
        self.state.build_base().unwrap();
    }

    fn table_bytes(&self) -> usize {
        self.state.layers().rows().table().bytes()
    }

    fn count_cached_rows(&self, kind: u8) -> usize {
        let is_in_memory =
            |key: Bytes| self.state.layers().committed().get(&key, ReadMode::Memory).is_ok();
        (0..4_000).filter(|number| is_in_memory(key(kind, *number))).count()
    }

    /// Writes a random run of adjacent rows, then checks a random get and scan against the model.
    fn step(&mut self, random: &mut SmallRng) {
        let kind = [WARM_KIND, COLD_KIND][random.random_range(0..2)];
        let first = random.random_range(0..400);
        let put_probability = random.random();
        self.write((first..first + random.random_range(0..40)).map(|number| {
            let len_max = if random.random_ratio(1, 50) { 40_000 } else { 2_000 };
            (
                key(kind, number),
                random.random_bool(put_probability).then(|| random.random_range(0..len_max)),
            )
        }));

        let [lookup_key, from] = [0; 2].map(|_| key(kind, random.random_range(0..400)));
        assert!(
            self.state.view().get(&lookup_key).unwrap().as_ref() == self.rows.get(&lookup_key),
            "{lookup_key:?}"
        );

        let scanned_rows = self.state.view().scan(&from, &[0xff], 30).unwrap();
        assert!(
            scanned_rows
                .iter()
                .map(|(key, value)| (key, value))
                .eq(self.rows.range(from..).take(30))
        );
    }
}

#[test]
fn memory_stays_bounded_while_reading_more_rows_than_fit_in_the_cache() {
    let mut model = Model::new(256 << 10);
    model.fill(WARM_KIND, Some(250));

    for number in 0..4_000_u32 {
        // 2,473 is coprime to 4,000, so this visits every row once, in scattered order.
        let key = key(WARM_KIND, (number * 2_473 % 4_000) as u16);
        assert_eq!(model.state.view().get(&key).unwrap().as_ref(), model.rows.get(&key));
        assert!(model.table_bytes() < 300 << 10, "{}", model.table_bytes());
    }
}

#[test]
fn rarely_read_rows_use_a_limited_part_of_the_cache() {
    let mut model = Model::new(1 << 30);
    model.fill(COLD_KIND, Some(250));

    Waits::reset();
    for (key, value) in &model.rows {
        assert_eq!(model.state.view().get(key).unwrap().as_ref(), Some(value));
    }
    let frame_count = model.state.layers().base().frames().parts().count() as u64;
    assert!(Waits::current().read_count <= frame_count, "reads in key order share their frame");
    assert!(model.table_bytes() < 2 * COLD_BYTES_MAX, "{}", model.table_bytes());
}

#[test]
fn reading_large_rows_keeps_memory_bounded() {
    const LARGE_KIND: u8 = 0x43;
    let mut model = Model::new(1 << 20);
    model.write((0..8).map(|number| (key(LARGE_KIND, number), Some(400 << 10))));
    model.fill(WARM_KIND, Some(250));
    // The scan loads the small rows, and marks them as recently used.
    model.state.view().scan(&[WARM_KIND], &[COLD_KIND], 4_000).unwrap();

    for number in 0..8 {
        assert!(model.state.view().get(&key(LARGE_KIND, number)).unwrap().is_some());
        assert!(model.table_bytes() < 3 << 19, "{}", model.table_bytes());
    }
}

#[test]
fn disk_space_estimate_includes_rows_removed_during_a_checkpoint() {
    let mut model = Model::new(1 << 30);
    model.write([(key(WARM_KIND, 0), Some(100_000))].into_iter());

    // Remove the row only after `freeze` has fixed the checkpoint's content. The checkpoint and the
    // next base file therefore still contain the row.
    model.state.inner.layers.write().freeze();
    model.write([(key(WARM_KIND, 0), None)].into_iter());
    model.state.checkpoint(&|_| Ok(())).unwrap();
    assert!(model.state.reserved_disk_bytes().load(Ordering::Relaxed) > 100_000);

    model.state.build_base().unwrap();
    assert_eq!(model.state.layers().checkpointed_change_size().bytes, 0);
}

#[test]
fn building_a_base_file_evicts_only_tombstones_and_rarely_read_rows_from_memory() {
    let mut model = Model::new(1 << 30);
    model.fill(COLD_KIND, Some(250));
    assert!(model.count_cached_rows(COLD_KIND) < 200);

    // Rows of `WARM_KIND` stay in memory when a new base file is built, and are not held twice.
    for len in [200, 250] {
        model.fill(WARM_KIND, Some(len));
        assert_eq!(model.count_cached_rows(WARM_KIND), 4_000);
        assert!(model.table_bytes() < 4_000 * len * 3 / 2, "{}", model.table_bytes());
    }

    // Read half of the rows of `COLD_KIND`, which are only cached while in use. Then remove all
    // rows of `WARM_KIND`.
    model.state.view().scan(&key(COLD_KIND, 0), &[0xff], 2_000).unwrap();
    model.fill(WARM_KIND, None);
    assert!(
        (1_900..2_300).contains(&model.count_cached_rows(COLD_KIND)),
        "recently read cold rows must stay cached"
    );
    assert_eq!(
        model.state.layers().rows().table().range((&[WARM_KIND], Some(&[COLD_KIND]))).count(),
        0
    );
}

#[test]
fn reads_match_model_for_any_memory_limit_and_checkpoint_order() {
    for seed in 0..12 {
        let mut model = Model::new(1 << (15 + seed % 6));
        let mut random = SmallRng::seed_from_u64(seed);
        for _ in 0..200 {
            model.step(&mut random);
            if random.random_ratio(1, 4) {
                model.state.checkpoint(&|_| Ok(())).unwrap();
            } else if random.random_ratio(1, 8) {
                model.state.build_base().unwrap();
            }
        }
    }
}

#[test]
fn reads_match_model_during_concurrent_eviction_and_base_builds() {
    let mut model = Model::new(256 << 10);
    let mut random = SmallRng::seed_from_u64(0);
    let state = model.state.clone();
    let is_done = AtomicBool::new(false);
    let repeat = |work: fn(&State)| {
        while !is_done.load(Ordering::Relaxed) {
            work(&state);
            std::thread::yield_now();
        }
    };

    std::thread::scope(|scope| {
        scope.spawn(|| repeat(|state| drop(state.checkpoint(&|_| Ok(())).unwrap())));
        scope.spawn(|| repeat(|state| drop(state.build_base().unwrap())));
        scope.spawn(|| repeat(|state| drop(state.view().scan(&[WARM_KIND], &[0xff], 99).unwrap())));

        let result = scope.spawn(|| (0..1_000).for_each(|_| model.step(&mut random))).join();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
fn unlocked_views_keep_their_rows_across_writes_evictions_and_base_builds() {
    for seed in 0..4 {
        let mut model = Model::new(1 << (15 + 2 * seed));
        let mut random = SmallRng::seed_from_u64(seed);
        let state = model.state.clone();
        let mut views = VecDeque::new();
        for _ in 0..60 {
            let view = state.view();
            view.unlock();
            views.push_front((view, model.rows.clone()));
            views.truncate(8);

            model.step(&mut random);
            if random.random_ratio(1, 6) {
                state.checkpoint(&|_| Ok(())).unwrap();
                state.build_base().unwrap();
            }

            for (view, rows) in &views {
                let from = key(WARM_KIND, random.random_range(0..400));
                assert!(view.get(&from).unwrap().as_ref() == rows.get(&from));
                let page = view.scan(&from, &[0xff], 20).unwrap();
                assert!(
                    page.iter().map(|(key, value)| (key, value)).eq(rows.range(from..).take(20))
                );
            }
        }
    }
}

#[test]
fn unlocked_view_fails_once_its_undo_log_is_full() {
    let mut model = Model::new(1 << 30);
    let state = model.state.clone();
    let view = state.view();
    view.unlock();
    for _ in 0..34 {
        model.write([(key(WARM_KIND, 0), Some(1 << 20))].into_iter());
    }
    assert!(view.get(&key(WARM_KIND, 0)).is_err());
}

#[test]
fn writer_waits_once_for_each_round_of_prefetched_rows() {
    let mut model = Model::new(64 << 10);
    model.fill(WARM_KIND, Some(250));
    let changes = model.state.begin().unwrap();
    let numbers = || (0..1_500).step_by(100);

    // Each row leads to a second one.
    changes.prefetch(&|rows| {
        for number in numbers() {
            if rows.get(&key(WARM_KIND, number)).unwrap().is_some() {
                rows.get(&key(WARM_KIND, number + 2_000)).unwrap();
                rows.delete(&key(WARM_KIND, number));
            }
        }
    });
    for number in numbers().flat_map(|number| [number, number + 2_000]) {
        let key = key(WARM_KIND, number);
        assert_eq!(changes.get(&key).unwrap().as_ref(), model.rows.get(&key));
    }
    assert_eq!(Waits::current().read_count, 2);
}

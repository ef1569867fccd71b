//! Orders a benchmark's items so that a run that is too short to use all of them still samples the
//! whole set evenly.

/// Returns the numbers `0..count` in a scattered order. Any contiguous part of the result is spread
/// evenly over the whole range. For example, `spread(10)` steps by 7, and yields 0, 7, 4, 1, 8, 5,
/// 2, 9, 6, 3.
pub fn spread(count: usize) -> impl Iterator<Item = usize> {
    // Stepping by `count` times 0.618 (the inverse of the golden ratio) keeps the gaps between
    // visited numbers small. The step must be coprime with `count`, so that every number is
    // visited.
    let golden_step = count * 618_034 / 1_000_000;
    let step = (golden_step.max(1)..).find(|step| are_coprime(*step, count)).unwrap_or(1);
    std::iter::successors(Some(0), move |last| Some((last + step) % count)).take(count)
}

fn are_coprime(mut a: usize, mut b: usize) -> bool {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_index_is_visited_once() {
        for count in [0, 1, 2, 3, 16, 1_000, 4_096, 9_973] {
            let mut visited_indexes: Vec<_> = spread(count).collect();
            visited_indexes.sort_unstable();
            assert_eq!(visited_indexes, (0..count).collect::<Vec<_>>(), "{count}");
        }
    }

    #[test]
    fn first_visited_indexes_are_spread_over_the_whole_range() {
        let count = 100_000;
        for from in [0, 31_000, 98_000] {
            let mut counts_per_decile = [0; 10];
            for number in spread(count).skip(from).take(2_000) {
                counts_per_decile[number * 10 / count] += 1;
            }
            // Each tenth of the range should get about 200 of the 2,000 visits.
            assert!(
                counts_per_decile.iter().all(|visits| (180..=220).contains(visits)),
                "{counts_per_decile:?}"
            );
        }
    }
}

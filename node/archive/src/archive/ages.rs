//! How old the archive's points are at least, which decides what pruning may delete.
//! Invariant: one jump of the time of day makes no point older. Time counts as it passes on the monotonic clock, and
//! before that by the gaps between the points, without the largest.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::names::PointName;

/// A gap counts as this part of `keep` at most, which is all that a second jump can take.
const GAP_PART: i64 = 8;

/// The age of each point when it was first listed, and that instant.
#[derive(Default)]
pub(super) struct Ages(BTreeMap<PointName, (Duration, Instant)>);

impl Ages {
    /// `points` are all of the cluster, in the order of their chains.
    pub fn follow<'a>(&mut self, points: impl DoubleEndedIterator<Item = &'a PointName>, now_ms: i64, keep_ms: u64) {
        let gap_max = i64::try_from(keep_ms).unwrap_or(i64::MAX) / GAP_PART;
        let known = std::mem::take(&mut self.0);
        let mut later_ms = now_ms;
        let mut gaps_ms = 0;
        let mut largest_ms = 0;

        for point in points.rev() {
            // A gap is negative where a generation has got points during the first copy of the next.
            let gap = (later_ms - point.time_ms).clamp(-gap_max, gap_max);
            gaps_ms += gap;
            largest_ms = gap.max(largest_ms);
            later_ms = point.time_ms;

            let by_clock_ms = if point.time_ms <= now_ms { now_ms - point.time_ms } else { i64::MAX };
            let age = Duration::from_millis((gaps_ms - largest_ms).clamp(0, by_clock_ms) as u64);
            self.0.insert(point.clone(), known.get(point).copied().unwrap_or((age, Instant::now())));
        }
    }

    pub fn is_old(&self, point: &PointName, keep_ms: u64) -> bool {
        self.0.get(point).is_some_and(|(age, at)| *age + at.elapsed() > Duration::from_millis(keep_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::GenerationName;

    const HOUR_MS: i64 = 3_600_000;
    const YEARS: i64 = 50_000;
    const KEEP_MS: u64 = 100 * HOUR_MS as u64;

    fn points(hours: impl Iterator<Item = i64>) -> Vec<PointName> {
        let generation = GenerationName { cluster_id: "c".to_owned(), number: 1, id: 1 };
        let mut points = Vec::new();
        for (number, hour) in (1..).zip(hours) {
            let generation = generation.clone();
            let time_ms = hour * HOUR_MS;
            points.push(PointName { generation, number, time_ms, is_partial: false, id: number, parent: number - 1 });
        }
        points
    }

    fn count_old(ages: &mut Ages, points: &[PointName], now_hour: i64) -> usize {
        ages.follow(points.iter(), now_hour * HOUR_MS, KEEP_MS);
        points.iter().filter(|point| ages.is_old(point, KEEP_MS)).count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_archiver_believes_even_rare_points_but_no_jump() {
        assert_eq!(count_old(&mut Ages::default(), &points(0..=115), 115), 14);
        assert_eq!(count_old(&mut Ages::default(), &points(0..=115), YEARS), 15);
        assert_eq!(count_old(&mut Ages::default(), &points((0..=240).step_by(24)), 240), 1);
        assert_eq!(count_old(&mut Ages::default(), &points(0..=99), 104 + YEARS), 0);

        let ahead_and_back = points((0..30).chain(YEARS..YEARS + 30).chain(60..90));
        assert_eq!(count_old(&mut Ages::default(), &ahead_and_back, 90), 0);
        let behind_and_back = points((YEARS..YEARS + 30).chain(0..30).chain(YEARS + 60..YEARS + 90));
        assert_eq!(count_old(&mut Ages::default(), &behind_and_back, YEARS + 90), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_point_of_any_time_grows_old_as_time_passes() {
        let points = points([YEARS, 0].into_iter());
        let mut ages = Ages::default();
        assert_eq!(count_old(&mut ages, &points, 0), 0);
        tokio::time::advance(Duration::from_millis(KEEP_MS)).await;
        assert_eq!(count_old(&mut ages, &points, 2 * YEARS), 0);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(count_old(&mut ages, &points, 0), 2);
    }
}

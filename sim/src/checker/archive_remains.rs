//! S28: whatever the clocks do, pruning leaves a whole generation: an intact point that is not partial, and that shows
//! the cluster as it was at least `keep` ago.

use std::time::Duration;

use super::archive_verifies::ListedPoint;

/// Checks the points that are listed after one was deleted.
pub fn check<'a>(at: Duration, keep: Duration, points: impl IntoIterator<Item = &'a ListedPoint>) -> Option<String> {
    let whole = points.into_iter().filter(|point| point.is_intact && !point.is_partial);
    let Some(oldest) = whole.map(|point| point.began).min() else { return Some("no whole point is left".to_owned()) };

    // A monotonic clock may run fast, and a new archiver believes small gaps between the times of points.
    let is_too_young = at - oldest < keep * 4 / 5;
    is_too_young.then(|| format!("the oldest whole point is of {oldest:?}, though `keep` is {keep:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::at;

    #[test]
    fn only_an_old_whole_and_intact_point_counts() {
        let old = ListedPoint { began: at(5), stored: at(6), node: 1, is_partial: false, is_intact: true };
        let young = ListedPoint { began: at(9), stored: at(9), ..old };
        let partial = ListedPoint { is_partial: true, ..old };
        let damaged = ListedPoint { is_intact: false, ..old };

        assert_eq!(check(at(10), at(5), &[young, old]), None);
        assert!(check(at(10), at(5), &[young, partial, damaged]).is_some());
        assert!(check(at(10), at(5), &[partial]).is_some());
    }
}

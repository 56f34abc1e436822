//! L20: while clients write and nothing fails, the newest whole point is at most three intervals old, even when a new
//! full backup takes much longer than that.

use std::time::Duration;

use super::archive_verifies::ListedPoint;

const INTERVALS_MAX: u32 = 3;

/// An archive without any point passes, because L15 reports it.
pub fn check<'a>(at: Duration, every: Duration, points: impl IntoIterator<Item = &'a ListedPoint>) -> Option<String> {
    let whole = points.into_iter().filter(|point| point.is_intact && !point.is_partial);
    let age = at - whole.map(|point| point.began).max()?;
    (age > every * INTERVALS_MAX).then(|| format!("the newest whole point is {age:?} old, but `every` is {every:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::at;

    #[test]
    fn the_age_of_a_point_includes_its_upload() {
        let slow = ListedPoint { began: at(3), stored: at(10), node: 1, is_partial: false, is_intact: true };
        let fresh = ListedPoint { began: at(4), stored: at(5), ..slow };

        assert_eq!(check(at(10), at(2), &[fresh, slow]), None);
        assert!(check(at(10), at(2), &[slow, ListedPoint { is_partial: true, ..fresh }]).is_some());
    }
}

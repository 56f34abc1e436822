//! Compares the window with a model that looks at every message, and tests its bounds and its cost.

use std::cell::Cell;

use proptest::prelude::*;

use super::*;

/// A log in which every key and status is known.
#[derive(Default)]
struct Plain {
    messages: Vec<(Option<u64>, Status)>,
    now: i64,
}

impl Plain {
    fn of(keys: impl IntoIterator<Item = u64>) -> Self {
        Self { messages: keys.into_iter().map(|key| (Some(!key), Status::Ready)).collect(), now: 0 }
    }

    fn end(&self) -> i64 {
        self.messages.len() as i64
    }

    fn status(&self, offset: i64) -> Status {
        match self.messages[offset as usize].1 {
            Status::Delayed(time) if time <= self.now => Status::Ready,
            status => status,
        }
    }

    fn set(&mut self, offset: i64, status: Status) {
        self.messages[offset as usize].1 = status;
    }

    fn with(&self, status: Status) -> impl Iterator<Item = i64> {
        (0..self.end()).filter(move |offset| self.status(*offset) == status)
    }

    fn free(&self) -> Vec<i64> {
        let key = |offset: i64| self.messages[offset as usize].0;
        let blocks = |other: i64, offset: i64| match self.status(other) {
            _ if key(offset).is_none() || key(other) != key(offset) => false,
            Status::Held => true,
            Status::Over => false,
            Status::Ready | Status::Delayed(_) => other < offset,
        };
        self.with(Status::Ready).filter(|offset| !(0..self.end()).any(|other| blocks(other, *offset))).collect()
    }

    /// Reads up to `count` of the records that the window wants.
    fn read(&self, window: &Window, count: usize) -> Read {
        let unsettled = |from: i64| (from..self.end()).filter(move |offset| self.status(*offset) != Status::Over);
        let Wanted { offsets, upto } = window.wanted(self.end(), |from| unsettled(from).map(|one| (one, one + 1)));
        let keys = offsets.iter().take(count).map(|offset| (*offset, self.messages[*offset as usize].0)).collect();
        Read { keys, upto: offsets.get(count).map_or(upto, |stopped| upto.min(*stopped)) }
    }

    fn ask(&self, window: &mut Window) -> Vec<i64> {
        window.free(usize::MAX, self.now, |offset| self.status(offset))
    }

    fn fill(&self, window: &mut Window) -> Vec<i64> {
        let delayed = (0..self.end()).filter(|offset| matches!(self.status(*offset), Status::Delayed(_))).count();
        self.ask(window);
        while window.can_read(self.end()) {
            window.learn(self.read(window, usize::MAX));
            window.exempt(delayed, usize::MAX);
            self.ask(window);
        }
        self.ask(window)
    }
}

fn roomy() -> Window {
    Window { spare: usize::MAX, ..Window::default() }
}

#[test]
fn a_hot_key_fills_the_window_and_is_named() {
    let mut plain = Plain::of(std::iter::repeat_n(7, KEY_WINDOW_MAX).chain([8]));
    let mut window = roomy();
    assert_eq!(plain.fill(&mut window), [0]);
    assert!(window.size() == KEY_WINDOW_MAX && window.is_full(plain.end()));
    assert_eq!(window.hot_backlogs(), [KeyBacklog { last: KEY_WINDOW_MAX as i64 - 1, messages: KEY_WINDOW_MAX }]);

    let floor = KEY_READ_MAX as i64;
    (0..floor).for_each(|offset| plain.set(offset, Status::Over));
    window.follow(floor);
    assert_eq!(plain.fill(&mut window), [floor, KEY_WINDOW_MAX as i64]);
    assert!(!window.is_full(plain.end()));
}

#[test]
fn each_of_several_hot_keys_is_named() {
    let plain = Plain::of([9].into_iter().chain((1..100).map(|offset| offset % 3)));
    let mut window = Window::default();
    assert_eq!(plain.fill(&mut window), [0, 1, 2, 3]);
    assert!(window.is_full(plain.end()));
    assert_eq!(window.hot_backlogs(), [61, 62, 63].map(|last| KeyBacklog { last, messages: 21 }));
}

#[test]
fn no_key_is_hot_among_many_with_a_few_messages() {
    let plain = Plain::of((0..4_000).map(|offset| offset / 2));
    let mut window = roomy();
    plain.fill(&mut window);
    assert!(window.hot_backlogs().is_empty());
}

#[test]
fn a_window_of_messages_that_only_lack_a_consumer_is_not_full() {
    let plain = Plain::of(0..100);
    let mut window = Window::default();
    assert_eq!(plain.fill(&mut window).len(), KEY_WINDOW_MIN);
    assert!(!window.is_full(plain.end()));
}

#[test]
fn delayed_messages_block_only_their_own_keys() {
    let delayed = KEY_WINDOW_MAX as i64 + 1;
    let mut plain = Plain::of((0..delayed as u64).chain([0, u64::from(u32::MAX)]));
    (0..delayed).for_each(|offset| plain.set(offset, Status::Delayed(1)));
    let mut window = roomy();
    assert_eq!(plain.fill(&mut window), [delayed + 1]);

    plain.now = 1;
    assert_eq!(window.free(2, plain.now, |offset| plain.status(offset)), [0, 1]);
    assert_eq!(window.free.len(), KEY_WINDOW_MAX, "the other due messages are checked later");
}

#[test]
fn places_are_exempt_within_a_budget_and_until_the_window_shrinks() {
    let mut plain = Plain::of(0..10);
    let mut window = roomy();
    plain.fill(&mut window);
    assert_eq!([window.exempt(8, 5), window.exempt(8, 5), window.exempt(0, 0)], [5, 8, 8]);
    assert_eq!(window.size(), 2);

    (0..7).for_each(|offset| plain.set(offset, Status::Over));
    plain.ask(&mut window);
    assert_eq!(window.exempt(0, 0), 3);
}

#[test]
fn a_window_without_a_budget_stays_small_and_goes_on() {
    let mut plain = Plain::of(std::iter::repeat_n(7, 3 * KEY_WINDOW_MIN));
    let mut window = Window::default();
    for offset in 0..plain.end() {
        assert_eq!(plain.fill(&mut window), [offset]);
        assert!(window.size() <= KEY_WINDOW_MIN);
        plain.set(offset, Status::Over);
    }
}

#[test]
fn a_delivery_asks_for_a_few_messages_however_many_are_held() {
    let mut plain = Plain::of((0..4_000).map(|offset| offset % 2_000));
    let mut window = roomy();
    for offset in plain.fill(&mut window) {
        plain.set(offset, Status::Held);
        window.hold(offset);
    }
    assert!(plain.ask(&mut window).is_empty());

    plain.set(1_500, Status::Over);
    window.touch(1_500, 1_501);
    let asked = Cell::new(0);
    let free = window.free(1, 0, |offset| {
        asked.set(asked.get() + 1);
        plain.status(offset)
    });
    assert_eq!((free, asked.get()), (vec![3_500], 3));
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn a_window_frees_what_a_look_at_every_message_would(
        steps in proptest::collection::vec((0u8..16, 0usize..1_000), 1..200),
    ) {
        let mut plain = Plain::default();
        let mut window = roomy();
        let mut reading: Option<Read> = None;
        for (kind, number) in steps {
            let pick = |offsets: Vec<i64>| offsets.get(number % offsets.len().max(1)).copied();
            let any = pick((0..plain.end()).collect());
            let held = pick(plain.with(Status::Held).collect());
            match (kind, any, held) {
                (0..=3, ..) => {
                    let key = Some(number as u64 % 5).filter(|key| *key > 0).map(|key| !key);
                    let status = if number % 7 == 0 { Status::Delayed(plain.now + 2) } else { Status::Ready };
                    plain.messages.push((key, status));
                }
                // A read takes time, and may stop early.
                (4..=6, ..) => match reading.take() {
                    Some(read) => window.learn(read),
                    None => reading = Some(plain.read(&window, 1 + number % 6)),
                },
                (7..=9, ..) => {
                    let free = plain.ask(&mut window);
                    prop_assert!(free.iter().all(|offset| plain.free().contains(offset)), "{free:?} {window:?}");
                    if let Some(offset) = pick(free) {
                        plain.set(offset, Status::Held);
                        window.hold(offset);
                    }
                }
                (10 | 11, _, Some(offset)) => {
                    let outcomes = [Status::Over, Status::Over, Status::Ready, Status::Delayed(plain.now + 2)];
                    plain.set(offset, outcomes[number % 4]);
                    window.touch(offset, offset + 1);
                }
                // A gateway reports a message that an earlier leader has delivered.
                (12, Some(offset), _) if plain.status(offset) != Status::Over => {
                    plain.set(offset, Status::Held);
                    window.hold(offset);
                }
                // A ready message is removed, and the window is not told.
                (13, Some(offset), _) if plain.messages[offset as usize].1 == Status::Ready => {
                    plain.set(offset, Status::Over);
                }
                // A seek.
                (14, Some(to), _) if number % 3 == 0 => {
                    let again: Vec<i64> = plain.with(Status::Over).filter(|offset| *offset >= to).collect();
                    again.into_iter().for_each(|offset| plain.set(offset, Status::Ready));
                    window = Window { spare: usize::MAX, ..Window::new(plain.with(Status::Held)) };
                    reading = None;
                }
                _ => plain.now += 1,
            }
        }
        prop_assert_eq!(plain.fill(&mut window), plain.free());

        (0..plain.end()).for_each(|offset| plain.set(offset, Status::Over));
        window.follow(plain.end());
        prop_assert!(plain.ask(&mut window).is_empty() && window.lines.is_empty() && window.delayed.count() == 0);
    }
}

//! A deque that compresses its items in memory, for the indexes that have an item for every so many bytes of a log.
//!
//! An item is a few numbers, each of which rises at a fairly steady rate. A block stores only the changes of those
//! rates, as variable-length integers. The items at both ends stay uncompressed, because every append uses them, and a
//! search decodes at most one block.
//! Invariants: the encoding is lossless for any numbers in any order. Blocks are never stored or sent.

use std::collections::VecDeque;
use std::fmt;

/// The items of one block. Larger blocks save little memory and make searches slower.
const BLOCK_ITEMS: usize = 128;

/// An item that consists of `N` numbers.
pub trait Columns<const N: usize>: Copy {
    fn to_columns(self) -> [u64; N];
    fn from_columns(columns: [u64; N]) -> Self;
}

/// Holds the items of `head`, `blocks` and `tail`, in that order.
#[derive(Clone)]
pub struct DeltaDeque<T, const N: usize> {
    /// Holds at least the first two items, if they exist.
    head: VecDeque<T>,
    blocks: VecDeque<Block<T, N>>,
    /// Holds at most `BLOCK_ITEMS`.
    tail: VecDeque<T>,
}

impl<T: Columns<N>, const N: usize> DeltaDeque<T, N> {
    pub fn len(&self) -> usize {
        self.head.len() + self.blocks.len() * BLOCK_ITEMS + self.tail.len()
    }

    pub fn is_empty(&self) -> bool {
        self.head.is_empty()
    }

    pub fn front(&self) -> Option<T> {
        self.head.front().copied()
    }

    pub fn second(&self) -> Option<T> {
        self.head.get(1).copied()
    }

    pub fn back(&self) -> Option<T> {
        match (self.tail.back(), self.blocks.back()) {
            (Some(last), _) => Some(*last),
            (None, Some(block)) => block.items().last(),
            (None, None) => self.head.back().copied(),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = T> {
        let compressed = self.blocks.iter().flat_map(|block| block.items());
        self.head.iter().copied().chain(compressed).chain(self.tail.iter().copied())
    }

    /// Returns the last item for which `is_before` is true, and the first for which it is false. As with
    /// [`slice::partition_point`], all items of the first kind must precede those of the second.
    pub fn around(&self, is_before: impl Fn(&T) -> bool) -> (Option<T>, Option<T>) {
        let search = |items: &VecDeque<T>| {
            let count = items.partition_point(&is_before);
            (count.checked_sub(1).map(|last| items[last]), items.get(count).copied())
        };
        if !self.head.back().is_some_and(&is_before) {
            return search(&self.head);
        }
        if self.tail.front().is_some_and(&is_before) {
            return search(&self.tail);
        }

        let count = self.blocks.partition_point(|block| is_before(&block.first));
        let mut before = self.head.back().copied();
        if let Some(last) = count.checked_sub(1) {
            for item in self.blocks[last].items() {
                if !is_before(&item) {
                    return (before, Some(item));
                }
                before = Some(item);
            }
        }
        (before, self.blocks.get(count).map(|block| block.first).or(self.tail.front().copied()))
    }

    /// Adds an item that stays uncompressed.
    pub fn push_front(&mut self, item: T) {
        self.head.push_front(item);
    }

    pub fn push_back(&mut self, item: T) {
        if self.head.len() < 2 {
            self.head.push_back(item);
            return;
        }
        if self.tail.len() == BLOCK_ITEMS {
            self.blocks.push_back(Block::encode(self.tail.make_contiguous()));
            self.tail.clear();
        }
        self.tail.push_back(item);
    }

    pub fn pop_front(&mut self) -> Option<T> {
        let item = self.head.pop_front();
        if self.head.len() < 2 {
            match self.blocks.pop_front() {
                Some(block) => self.head.extend(block.items()),
                None => self.head.extend(self.tail.pop_front()),
            }
            if self.blocks.len() < self.blocks.capacity() / 4 {
                self.blocks.shrink_to(2 * self.blocks.len());
            }
        }
        item
    }

    pub fn pop_back(&mut self) -> Option<T> {
        if self.tail.is_empty()
            && let Some(block) = self.blocks.pop_back()
        {
            self.tail.extend(block.items());
        }
        self.tail.pop_back().or_else(|| self.head.pop_back())
    }
}

impl<T, const N: usize> Default for DeltaDeque<T, N> {
    fn default() -> Self {
        Self { head: VecDeque::new(), blocks: VecDeque::new(), tail: VecDeque::new() }
    }
}

impl<T: Columns<N>, const N: usize> FromIterator<T> for DeltaDeque<T, N> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut deque = Self::default();
        for item in items {
            deque.push_back(item);
        }
        deque
    }
}

/// Compares the items, because equal deques can have different block boundaries.
impl<T: Columns<N> + PartialEq, const N: usize> PartialEq for DeltaDeque<T, N> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Columns<N> + Eq, const N: usize> Eq for DeltaDeque<T, N> {}

impl<T: Columns<N> + fmt::Debug, const N: usize> fmt::Debug for DeltaDeque<T, N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}

/// Exactly `BLOCK_ITEMS` consecutive items.
#[derive(Clone)]
struct Block<T, const N: usize> {
    first: T,
    /// For each number of each further item, the difference between its delta and the previous delta in its column.
    rest: Box<[u8]>,
}

impl<T: Columns<N>, const N: usize> Block<T, N> {
    fn encode(items: &[T]) -> Self {
        let first = items[0];
        let mut columns = first.to_columns().map(|value| Column { value, delta: 0 });
        let mut rest = Vec::new();
        for item in &items[1..] {
            for (column, value) in columns.iter_mut().zip(item.to_columns()) {
                column.write(value, &mut rest);
            }
        }
        // A copy has the exact size, whereas an allocator may keep the spare capacity of a vector that shrinks.
        Self { first, rest: Box::from(rest.as_slice()) }
    }

    fn items(&self) -> impl Iterator<Item = T> {
        let mut columns = self.first.to_columns().map(|value| Column { value, delta: 0 });
        let mut bytes = self.rest.iter();
        let rest = (1..BLOCK_ITEMS).map(move |_| {
            let values: [u64; N] = std::array::from_fn(|number| columns[number].read(&mut bytes));
            T::from_columns(values)
        });
        std::iter::once(self.first).chain(rest)
    }
}

/// The latest number of a column, and its distance from the number before it.
struct Column {
    value: u64,
    delta: u64,
}

impl Column {
    fn write(&mut self, value: u64, bytes: &mut Vec<u8>) {
        let delta = value.wrapping_sub(self.value);
        let change = delta.wrapping_sub(self.delta).cast_signed();
        *self = Column { value, delta };

        let mut zigzag = ((change << 1) ^ (change >> 63)).cast_unsigned();
        while zigzag >= 0x80 {
            bytes.push((zigzag as u8) | 0x80);
            zigzag >>= 7;
        }
        bytes.push(zigzag as u8);
    }

    fn read(&mut self, bytes: &mut std::slice::Iter<'_, u8>) -> u64 {
        let mut zigzag = 0_u64;
        for (number, &byte) in bytes.enumerate() {
            zigzag |= u64::from(byte & 0x7f) << (7 * number);
            if byte < 0x80 {
                break;
            }
        }

        let change = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
        self.delta = self.delta.wrapping_add(change);
        self.value = self.value.wrapping_add(self.delta);
        self.value
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A rising key and an arbitrary number.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Item([u64; 2]);

    impl Columns<2> for Item {
        fn to_columns(self) -> [u64; 2] {
            self.0
        }

        fn from_columns(columns: [u64; 2]) -> Self {
            Item(columns)
        }
    }

    fn item(key: u64) -> Item {
        let numbers = [0, u64::MAX, 1 << 63, 64, key.wrapping_mul(0x9e37_79b9_7f4a_7c15)];
        Item([key, numbers[key as usize % numbers.len()]])
    }

    #[test]
    fn a_search_finds_both_neighbors_at_every_boundary() {
        for count in [0_u64, 1, 2, 3, 130, 131, 258, 400] {
            let mut deque: DeltaDeque<Item, 2> = (0..=count).map(item).collect();
            deque.pop_back();
            for key in 0..=count {
                let expected = (key.checked_sub(1).map(item), (key < count).then(|| item(key)));
                assert_eq!(deque.around(|found| found.0[0] < key), expected, "{key} of {count}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_behaves_like_a_plain_deque(runs in proptest::collection::vec((0..6_u8, 1..300_usize), 1..20)) {
            let mut deque = DeltaDeque::<Item, 2>::default();
            let mut plain = VecDeque::<Item>::new();
            let mut key = 0;
            for (operation, count) in runs {
                for _ in 0..count {
                    key += 1;
                    match operation {
                        0 => assert_eq!(deque.pop_front(), plain.pop_front()),
                        1 => assert_eq!(deque.pop_back(), plain.pop_back()),
                        2 => {
                            deque.push_front(item(key));
                            plain.push_front(item(key));
                        }
                        _ => {
                            deque.push_back(item(key));
                            plain.push_back(item(key));
                        }
                    }
                    let ends = [plain.front().copied(), plain.get(1).copied(), plain.back().copied()];
                    assert_eq!([deque.front(), deque.second(), deque.back()], ends);
                    assert_eq!((deque.len(), deque.is_empty()), (plain.len(), plain.is_empty()));
                }
                assert!(deque.iter().eq(plain.iter().copied()));
            }
        }
    }
}

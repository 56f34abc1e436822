//! Server-side assignors (KIP-848): pure functions from subscriptions and current owners to a target assignment.
//! Invariants: every partition of a subscribed topic goes to a subscriber, and only `simple` gives it to several;
//! `uniform` and `simple` move a partition only to balance the load.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionIndex, TopicId};

/// A partition, named by its topic's id: a topic that is recreated under the same name is a different topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicPartition {
    pub topic: TopicId,
    pub partition: PartitionIndex,
}

/// A way to assign, by the name that clients ask for (`group.remote.assignor`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Assignor {
    /// Equal counts, and as few moves as that allows.
    #[default]
    Uniform,
    /// A contiguous range of each topic; topics with equal partition counts and subscribers get the same ranges.
    Range,
    /// Of share groups, and of no other: like `Uniform`, and a member that is left without a partition shares one.
    /// Apply stores this result for coordinators of release 0.3, which send it to the members (ADR 033).
    Simple,
}

/// The input of an assignor.
pub struct Case<'a> {
    /// What each member subscribes to.
    pub members: BTreeMap<&'a str, &'a BTreeSet<TopicId>>,
    /// How many partitions each topic has.
    pub topics: &'a BTreeMap<TopicId, i32>,
    /// The current owners. Partitions that have not reached their target member yet are moved first.
    pub owners: &'a BTreeMap<TopicPartition, String>,
}

/// Each member's partitions; every member has an entry.
pub type Assignment = BTreeMap<String, BTreeSet<TopicPartition>>;

impl Assignor {
    /// The assignor that a consumer asks for by this name.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Assignor::Uniform),
            "range" => Some(Assignor::Range),
            _ => None,
        }
    }

    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
            Assignor::Simple => "simple",
        }
    }

    /// Computes the target assignment. `before` is the previous target.
    pub fn assign(self, case: &Case<'_>, before: &Assignment) -> Assignment {
        match self {
            Assignor::Uniform => uniform(case, before),
            Assignor::Range => range(case),
            Assignor::Simple => simple(case, before),
        }
    }
}

impl Case<'_> {
    fn subscribers(&self, topic: TopicId) -> impl Iterator<Item = &str> {
        self.members.iter().filter(move |(_, topics)| topics.contains(&topic)).map(|(member, _)| *member)
    }

    fn topic_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let topic_partition =
            |topic: TopicId, partition| TopicPartition { topic, partition: PartitionIndex(partition) };
        self.topics
            .iter()
            .flat_map(move |(topic, count)| (0..*count).map(move |partition| topic_partition(*topic, partition)))
    }
}

fn range(case: &Case<'_>) -> Assignment {
    let mut assignment: Assignment =
        case.members.keys().map(|member| ((*member).to_owned(), BTreeSet::new())).collect();
    for (topic, count) in case.topics {
        let members: Vec<&str> = case.subscribers(*topic).collect();
        let count = usize::try_from(*count).unwrap_or(0);
        for (place, member) in members.iter().enumerate() {
            // The first `count % members` members get one more partition.
            let begin = |place: usize| count / members.len() * place + place.min(count % members.len());
            let run = (begin(place)..begin(place + 1))
                .map(|partition| TopicPartition { topic: *topic, partition: PartitionIndex(partition as i32) });
            assignment.entry((*member).to_owned()).or_default().extend(run);
        }
    }
    assignment
}

/// A member while `uniform` plans.
struct Member<'a> {
    id: &'a str,
    topics: &'a BTreeSet<TopicId>,
    has: BTreeSet<TopicPartition>,
    /// The partitions that are assigned to the member but that it does not own yet.
    new: BTreeSet<TopicPartition>,
}

impl Member<'_> {
    fn give(&mut self, topic_partition: TopicPartition, case: &Case<'_>) {
        self.has.insert(topic_partition);
        if case.owners.get(&topic_partition).is_none_or(|owner| owner != self.id) {
            self.new.insert(topic_partition);
        }
    }
}

/// The members ordered by load, so that the least loaded is found first.
struct Loads<'a> {
    case: &'a Case<'a>,
    /// In order of id. A member is named by its place here, since comparing and copying ids would be most of the work.
    members: Vec<Member<'a>>,
    /// The load and the place of each member.
    order: BTreeSet<(usize, usize)>,
}

impl Loads<'_> {
    fn give(&mut self, place: usize, topic_partition: TopicPartition) {
        let member = &mut self.members[place];
        self.order.remove(&(member.has.len(), place));
        member.give(topic_partition, self.case);
        self.order.insert((member.has.len(), place));
    }

    fn take(&mut self, place: usize, topic_partition: TopicPartition) {
        let member = &mut self.members[place];
        self.order.remove(&(member.has.len(), place));
        member.has.remove(&topic_partition);
        member.new.remove(&topic_partition);
        self.order.insert((member.has.len(), place));
    }

    fn least_loaded(&self, topic: TopicId) -> Option<usize> {
        self.order.iter().map(|(_, place)| *place).find(|place| self.members[*place].topics.contains(&topic))
    }

    /// A partition of `member`, and the index of a member that may take it and has at least two partitions fewer.
    fn relief(&self, member: &Member<'_>) -> Option<(TopicPartition, usize)> {
        let read = member.has.iter().rev().filter(|topic_partition| !member.new.contains(topic_partition));
        let mut asked = None;
        let one_a_topic = member
            .new
            .iter()
            .rev()
            .chain(read)
            .filter(|topic_partition| asked.replace(topic_partition.topic) != Some(topic_partition.topic));
        let mut others = one_a_topic
            .filter_map(|topic_partition| Some((*topic_partition, self.least_loaded(topic_partition.topic)?)));
        others.find(|(_, other)| self.members[*other].has.len() + 2 <= member.has.len())
    }

    fn next_move(&self) -> Option<(usize, TopicPartition, usize)> {
        let (least, _) = self.order.first()?;
        self.order.iter().rev().take_while(|(load, _)| least + 2 <= *load).find_map(|(_, from)| {
            let (topic_partition, to) = self.relief(&self.members[*from])?;
            Some((*from, topic_partition, to))
        })
    }

    /// Moves partitions from the most loaded member first. Each move lowers the sum of squared loads, so the loop ends.
    fn balance(&mut self) {
        while let Some((from, topic_partition, to)) = self.next_move() {
            self.take(from, topic_partition);
            self.give(to, topic_partition);
        }
    }
}

fn uniform(case: &Case<'_>, before: &Assignment) -> Assignment {
    let mut members = Vec::with_capacity(case.members.len());
    let mut free: BTreeSet<TopicPartition> = case.topic_partitions().collect();
    // Both maps are in order of id, so one walk pairs them.
    let mut before = before.iter().peekable();
    for (id, topics) in &case.members {
        let mut member = Member { id, topics, has: BTreeSet::new(), new: BTreeSet::new() };
        while before.next_if(|(gone, _)| gone.as_str() < *id).is_some() {}
        if let Some((_, topic_partitions)) = before.next_if(|(known, _)| known == id) {
            for topic_partition in topic_partitions {
                if topics.contains(&topic_partition.topic) && free.remove(topic_partition) {
                    member.give(*topic_partition, case);
                }
            }
        }
        members.push(member);
    }
    let order = members.iter().enumerate().map(|(place, member)| (member.has.len(), place)).collect();
    let mut loads = Loads { case, members, order };
    for topic_partition in free {
        if let Some(place) = loads.least_loaded(topic_partition.topic) {
            loads.give(place, topic_partition);
        }
    }
    loads.balance();
    loads.members.into_iter().map(|member| (member.id.to_owned(), member.has)).collect()
}

fn simple(case: &Case<'_>, before: &Assignment) -> Assignment {
    let mut assignment = uniform(case, before);
    // By partition, the members that read it besides the one that `uniform` has chosen.
    let mut sharers: BTreeMap<TopicPartition, usize> =
        case.topic_partitions().map(|topic_partition| (topic_partition, 0)).collect();
    let mut idle = Vec::new();
    for ((id, topic_partitions), topics) in assignment.iter_mut().zip(case.members.values()) {
        if topic_partitions.is_empty() {
            let is_wanted = |topic_partition: &TopicPartition| {
                topics.contains(&topic_partition.topic) && sharers.contains_key(topic_partition)
            };
            let kept = before.get(id).into_iter().flatten().copied().find(is_wanted);
            if let Some(topic_partition) = kept {
                *sharers.entry(topic_partition).or_default() += 1;
            }
            idle.push((kept, *topics, topic_partitions));
        }
    }

    // Those that have kept nothing come first, since they may fill a gap without a move.
    idle.sort_by_key(|(kept, ..)| kept.is_some());
    for (kept, topics, topic_partitions) in idle {
        if let Some(count) = kept.and_then(|topic_partition| sharers.get_mut(&topic_partition)) {
            *count -= 1;
        }
        let of_topic = |topic: &TopicId| {
            let topic_partition = |partition| TopicPartition { topic: *topic, partition: PartitionIndex(partition) };
            sharers.range(topic_partition(0)..=topic_partition(i32::MAX))
        };
        let least = topics
            .iter()
            .flat_map(of_topic)
            .min_by_key(|(topic_partition, count)| (**count, Some(**topic_partition) != kept));
        let Some((&topic_partition, _)) = least else { continue };
        *sharers.entry(topic_partition).or_default() += 1;
        topic_partitions.insert(topic_partition);
    }
    assignment
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn topic(number: u8) -> TopicId {
        TopicId([number; 16])
    }

    /// Members by what they subscribe to, topics by their partitions.
    fn sample() -> impl Strategy<Value = (Vec<BTreeSet<u8>>, Vec<i32>)> {
        let topics = proptest::collection::vec(0i32..12, 1..5);
        let members = proptest::collection::vec(proptest::collection::btree_set(0u8..5, 0..5), 0..7);
        (members, topics)
    }

    fn subscriptions(members: &[BTreeSet<u8>]) -> BTreeMap<String, BTreeSet<TopicId>> {
        let named = members.iter().enumerate();
        named
            .map(|(place, topics)| (format!("m{place}"), topics.iter().map(|number| topic(*number)).collect()))
            .collect()
    }

    fn counts(topics: &[i32]) -> BTreeMap<TopicId, i32> {
        (0..).zip(topics).map(|(number, count)| (topic(number), *count)).collect()
    }

    fn case<'a>(subscribed: &'a BTreeMap<String, BTreeSet<TopicId>>, topics: &'a BTreeMap<TopicId, i32>) -> Case<'a> {
        static NOBODY: BTreeMap<TopicPartition, String> = BTreeMap::new();
        Case {
            owners: &NOBODY,
            members: subscribed.iter().map(|(member, topics)| (member.as_str(), topics)).collect(),
            topics,
        }
    }

    fn is_right(case: &Case<'_>, assignment: &Assignment) -> Result<(), TestCaseError> {
        let all: Vec<TopicPartition> = assignment.values().flatten().copied().collect();
        let distinct: BTreeSet<TopicPartition> = all.iter().copied().collect();
        prop_assert_eq!(all.len(), distinct.len(), "a partition has two readers");
        let wanted: BTreeSet<TopicPartition> = case
            .topic_partitions()
            .filter(|topic_partition| case.subscribers(topic_partition.topic).next().is_some())
            .collect();
        prop_assert_eq!(distinct, wanted);
        for (member, topic_partitions) in assignment {
            prop_assert!(
                topic_partitions
                    .iter()
                    .all(|topic_partition| case.members[member.as_str()].contains(&topic_partition.topic)),
                "not subscribed"
            );
        }
        Ok(())
    }

    fn moved(before: &Assignment, after: &Assignment) -> usize {
        before
            .iter()
            .map(|(member, topic_partitions)| {
                after.get(member).map_or(0, |now| topic_partitions.difference(now).count())
            })
            .sum()
    }

    #[test]
    fn range_gives_runs_and_the_first_have_more() {
        let subscribed = subscriptions(&[[0, 1].into(), [0, 1].into(), [1].into()]);
        let topics = counts(&[5, 4]);
        let assignment = Assignor::Range.assign(&case(&subscribed, &topics), &Assignment::new());
        let told = |member: &str| {
            assignment[member]
                .iter()
                .map(|topic_partition| format!("{}-{}", topic_partition.topic.0[0], topic_partition.partition.0))
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!([told("m0"), told("m1"), told("m2")], ["0-0 0-1 0-2 1-0 1-1", "0-3 0-4 1-2", "1-3"]);
    }

    #[test]
    fn a_member_that_joins_or_leaves_moves_only_its_share() {
        let topics = counts(&[12]);
        let members = |count| subscriptions(&vec![BTreeSet::from([0]); count]);
        let mut before = Assignor::Uniform.assign(&case(&members(1), &topics), &Assignment::new());
        for count in 2..=12 {
            let after = Assignor::Uniform.assign(&case(&members(count), &topics), &before);
            assert_eq!(moved(&before, &after), 12 / count, "{count} members");
            before = after;
        }
        let mut left = members(12);
        left.remove("m5");
        let after = Assignor::Uniform.assign(&case(&left, &topics), &before);
        let stayed = before.iter().filter(|(member, _)| *member != "m5");
        assert!(
            stayed.clone().count() == 11
                && stayed.clone().all(|(member, topic_partitions)| topic_partitions.is_subset(&after[member]))
        );
    }

    /// Replicas of different builds apply the same joins, so the plans may change only with a storage level.
    #[test]
    fn uniform_makes_the_plans_of_the_first_release() {
        let mut seed = 1_u64;
        let mut draw = |below: u8| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 56) as u8 % below
        };
        let mut subscribed = BTreeMap::new();
        let mut owners = BTreeMap::new();
        let mut plan = Assignment::new();
        let mut digest = 0_u64;
        for _ in 0..500 {
            subscribed.remove(&draw(12).to_string());
            subscribed.insert(draw(12).to_string(), BTreeSet::from([topic(draw(4)), topic(draw(4))]));
            let topics = counts(&[20, 7, draw(30).into()]);
            plan = Assignor::Uniform.assign(&Case { owners: &owners, ..case(&subscribed, &topics) }, &plan);
            for (member, topic_partitions) in &plan {
                for topic_partition in topic_partitions {
                    let text = format!("{member} {} {}", topic_partition.topic.0[0], topic_partition.partition.0);
                    digest = text.bytes().fold(digest, |digest, byte| digest.wrapping_mul(31) ^ u64::from(byte));
                    if draw(2) == 0 {
                        owners.insert(*topic_partition, member.clone());
                    }
                }
            }
        }
        assert_eq!(digest, 9_751_989_082_777_427_189);
    }

    proptest! {
        #![proptest_config(crate::testing::config())]

        #[test]
        fn each_partition_has_one_subscribed_reader_and_nothing_moves_in_vain((first, topics) in sample(), (second, others) in sample()) {
            let (one, two) = (subscriptions(&first), subscriptions(&second));
            let (topics, others) = (counts(&topics), counts(&others));
            for assignor in [Assignor::Uniform, Assignor::Range] {
                let (cases, nothing) = ([case(&one, &topics), case(&two, &others)], Assignment::new());
                let before = assignor.assign(&cases[0], &nothing);
                is_right(&cases[0], &before)?;
                prop_assert_eq!(&assignor.assign(&cases[0], &before), &before, "nothing changed, so nothing moves");
                is_right(&cases[1], &assignor.assign(&cases[1], &before))?;
            }
        }

        #[test]
        fn simple_is_even_both_ways_and_sticky(counts_of_members in proptest::collection::vec(1usize..14, 1..6), topics in proptest::collection::vec(1i32..4, 1..4)) {
            let (all, topics): (BTreeSet<u8>, _) = ((0..4).collect(), counts(&topics));
            let mut before = Assignment::new();
            for members in counts_of_members {
                let subscribed = subscriptions(&vec![all.clone(); members]);
                let case = case(&subscribed, &topics);
                let after = Assignor::Simple.assign(&case, &before);
                let loads: Vec<usize> = after.values().map(BTreeSet::len).collect();
                let readers: Vec<usize> =
                    case.topic_partitions().map(|one| after.values().filter(|it| it.contains(&one)).count()).collect();
                for sizes in [loads, readers] {
                    let least = sizes.iter().copied().min().unwrap_or(0);
                    prop_assert!(least >= 1 && sizes.iter().all(|size| *size <= least + 1), "{:?}", after);
                }
                prop_assert_eq!(&Assignor::Simple.assign(&case, &after), &after, "nothing changed, so nothing moves");
                if before.len() >= case.topic_partitions().count() && members >= before.len() {
                    prop_assert_eq!(moved(&before, &after), 0, "newcomers only share");
                }
                before = after;
            }
        }

        #[test]
        fn uniform_loads_differ_by_one_where_all_subscribe_alike(members in 1usize..9, topics in proptest::collection::vec(0i32..20, 1..4), left in 0usize..9) {
            let all: BTreeSet<u8> = (0..4).collect();
            let (subscribed, topics) = (subscriptions(&vec![all; members]), counts(&topics));
            let before = Assignor::Uniform.assign(&case(&subscribed, &topics), &Assignment::new());
            let mut fewer = subscribed.clone();
            fewer.remove(&format!("m{left}"));
            let after = Assignor::Uniform.assign(&case(&fewer, &topics), &before);
            for assignment in [&before, &after] {
                let loads = || assignment.values().map(BTreeSet::len);
                prop_assert!(loads().max().unwrap_or(0) - loads().min().unwrap_or(0) <= 1);
            }
            prop_assert!(fewer.is_empty() || fewer.keys().all(|member| before[member].is_subset(&after[member])), "a move in vain");
        }
    }
}

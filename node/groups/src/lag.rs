//! Consumer lag: how far committed offsets are behind the ends of their partitions, in records and in seconds.
//! The coordinator asks each partition's leader for the end and for the timestamp at the committed offset.
//! Never guesses: if a leader does not answer, the lag is unknown.
use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use model::assign::TopicPartition;
use model::controller::internal::CONSUMER_OFFSETS;
use model::coordinator::{Group, Kind};
use model::partition::OffsetGaps;
use model::{GroupId, NodeId};
use node_cluster::Gathered;
use node_cluster::log::{Log, bounds, offset_gap};
use node_peer::rpc::reports::OffsetLookup;
use node_peer::rpc::requests::{self, Places};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;
use wire::kafka::subscription;

use crate::share_lag::share_lags;
use crate::trend::Trend;
use crate::{ConsumerGroup, CoordinatorError, GroupMember, Groups, NotReported, PartitionLag};

/// Offsets in one request, far below what a frame may hold.
const PLACES_MAX: usize = 2_000;

/// Measures the lags of the groups that this node coordinates, and looks up offsets for the other coordinators.
pub struct LagMeter {
    log: Log,
    /// The lags at the last report, from which their growth follows.
    samples: Mutex<Samples>,
}

type Samples = BTreeMap<(String, TopicPartition), Sample>;

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    trend: Trend,
}

/// A partition that is assigned or has a committed offset, and the member that owns it.
type Row = (TopicPartition, Option<String>);

/// A member of a group to which the log of a queue or a stream is assigned.
pub struct ActiveMember {
    pub log: GroupId,
    pub group: String,
    pub member: String,
}

/// A group's report, and one row for each of its `partitions`.
struct Report {
    group: ConsumerGroup,
    rows: Vec<Row>,
    /// Whether the start of a log has passed the group's committed offset.
    is_overtaken: bool,
    /// For each row, the offsets that its log has skipped.
    skipped: Vec<i64>,
}

/// The groups that one node coordinates.
pub struct CoordinatedGroups {
    pub groups: Vec<ConsumerGroup>,
    /// Whether retention or a purge has passed a committed offset of a group that is not a share group.
    pub has_overtaken: bool,
}

/// A consumer group, as the admin API and the command line show it.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct ShownGroup {
    // `ConsumerGroup` is sent between nodes and cannot gain fields, so new fields belong in this struct.
    #[serde(flatten)]
    pub group: ConsumerGroup,
    /// Whether the lag of a partition is unknown, so that `lag` is only a lower bound.
    pub lag_partial: bool,
    /// The configs of a share group, including defaults. Present only in the description of a single group, and only if
    /// the user may describe its configs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configs: Option<BTreeMap<String, String>>,
}

impl From<ConsumerGroup> for ShownGroup {
    fn from(group: ConsumerGroup) -> Self {
        Self { lag_partial: group.partitions.iter().any(|row| row.lag.is_none()), group, configs: None }
    }
}

/// Where an offset is looked up, and for which row.
struct Wanted {
    leader: NodeId,
    log: GroupId,
    offset: i64,
    row: (usize, usize),
    /// The lag as a share group's cursor has it, which has finished some records beyond its start.
    counted: Option<i64>,
}

impl Groups {
    /// All consumer groups of the cluster, by id. Says whether groups may be missing, because a node does not answer.
    pub async fn gather_groups(&self) -> Gathered<ConsumerGroup> {
        let image = self.image();
        let shards = image.topic(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.partitions);
        let leaders: Vec<_> = shards.map(|shard| (shard.group, self.leader(shard.group).node)).collect();
        let by_node = self.call_each(requests::ConsumerGroups {}).await;

        // A shard that has changed its leader meanwhile may be in no response.
        let mut silent = 0;
        for &(shard, leader) in &leaders {
            let has_answered = leader.is_some_and(|node| by_node.contains_key(&node));
            if !has_answered || self.leader(shard).node != leader {
                silent += 1;
            }
        }
        let lacks = (silent > 0).then(|| {
            format!("groups may be missing: no leader responded for {silent} of {} coordinator shards", leaders.len())
        });

        let mut rows: Vec<ConsumerGroup> = by_node.into_values().flatten().collect();
        rows.sort_by(|one, other| one.group.cmp(&other.group));
        Gathered { rows, lacks }
    }

    /// One consumer group, if it exists. Only its coordinator is asked.
    ///
    /// # Errors
    /// Why the coordinator does not answer.
    pub async fn consumer_group(&self, id: &str) -> Result<Option<ConsumerGroup>, NotReported> {
        // No client can have sent a longer id, and it would not fit the request to the coordinator.
        if id.len() > i16::MAX as usize || self.shard(id).is_none() {
            return Ok(None);
        }
        let coordinator = self.coordinator(id).await?;
        Ok(self.call_node(coordinator, requests::ConsumerGroup { group: id.to_owned() }).await?)
    }

    /// The report of one group coordinated here; empty if the group does not exist.
    #[doc(hidden)]
    pub async fn group_coordinated_here(&self, id: &str) -> Result<Vec<ConsumerGroup>, CoordinatorError> {
        let report = self.read_group(id, |group| group.map(|group| self.lags().report(id, group))).await?;
        Ok(self.lags().complete(report).await)
    }
}

impl LagMeter {
    pub(crate) fn new(log: Log) -> Self {
        Self { log, samples: Mutex::default() }
    }

    /// The groups that this node coordinates.
    pub async fn groups_here(&self) -> CoordinatedGroups {
        let mut groups = self.reports_here();
        self.look_up(&mut groups, |row| row.committed).await;
        let mut lags = self.samples.lock();
        *lags = grow(&mut groups, &lags);
        let has_overtaken = groups.iter().any(|report| report.is_overtaken && !report.group.is_share());
        CoordinatedGroups { groups: groups.into_iter().map(|report| report.group).collect(), has_overtaken }
    }

    /// The groups that this node coordinates, with lags in records only. No leader reads its log for that, so
    /// markers and aborted records count. The ends omit offset gaps, so that they grow only by what is written.
    #[doc(hidden)]
    pub async fn record_lags_here(&self) -> Vec<ConsumerGroup> {
        let mut groups = self.reports_here();
        self.look_up(&mut groups, |_| Some(i64::MAX)).await;
        for Report { group, skipped, .. } in &mut groups {
            for (row, skipped) in group.partitions.iter_mut().zip(skipped) {
                row.end = row.end.map(|end| end - *skipped);
            }
        }
        groups.into_iter().map(|report| report.group).collect()
    }

    fn reports_here(&self) -> Vec<Report> {
        let mut groups = Vec::new();
        self.each_group_here(|id, group| groups.push(self.report(id, group)));
        groups
    }

    fn each_group_here(&self, mut visit: impl FnMut(&str, &Group)) {
        // A leader without a majority knows only the last state, and another node may have taken over.
        let shards = self.log.router.locals().into_iter().filter(|local| local.shard().is_some());
        for local in shards.filter(|local| self.log.router.leads_on(local)) {
            local.raft().coordinator(|machine| machine.groups().for_each(|(id, group)| visit(id, group)));
        }
    }

    /// Fills in the lags of one group, and keeps the samples of the others.
    async fn complete(&self, mut report: Option<Report>) -> Vec<ConsumerGroup> {
        self.look_up(report.as_mut_slice(), |row| row.committed).await;
        let mut lags = self.samples.lock();
        let samples = grow(report.as_mut_slice(), &lags);
        lags.extend(samples);
        report.into_iter().map(|report| report.group).collect()
    }

    /// The group's partitions that are assigned or have a committed offset, or all of a share group's topics.
    fn rows(&self, group: &Group) -> Vec<Row> {
        let mut rows: BTreeMap<TopicPartition, Option<String>> =
            group.offsets.keys().map(|topic_partition| (*topic_partition, None)).collect();
        if let Kind::Share(share) = &group.kind
            && !share.state().is_deleting
        {
            let image = self.log.image();
            for topic in share.state().topics.iter().filter_map(|topic| image.topic_by_id(topic.id)) {
                let indexes = (0..topic.partitions.len() as i32).map(model::PartitionIndex);
                rows.extend(indexes.map(|partition| (TopicPartition { topic: topic.id, partition }, None)));
            }
        }
        self.each_assigned(group, |topic_partition, member| {
            rows.insert(topic_partition, Some(member.to_owned()));
        });
        rows.into_iter().collect()
    }

    /// Visits each assigned partition with the id of its member.
    fn each_assigned(&self, group: &Group, mut visit: impl FnMut(TopicPartition, &str)) {
        match &group.kind {
            Kind::Classic(classic) => {
                let image = self.log.image();
                for (id, member) in &classic.members {
                    for (topic, partitions) in subscription::partitions(member.assignment.clone().into()) {
                        let Some(topic) = image.topic(&topic).map(|topic| topic.id) else { continue };
                        for partition in partitions {
                            visit(TopicPartition { topic, partition: model::PartitionIndex(partition) }, id);
                        }
                    }
                }
            }
            // A partition of a share group has no single owner.
            Kind::Share(_) => {}
            Kind::Consumer(consumer) => {
                for (id, member) in &consumer.members {
                    member.assigned.iter().for_each(|topic_partition| visit(*topic_partition, id));
                }
            }
        }
    }

    /// The members of this node's groups that read a queue or a stream: any, or only that in group `of`.
    #[doc(hidden)]
    pub fn active_members_here(&self, of: Option<GroupId>) -> Vec<ActiveMember> {
        let image = self.log.image();
        let mut active = Vec::new();
        self.each_group_here(|id, group| {
            self.each_assigned(group, |topic_partition, member| {
                let log = image.queue_of_topic(topic_partition.topic).map(|queue| queue.partition_group);
                if let Some(log) = log.filter(|log| of.is_none_or(|of| of == *log)) {
                    active.push(ActiveMember { log, group: id.to_owned(), member: member.to_owned() });
                }
            });
        });
        active
    }

    fn log_at(&self, topic_partition: TopicPartition) -> Option<GroupId> {
        Some(self.log.image().topic_by_id(topic_partition.topic)?.partition(topic_partition.partition)?.group)
    }

    /// The offsets to look up. A share group's start is filled in first, and stands for its committed offset.
    async fn wanted(&self, groups: &mut [Report], aged: fn(&PartitionLag) -> Option<i64>) -> Vec<Wanted> {
        let of_shares = groups.iter().filter(|report| report.group.is_share()).flat_map(|report| &report.rows);
        let logs: BTreeSet<GroupId> =
            of_shares.filter_map(|(topic_partition, _)| self.log_at(*topic_partition)).collect();
        let share_lags = share_lags(&self.log, logs).await;

        let mut wanted = Vec::new();
        for (index, Report { group, rows, .. }) in groups.iter_mut().enumerate() {
            for (row, (topic_partition, _)) in rows.iter().enumerate() {
                let Some(log) = self.log_at(*topic_partition) else { continue };
                let Some(leader) = self.log.leader(log).node else { continue };
                let mut counted = None;
                if group.is_share() {
                    let Some(of_log) = share_lags.get(&log) else { continue };
                    let unfinished = of_log.get(&group.group);
                    group.partitions[row].committed = unfinished.map(|it| it.start);
                    counted = unfinished.map(|it| it.records);
                }
                let offset = aged(&group.partitions[row]).unwrap_or(0);
                wanted.push(Wanted { leader, log, offset, row: (index, row), counted });
            }
        }
        wanted
    }

    fn report(&self, id: &str, group: &Group) -> Report {
        let rows = self.rows(group);
        let image = self.log.image();
        let members = members(group, &rows);
        let partition = |(topic_partition, owner): &Row| {
            let committed = group.offsets.get(topic_partition);
            let named = image.topic_by_id(topic_partition.topic).map(|topic| topic.name.to_string());
            let member = owner.as_ref().and_then(|owner| members.iter().find(|member| member.id == *owner));
            PartitionLag {
                topic: named.or_else(|| committed.map(|offset| offset.name.clone())).unwrap_or_default(),
                partition: topic_partition.partition.0,
                committed: committed.map(|offset| offset.offset),
                end: None,
                lag: None,
                lag_seconds: None,
                growth_per_second: None,
                owner: owner.clone(),
                host: member.map(|member| member.host.clone()),
            }
        };
        let partitions = rows.iter().map(partition).collect();
        let group = ConsumerGroup {
            group: id.to_owned(),
            protocol: group.kind.name().to_owned(),
            state: group.kind.state().to_owned(),
            coordinator: self.log.node_id(),
            members,
            lag: 0,
            partitions,
        };
        Report { group, skipped: vec![0; rows.len()], rows, is_overtaken: false }
    }

    /// Queries the partitions' leaders and fills in the ends and lags.
    /// The lag in seconds is the age of the record at `aged`.
    async fn look_up(&self, groups: &mut [Report], aged: fn(&PartitionLag) -> Option<i64>) {
        let mut by_leader = BTreeMap::<NodeId, Vec<Wanted>>::new();
        for wanted in self.wanted(groups, aged).await {
            by_leader.entry(wanted.leader).or_default().push(wanted);
        }
        let peer_requests =
            by_leader.iter().flat_map(|(leader, all)| all.chunks(PLACES_MAX).map(|some| (*leader, some)));
        let asked = peer_requests.map(async |(leader, some)| some.iter().zip(self.ask(leader, some).await));
        let now_ms = self.log.clock.wall_ms();
        for (Wanted { row: (group, row), offset, counted, .. }, place) in join_all(asked).await.into_iter().flatten() {
            let Some((place, gaps)) = place else { continue };
            let Report { group, is_overtaken, skipped, .. } = &mut groups[*group];
            skipped[*row] = gaps.skipped(0, place.end);
            let row = &mut group.partitions[*row];
            row.end = Some(place.end);
            *is_overtaken |= row.committed.is_some_and(|committed| (0..place.log_start).contains(&committed));
            // Without a commit the whole log is unread: a consumer that fails on its first record must not look
            // healthy.
            let committed = row.committed.unwrap_or(0);
            // A consumer need not commit beyond its last record, so markers and aborted records after it are no lag.
            let has_no_record = *offset < place.end && place.timestamp_ms.is_none();
            let beyond = gaps.used(committed.max(place.log_start), place.end).cast_signed();
            let lag = if has_no_record { 0 } else { counted.unwrap_or(beyond) };
            let waits_ms = place.timestamp_ms.filter(|_| lag > 0).map_or(0, |timestamp| (now_ms - timestamp).max(0));
            (row.lag, row.lag_seconds) = (Some(lag), Some(waits_ms as f64 / 1_000.0));
            group.lag += lag;
        }
    }

    /// What `leader` knows about each of `wanted`, in the same order. Empty if it does not respond.
    async fn ask(&self, leader: NodeId, wanted: &[Wanted]) -> Vec<Option<(OffsetLookup, OffsetGaps)>> {
        let offsets = wanted.iter().map(|one| (one.log, one.offset)).collect();
        let places = self.log.call_node(leader, Places { offsets }).await.unwrap_or_default();

        let mut ends = BTreeMap::new();
        for (one, place) in wanted.iter().zip(&places) {
            ends.extend(place.map(|place| (one.log, place.end)));
        }
        let Ok(gaps) = offset_gap::of_logs(&self.log, leader, ends).await else { return Vec::new() };

        let gaps_of = |one: &Wanted| gaps.get(&one.log).cloned().unwrap_or_default();
        wanted.iter().zip(places).map(|(one, place)| Some((place?, gaps_of(one)))).collect()
    }

    /// Looks up these offsets in the partitions that this node leads.
    #[doc(hidden)]
    pub async fn places(&self, asked: &[(GroupId, i64)]) -> Vec<Option<OffsetLookup>> {
        let mut places = Vec::with_capacity(asked.len());
        for (log, offset) in asked {
            places.push(self.place(*log, *offset).await);
        }
        places
    }

    async fn place(&self, log: GroupId, offset: i64) -> Option<OffsetLookup> {
        let local = self.log.partition_led_here(log).ok().filter(|local| self.log.router.leads_on(local))?;
        let bounds = bounds(&local).ok()?;
        let from = offset.max(bounds.log_start);
        let timestamp_ms = match from < bounds.high_watermark {
            true => self.log.timestamp_at(&local, from).await.ok()?,
            false => None,
        };
        Some(OffsetLookup { log_start: bounds.log_start, end: bounds.high_watermark, timestamp_ms })
    }
}

/// Fills in the growth of each lag since `before`, and returns the samples for the next call.
fn grow(groups: &mut [Report], before: &Samples) -> Samples {
    let mut lags = Samples::new();
    let now = Instant::now();
    for Report { group, rows, .. } in groups {
        for (row, (topic_partition, _)) in group.partitions.iter_mut().zip(rows) {
            let Some(lag) = row.lag else { continue };
            let key = (group.group.clone(), *topic_partition);
            let mut trend = Trend::new(lag);
            if let Some(sample) = before.get(&key) {
                trend = sample.trend;
                trend.add(now - sample.at, lag);
            }
            row.growth_per_second = trend.growth();
            lags.insert(key, Sample { at: now, trend });
        }
    }
    lags
}

fn members(group: &Group, rows: &[Row]) -> Vec<GroupMember> {
    let partitions = |id: &String| rows.iter().filter(|(_, owner)| owner.as_ref() == Some(id)).count();
    let member = |(id, instance, client_id, host): (&String, &Option<String>, &String, &String)| GroupMember {
        id: id.clone(),
        instance: instance.clone(),
        client_id: client_id.clone(),
        host: host.clone(),
        partitions: partitions(id),
    };
    match &group.kind {
        Kind::Classic(classic) => {
            classic.members.iter().map(|(id, of)| member((id, &of.instance, &of.client_id, &of.client_host))).collect()
        }
        Kind::Consumer(consumer) => {
            consumer.members.iter().map(|(id, of)| member((id, &of.instance, &of.client_id, &of.client_host))).collect()
        }
        Kind::Share(share) => {
            let assigned = share.membership.members.iter().zip(share.assignment().into_values());
            Vec::from_iter(assigned.map(|((id, of), assigned)| GroupMember {
                partitions: assigned.len(),
                ..member((id, &of.instance, &of.client_id, &of.client_host))
            }))
        }
    }
}

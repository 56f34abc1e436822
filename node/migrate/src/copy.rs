//! The copy loop from the source into the mirrors.
//!
//! The partitions are divided among a few lanes. In each round, a lane does three things concurrently: it reads the
//! next chunks from the source, appends the previous chunks, and verifies older ones. Each of these is one request for
//! many partitions, and the partitions that have waited longest come first.
//!
//! The mirror's end is the only cursor that matters. After any failure the lane forgets what it knew about the
//! partition, asks both sides again, and compares the last copied record before it appends another.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::future::try_join_all;
use model::mirror::{MirrorChange, MirrorRejection};
use node_delivery::mirrors::{MirrorError, MirrorStatus, MirrorStep};
use node_services::migrations::{NoteChange, StepResult};
use tokio::time::{Instant, sleep_until};

use crate::notes::{self, Gap, StopCause};
use crate::session::{PARTITIONS_PER_READ, POLL_INTERVAL, Progress, Session, size};
use crate::source::{Bounds, Chunk, Fault, Partition, Side, Source};
use crate::verify::{Check, Compared, compare};

const LANES: usize = 3;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
const FAULT_DELAY: Duration = Duration::from_millis(500);
const DELETIONS_INTERVAL: Duration = Duration::from_secs(2);
const RANGES_PER_STEP: usize = 10_000;
/// A new leader at the source can briefly report an earlier end.
const TRUNCATION_DELAY: Duration = Duration::from_secs(5);
/// Even a copy that keeps up is this far behind at times, so a shorter `delete.retention.ms` counts as this.
const TOMBSTONE_RETENTION_MIN: Duration = Duration::from_secs(5);

/// What a lane knows about a partition while nothing fails.
struct Track {
    status: MirrorStatus,
    bounds: Bounds,
    observed_at: Instant,
    /// The offset after the last chunk that was read.
    read: i64,
    /// The chunk to append, with the offset from which it was read.
    chunk: Option<(i64, Chunk)>,
    compared: i64,
    /// While the last copied record is sought, the distance from the end at which the search began.
    look_back: Option<i64>,
    has_matched: bool,
    read_at: Instant,
    compared_at: Instant,
    /// A time, and the source's end at that time, which the mirror has yet to reach.
    goal: (i64, i64),
}

impl Track {
    fn new(status: MirrorStatus, bounds: Bounds, now_ms: i64) -> Self {
        let now = Instant::now();
        Self {
            status,
            bounds,
            observed_at: now,
            read: status.end,
            chunk: None,
            compared: status.mirror.unwrap_or_default().verified.min(status.end - 1),
            look_back: Some(1),
            has_matched: false,
            read_at: now,
            compared_at: now,
            goal: (now_ms, bounds.stable_end),
        }
    }

    fn start(&self) -> i64 {
        self.status.start.max(self.bounds.start)
    }

    fn verified(&self) -> i64 {
        self.status.mirror.unwrap_or_default().verified.max(self.status.start)
    }

    fn unread(&self) -> Range<i64> {
        if self.look_back.is_some() { 0..0 } else { self.read.max(self.bounds.start)..self.bounds.stable_end }
    }

    fn uncompared(&self) -> Range<i64> {
        self.compared.max(self.start())..self.status.end
    }

    /// A log can end with gaps, so the search goes further back until both sides have a record.
    fn seek_last_record(&mut self) {
        let Some(distance) = self.look_back.filter(|_| self.uncompared().is_empty()) else { return };
        if self.has_matched || self.status.end - distance <= self.start() {
            self.look_back = None;
        } else {
            let distance = distance.saturating_mul(8);
            self.look_back = Some(distance);
            self.compared = self.status.end - distance;
        }
    }

    fn progress(&self) -> Option<Progress> {
        let lag = self.bounds.end.max(self.status.end) - self.verified().max(self.bounds.start);
        let lag = lag.max(i64::from(self.status.start < self.bounds.start)) as u64;
        self.look_back.is_none().then_some(Progress { copied: self.status.end, lag, observed_at: self.observed_at })
    }
}

struct Lane<'a, S> {
    session: &'a Session<'a, S>,
    partitions: Vec<Partition>,
    tracks: BTreeMap<Partition, Track>,
    failed_at: BTreeMap<Partition, Instant>,
    truncated_at: BTreeMap<Partition, Instant>,
    /// The offsets of the batches that Flotilla has rejected. The records before them are still copied.
    rejected: BTreeMap<Partition, i64>,
    interruptions: u64,
}

/// Runs until a log stops or the cluster is unreachable.
pub async fn run<S: Source>(session: &Session<'_, S>) -> Result<()> {
    let partitions = session.plan.partitions(|planned| planned.is_copied_from(Side::Source));
    let lanes = (0..LANES.min(partitions.len())).map(|lane| Lane {
        session,
        partitions: partitions.iter().skip(lane).step_by(LANES).cloned().collect(),
        tracks: BTreeMap::new(),
        failed_at: BTreeMap::new(),
        truncated_at: BTreeMap::new(),
        rejected: BTreeMap::new(),
        interruptions: session.source.interruptions(),
    });
    tokio::try_join!(try_join_all(lanes.map(Lane::run)), keep_deleting(session, &partitions)).map(drop)
}

async fn keep_deleting<S: Source>(session: &Session<'_, S>, partitions: &[Partition]) -> Result<()> {
    loop {
        let began = Instant::now();
        for partition in partitions {
            if let Err(error) = follow_deletions(session, partition).await {
                session.board.wait_for(error);
            }
        }
        tokio::time::sleep(DELETIONS_INTERVAL.max(began.elapsed() * 4)).await;
    }
}

/// Removes from a mirror what the source has deleted from the middle of its log.
pub async fn follow_deletions<S: Source>(session: &Session<'_, S>, partition: &Partition) -> Result<()> {
    let planned = &session.plan.logs[&partition.log];
    let Some(progress) = session.board.progress(partition).filter(|_| planned.log.is_sparse) else { return Ok(()) };
    let deleted = session.source.deleted(partition, 0..progress.copied).await?;
    let steps = deleted.chunks(RANGES_PER_STEP).map(|ranges| {
        let remove = MirrorChange::Remove(ranges.iter().map(|range| (range.start, range.end)).collect());
        planned.step(partition, session.ledger.change(remove))
    });
    for result in session.ledger.steps(steps.collect()).await? {
        result.map_err(|error| anyhow!("{partition}: {error}"))?;
    }
    Ok(())
}

impl<S: Source> Lane<'_, S> {
    async fn run(mut self) -> Result<()> {
        loop {
            let began = Instant::now();
            self.poll().await?;
            // Polling thousands of partitions must not take most of the time.
            let next_poll = Instant::now() + (began.elapsed() * 8).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
            while Instant::now() < next_poll && Box::pin(self.round()).await? {}
            for (partition, track) in &self.tracks {
                self.session.board.publish(partition, track.progress());
            }
            sleep_until(next_poll).await;
        }
    }

    async fn fail(&mut self, partition: &Partition, fault: Fault) -> Result<()> {
        if !matches!(fault, Fault::Throttled(_)) {
            self.tracks.remove(partition);
            self.failed_at.insert(partition.clone(), Instant::now());
        }
        self.session.handle(partition, fault).await
    }

    /// Reads the source's bounds after the mirrors' ends, so that only a truncated source can be shorter.
    async fn poll(&mut self) -> Result<()> {
        self.failed_at.retain(|_, at| at.elapsed() < FAULT_DELAY);
        let due: Vec<_> = self.partitions.iter().filter(|it| !self.failed_at.contains_key(it)).cloned().collect();
        let unknown: Vec<_> = due.iter().filter(|it| !self.tracks.contains_key(it)).cloned().collect();
        let statuses = self.session.statuses(&unknown).await?;
        let observed_at = Instant::now();
        let now_ms = self.session.ledger.now_ms();
        let mut found = self.session.source.bounds(Side::Source, &due).await;

        let mut changes = Vec::new();
        for partition in &due {
            let Some(&status) = statuses.get(partition).or(self.tracks.get(partition).map(|it| &it.status)) else {
                self.failed_at.insert(partition.clone(), Instant::now());
                continue;
            };
            let bounds = found.remove(partition).unwrap_or_else(|| Err(anyhow!("the source does not respond").into()));
            match bounds.and_then(|bounds| self.check_ends(partition, status, bounds)) {
                Ok(bounds) => {
                    let track = self.tracks.entry(partition.clone());
                    let track = track.or_insert_with(|| Track::new(status, bounds, now_ms));
                    track.bounds = bounds;
                    track.observed_at = observed_at;
                    changes.extend(self.note_completeness(partition, now_ms));
                }
                Err(fault) => self.fail(partition, fault).await?,
            }
        }
        self.session.ledger.save(changes).await
    }

    fn check_ends(&mut self, partition: &Partition, status: MirrorStatus, bounds: Bounds) -> Result<Bounds, Fault> {
        if status.mirror.is_none() && status.end > 0 {
            return Err(Fault::Mismatch { offset: 0, reason: "a client wrote to the new partition in Flotilla" });
        }
        if bounds.end >= status.end {
            self.truncated_at.remove(partition);
            return Ok(bounds);
        }
        if self.truncated_at.entry(partition.clone()).or_insert_with(Instant::now).elapsed() < TRUNCATION_DELAY {
            return Err(anyhow!("the source ends before the mirror").into());
        }
        Err(Fault::Mismatch { offset: bounds.end, reason: "the source's log was truncated" })
    }

    fn tombstone_retention_ms(&self, partition: &Partition) -> Option<i64> {
        let retention = self.session.plan.logs[&partition.log].log.tombstone_retention?;
        retention.max(TOMBSTONE_RETENTION_MIN).as_millis().try_into().ok()
    }

    fn note_completeness(&mut self, partition: &Partition, now_ms: i64) -> Option<NoteChange> {
        let retention_ms = self.tombstone_retention_ms(partition)?;
        let track = self.tracks.get_mut(partition)?;
        let complete_ms = match track.goal {
            // An empty mirror has no key that a tombstone could delete.
            _ if track.status.start == track.status.end => now_ms,
            (goal_ms, end) if track.status.end >= end => goal_ms,
            _ => return None,
        };
        track.goal = (now_ms, track.bounds.stable_end);
        let key = notes::complete_ms_key(partition);
        let saved_ms: Option<i64> = self.session.ledger.note(&key);
        saved_ms.is_none_or(|saved| complete_ms - saved > retention_ms / 8).then(|| notes::set(key, &complete_ms))
    }

    /// Returns whether anything has advanced.
    async fn round(&mut self) -> Result<bool> {
        // Another worker may have received the error of an interruption, or nobody at all.
        let interruptions = self.session.source.interruptions();
        if std::mem::replace(&mut self.interruptions, interruptions) != interruptions {
            std::mem::take(&mut self.tracks).keys().for_each(|partition| self.session.board.publish(partition, None));
        }

        self.tracks.values_mut().for_each(Track::seek_last_record);
        let reads = self.longest_waiting(Track::unread, |track| track.read_at);
        let checks = self.longest_waiting(Track::uncompared, |track| track.compared_at).into_iter();
        let checks =
            checks.map(|(partition, range)| Check { status: self.tracks[&partition].status, partition, range });
        let checks: Vec<Check> = checks.collect();

        let session = self.session;
        let (chunks, compared, has_written) =
            tokio::join!(session.read(Side::Source, &reads), compare(session, &checks), self.write());
        let mut has_advanced = has_written? || !compared.is_empty();

        for (partition, outcome) in compared {
            match (outcome, self.tracks.get_mut(&partition)) {
                (Ok(Compared { next, records }), Some(track)) => {
                    track.compared = next;
                    track.compared_at = Instant::now();
                    track.has_matched |= records > 0;
                }
                (Err(fault), _) => self.fail(&partition, fault).await?,
                (Ok(_), None) => {}
            }
        }
        for (partition, outcome) in chunks {
            match (outcome, self.tracks.get_mut(&partition)) {
                (Ok(mut chunk), Some(track)) if chunk.next > track.unread().start => {
                    if let Some(&rejected) = self.rejected.get(&partition)
                        && let Some(place @ 1..) =
                            chunk.batches.iter().position(|it| it.header().last_offset() >= rejected)
                    {
                        chunk.next = chunk.batches[place].header().base_offset;
                        chunk.batches.truncate(place);
                    }
                    let from = track.unread().start;
                    track.read = chunk.next;
                    track.read_at = Instant::now();
                    track.chunk = Some((from, chunk));
                    has_advanced = true;
                }
                (Err(fault), Some(_)) => self.fail(&partition, fault).await?,
                _ => {}
            }
        }
        Ok(has_advanced)
    }

    fn longest_waiting(
        &self,
        range: fn(&Track) -> Range<i64>,
        served_at: fn(&Track) -> Instant,
    ) -> Vec<(Partition, Range<i64>)> {
        let mut waiting: Vec<_> = self.tracks.iter().filter(|(_, track)| !range(track).is_empty()).collect();
        waiting.sort_by_key(|(_, track)| served_at(track));
        waiting.iter().take(PARTITIONS_PER_READ).map(|&(partition, track)| (partition.clone(), range(track))).collect()
    }

    /// Sends the pending chunks, starts and verified offsets. Returns whether there were any.
    async fn write(&mut self) -> Result<bool> {
        let Session { ledger, plan, .. } = self.session;
        let mut steps = Vec::new();
        let mut chunks = Vec::new();
        for (partition, track) in self.tracks.iter_mut().filter(|(_, track)| track.look_back.is_none()) {
            let start = track.bounds.start;
            if track.compared > track.verified() {
                steps.push((partition.clone(), ledger.change(MirrorChange::Verified(track.compared))));
            }
            if track.status.start < start && start <= track.status.end {
                steps.push((partition.clone(), ledger.change(MirrorChange::Trim { before: start })));
            }
            if let Some((from, chunk)) = track.chunk.take() {
                chunks.push((partition.clone(), from, chunk));
            } else if start > track.status.end && track.unread().is_empty() {
                chunks.push((partition.clone(), start, Chunk { batches: Vec::new(), next: start }));
            }
        }
        for (partition, from, chunk) in chunks {
            self.record_losses(&partition, from, &chunk).await?;
            match self.append_steps(&partition, from, chunk) {
                Ok(appends) => steps.extend(appends.into_iter().map(|step| (partition.clone(), step))),
                Err(fault) => self.fail(&partition, fault).await?,
            }
        }

        let partitions: Vec<Partition> = steps.iter().map(|(partition, _)| partition.clone()).collect();
        let steps = steps.into_iter().map(|(partition, step)| plan.logs[&partition.log].step(&partition, step));
        for (partition, result) in partitions.iter().zip(ledger.steps(steps.collect()).await?) {
            self.take_result(partition, result).await?;
        }
        Ok(!partitions.is_empty())
    }

    /// Runs before the mirror passes missing offsets, so that a kill cannot hide them.
    async fn record_losses(&self, partition: &Partition, from: i64, chunk: &Chunk) -> Result<()> {
        let Session { ledger, plan, source, .. } = self.session;
        let MirrorStatus { start, end, .. } = self.tracks[partition].status;
        if let Some(retention_ms) = self.tombstone_retention_ms(partition) {
            let records: i64 = chunk.batches.iter().map(|batch| i64::from(batch.header().record_count)).sum();
            let complete_ms = ledger.note(&notes::complete_ms_key(partition)).unwrap_or(0);
            if start < end && records < chunk.next - end && ledger.now_ms() - complete_ms > retention_ms {
                let reason = "the copy fell behind by more than delete.retention.ms, and may have missed a tombstone";
                return ledger.stop(partition, StopCause::MissedTombstone, reason).await;
            }
        }

        let first = plan.logs[&partition.log].entry.starts.get(partition.index as usize).copied().unwrap_or(0);
        let gap = Gap { partition: partition.index, from: end.max(first), to: from };
        if gap.from < gap.to && !source.trims_finished(&partition.log) {
            ledger.save(vec![notes::add_gap(&ledger.record(), &partition.log, gap)]).await?;
        }
        Ok(())
    }

    fn append_steps(&self, partition: &Partition, from: i64, chunk: Chunk) -> Result<Vec<MirrorStep>, Fault> {
        let Session { ledger, source, board, .. } = self.session;
        let track = &self.tracks[partition];
        board.copied_bytes.set(board.copied_bytes.get() + size(&chunk));

        // The source's start can lie inside a batch. That batch is appended whole, and the start follows.
        let base = chunk.batches.first().map_or(from, |batch| batch.header().base_offset.min(from));
        let mut steps = Vec::new();
        if base > track.status.end {
            steps.push(ledger.change(MirrorChange::Trim { before: base }));
        }
        if chunk.next > base {
            let batches = chunk.batches.iter().map(|batch| source.place(&partition.log, batch));
            let batches = batches.collect::<Result<_, _>>()?;
            steps.push(MirrorStep::Append { epoch: ledger.record().epoch, from: base, to: chunk.next, batches });
        }
        Ok(steps)
    }

    async fn take_result(&mut self, partition: &Partition, result: StepResult) -> Result<()> {
        let Some(track) = self.tracks.get_mut(partition) else { return Ok(()) };
        let fault = match result {
            Ok(status) => {
                track.status = status;
                return Ok(());
            }
            Err(MirrorError::InvalidBatch { offset, reason }) => {
                match self.rejected.insert(partition.clone(), offset) {
                    Some(earlier) if earlier == offset => Fault::Record { offset, reason },
                    _ => anyhow!(reason).into(),
                }
            }
            Err(
                error @ (MirrorError::Unsupported(_)
                | MirrorError::Refused(MirrorRejection::Misplaced { .. } | MirrorRejection::Full)),
            ) => Fault::Record { offset: track.status.end, reason: error.to_string() },
            Err(error) => anyhow!(error).into(),
        };
        self.fail(partition, fault).await
    }
}

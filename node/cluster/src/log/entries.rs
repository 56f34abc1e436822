//! From waiting appends to Raft entries and back: small jobs share an entry, each job gets the replies to its batches.
//! Pure. Invariant: jobs keep their order, and a job is never split over two entries.
use bytes::Bytes;
use model::command::{Flags, Payload};
use model::cursor::MessageMeta;
use model::machine::{AppendReply, Reply};
use model::partition::PartitionMachine;
use node_base::router::{AppendJob, Committed, Refused};
use node_peer::peer::clock::TimeOfDay;
use raft::{ProposeError, Proposed};

/// Bytes and batches in one entry, unless a single job has more.
const ENTRY_BYTES: usize = 1 << 20;
const ENTRY_BATCHES: usize = 256;
const _: () = assert!(ENTRY_BATCHES <= model::limits::BATCHES_PER_ENTRY_MAX);

/// The jobs of one entry.
#[derive(Default)]
pub struct Packed(Vec<PackedJob>);

/// An entry that is still being filled.
#[derive(Default)]
struct Open {
    packed: Packed,
    batches: Vec<Bytes>,
    notes: Vec<MessageMeta>,
    bytes: usize,
}

struct PackedJob {
    job: AppendJob,
    batches: usize,
    stamped_ms: Option<i64>,
}

impl Packed {
    /// Batches in the entry.
    pub fn batches(&self) -> usize {
        self.0.iter().map(|packed| packed.batches).sum()
    }
}

impl Open {
    fn has_room(&self, job: &AppendJob) -> bool {
        let fits = self.bytes + job.bytes <= ENTRY_BYTES && self.batches.len() + job.batches.len() <= ENTRY_BATCHES;
        fits || self.batches.is_empty()
    }

    fn add(&mut self, mut job: AppendJob, now_ms: i64) {
        let stamped_ms = stamp(&mut job, now_ms);
        let ordinal = u16::try_from(self.batches.len()).unwrap_or(u16::MAX);
        self.notes.extend(job.note.map(|note| MessageMeta { ordinal, ..note }));
        self.bytes += job.bytes;
        let own = std::mem::take(&mut job.batches);
        self.packed.0.push(PackedJob { job, batches: own.len(), stamped_ms });
        self.batches.extend(own);
    }

    /// The entry, if there is anything in it.
    fn close(self, now_ms: i64) -> Option<(Payload, Packed)> {
        let payload = match self.notes.is_empty() {
            true => Payload::append(now_ms, self.batches),
            false => Payload::append_queue(now_ms, Flags::AMQP, self.batches, &self.notes),
        };
        (!self.packed.0.is_empty()).then_some((payload, self.packed))
    }
}

/// The time for a log's next entries. Retention dates records by their entries where it has no timestamps, or one from
/// the future. Such a log's entries have the latest time, unless it is a queue, whose delays would then end early.
pub fn time_for(log: &PartitionMachine, now: TimeOfDay) -> TimeOfDay {
    let is_dated_by_entries = !(0..=now.latest_ms).contains(&log.max_timestamp().0);
    if is_dated_by_entries && log.cursors().next().is_none() {
        TimeOfDay { earliest_ms: now.latest_ms, ..now }
    } else {
        now
    }
}

/// Rejects the jobs that would overtake a rejected job of their chain, and returns the others.
pub fn reject_overtaking(mut jobs: Vec<AppendJob>) -> Vec<AppendJob> {
    for job in jobs.extract_if(.., |job| job.chain.is_broken()) {
        let _gone = job.reply.send(Err(Refused::Busy));
    }
    jobs
}

/// Puts jobs into entries. Apply expires by an entry's time, which is therefore the earliest; batches get the latest.
pub fn pack(jobs: Vec<AppendJob>, now: TimeOfDay) -> Vec<(Payload, Packed)> {
    let mut entries = Vec::new();
    let mut open = Open::default();
    for job in jobs {
        if !open.has_room(&job) {
            entries.extend(std::mem::take(&mut open).close(now.earliest_ms));
        }
        open.add(job, now.latest_ms);
    }
    entries.extend(open.close(now.earliest_ms));
    entries
}

/// Writes the leader's time into the batches of a topic with LogAppendTime.
fn stamp(job: &mut AppendJob, now_ms: i64) -> Option<i64> {
    if !job.stamp {
        return None;
    }
    let stamped = |batch: &Bytes| match wire::kafka::Batch::take(&mut batch.clone()) {
        Ok(view) => view.with_log_append_time(now_ms).bytes().clone(),
        Err(_unverified) => batch.clone(),
    };
    job.batches = job.batches.iter().map(stamped).collect();
    Some(now_ms)
}

/// Sends each job of an entry its outcome.
pub fn answer(jobs: Packed, outcome: Result<Proposed, ProposeError>) {
    let replies = match outcome.map(|proposed| proposed.reply) {
        Ok(Reply::Append(replies)) => Ok(replies),
        Ok(other) => Err(Refused::Stopped(format!("the log entry was committed but had no effect: {other:?}"))),
        Err(ProposeError::NotLeader { leader }) => Err(Refused::NotLeader(leader)),
        Err(ProposeError::Lost { leader }) => Err(Refused::Unknown(leader)),
        Err(ProposeError::Busy) => Err(Refused::Busy),
        Err(ProposeError::Level(rejection)) => Err(Refused::Stopped(rejection.to_string())),
        Err(ProposeError::Closed(why)) => Err(Refused::Stopped(why)),
    };
    let mut next = 0;
    for PackedJob { job, batches, stamped_ms } in jobs.0 {
        let own = replies.as_ref().map(|replies| replies.get(next..next + batches).unwrap_or_default());
        next += batches;
        let outcome = own.map_err(Refused::clone).and_then(|own| verdict(own, stamped_ms));
        if replies.is_ok() {
            job.chain.committed();
        }
        let _gone = job.reply.send(outcome);
    }
}

/// One job's outcome from the replies to its batches: the first rejection, else the first offset.
fn verdict(replies: &[AppendReply], stamped_ms: Option<i64>) -> Result<Committed, Refused> {
    let mut first = None;
    let mut id = None;
    for reply in replies {
        match *reply {
            AppendReply::Ok { base_offset } | AppendReply::Duplicate { base_offset } => {
                first.get_or_insert(base_offset);
            }
            AppendReply::Identified { position, .. } => {
                first.get_or_insert(position.offset);
                id.get_or_insert(position.id);
            }
            AppendReply::Err(error) => return Err(Refused::Rejected(error)),
        }
    }
    let base_offset =
        first.ok_or_else(|| Refused::Stopped("the partition returned no result for the record batches".to_owned()))?;
    let is_duplicate =
        matches!(replies, [AppendReply::Duplicate { .. } | AppendReply::Identified { is_new: false, .. }, ..]);
    Ok(Committed { base_offset, is_duplicate, stamped_ms, id })
}

#[cfg(test)]
mod tests {
    use model::machine::{AppendError, At};
    use model::partition::{NO_TIMESTAMP, Out};
    use model::record::{sample_batch, sample_facts};
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};
    use node_base::router::{AppendChain, ChainGuard};
    use tokio::sync::oneshot;

    use super::*;

    const NOW: TimeOfDay = TimeOfDay { earliest_ms: 5, latest_ms: 9 };

    type Outcome = oneshot::Receiver<Result<Committed, Refused>>;

    fn job(batches: usize, bytes_each: usize) -> (AppendJob, Outcome) {
        let (reply, outcome) = oneshot::channel();
        let admission = Memory::new(&Limits::default()).account(Share::Appends, Holder::Task("test")).charge(1);
        let bytes = batches * bytes_each;
        let batches = vec![Bytes::from(vec![7; bytes_each]); batches];
        (
            AppendJob { batches, note: None, stamp: false, bytes, admission, chain: ChainGuard::default(), reply },
            outcome,
        )
    }

    fn proposed(replies: Vec<AppendReply>) -> Result<Proposed, ProposeError> {
        Ok(Proposed { index: 1, term: 1, reply: Reply::Append(replies) })
    }

    #[test]
    fn small_jobs_share_an_entry_and_large_ones_do_not() {
        let jobs = [(1, 100), (2, 100), (1, 1 << 20), (1, 50), (255, 1), (2, 1)];
        let entries = pack(jobs.map(|(batches, bytes)| job(batches, bytes).0).into(), NOW);
        let shape: Vec<_> = entries.iter().map(|(payload, packed)| (payload.body.len(), packed.0.len())).collect();
        assert_eq!(shape, [(3, 2), (1, 1), (256, 2), (2, 1)]);
        assert!(pack(Vec::new(), NOW).is_empty());
    }

    #[test]
    fn notes_are_of_their_batches() {
        let note = |priority| Some(MessageMeta { priority: Some(priority), ..MessageMeta::default() });
        let said = |note, batches| AppendJob { note, ..job(batches, 10).0 };
        let (payload, _) = pack(vec![said(None, 2), said(note(7), 1), said(note(9), 1)], NOW).remove(0);
        let at = |ordinal, note: Option<MessageMeta>| MessageMeta { ordinal, ..note.unwrap() };
        let expected =
            Payload::append_queue(5, Flags::AMQP, vec![Bytes::from(vec![7; 10]); 4], &[at(2, note(7)), at(3, note(9))]);
        assert_eq!(payload, expected);
    }

    #[test]
    fn a_batch_is_stamped_with_the_latest_time_and_its_entry_has_the_earliest() {
        let (payload, packed) = pack(vec![AppendJob { stamp: true, ..job(1, 10).0 }], NOW).remove(0);
        assert_eq!((payload.header().unwrap().leader_ts, packed.0[0].stamped_ms), (5, Some(9)));
    }

    #[test]
    fn a_log_that_is_dated_by_its_entries_gives_them_the_latest_time() {
        for (timestamp, expected) in [(NO_TIMESTAMP, 9), (7, 5), (10, 9)] {
            let mut log = PartitionMachine::default();
            let append = Payload::append(0, vec![sample_batch(&sample_facts(1, timestamp), 10)]);
            log.apply(At { index: 1, term: 1, leader_ts: 0 }, &append, &mut Out::default());
            assert_eq!(time_for(&log, NOW).earliest_ms, expected, "after a record of the time {timestamp}");
        }
    }

    #[test]
    fn every_job_gets_its_own_replies() {
        let (first, mut first_outcome) = job(1, 10);
        let (second, mut second_outcome) = job(2, 10);
        let (third, mut third_outcome) = job(1, 10);
        let (_, packed) = pack(vec![first, second, third], NOW).remove(0);
        let refused = AppendError::OutOfOrderSequence { first: 9, last: 3 };
        answer(
            packed,
            proposed(vec![
                AppendReply::Duplicate { base_offset: 3 },
                AppendReply::Ok { base_offset: 10 },
                AppendReply::Ok { base_offset: 12 },
                AppendReply::Err(refused),
            ]),
        );
        let committed =
            |base_offset, is_duplicate| Ok(Ok(Committed { base_offset, is_duplicate, stamped_ms: None, id: None }));
        assert_eq!(first_outcome.try_recv(), committed(3, true));
        assert_eq!(second_outcome.try_recv(), committed(10, false));
        assert_eq!(third_outcome.try_recv(), Ok(Err(Refused::Rejected(refused))));
    }

    #[test]
    fn a_job_is_rejected_after_an_earlier_job_of_its_chain() {
        for (outcome, left) in [(proposed(vec![AppendReply::Ok { base_offset: 0 }]), 2), (Err(ProposeError::Busy), 1)] {
            let chain = AppendChain::default();
            let chained = || AppendJob { chain: ChainGuard::new(Some(chain.clone())), ..job(1, 10).0 };
            let waiting = vec![chained(), job(1, 10).0];
            answer(pack(vec![chained()], NOW).remove(0).1, outcome);
            assert_eq!(reject_overtaking(waiting).len(), left);
        }
    }

    #[test]
    fn a_lost_entry_is_not_a_rejected_one() {
        for (error, expected) in [
            (ProposeError::Lost { leader: None }, Refused::Unknown(None)),
            (ProposeError::NotLeader { leader: None }, Refused::NotLeader(None)),
            (ProposeError::Busy, Refused::Busy),
        ] {
            let (one, mut outcome) = job(1, 10);
            answer(pack(vec![one], NOW).remove(0).1, Err(error));
            assert_eq!(outcome.try_recv(), Ok(Err(expected)));
        }
    }
}

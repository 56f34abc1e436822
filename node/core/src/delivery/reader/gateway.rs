//! The gateway's side of readers, whose deliveries cost no commit. For each log whose readers its clients use, a node
//! has one wait at the leader, and one stream of notes. Invariant: a note names only messages that were sent.
pub(crate) mod watchers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::level::Level;
use model::named::Named;
use model::stream::{Delivered, ReaderRef, Rules};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::{Permit, Read};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::stream::gateway::{StreamError, StreamGateway, unexpected};
use crate::delivery::{ByteLimit, DeliveryNumbers, Leased, NamedCursor, Page, StreamHandle, TakeRequest};
use crate::rpc::streams::{Call, Outcome, ReaderCall, ReaderNote, ReadersMark};
use watchers::{KnownReader, Watcher, Watchers};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Opens readers, pulls their messages and waits for more, on the client's node. Cheap to clone.
#[derive(Clone)]
pub struct ReaderGateway(Arc<Inner>);

struct Inner {
    streams: StreamGateway,
    /// The logs whose readers this node's clients use.
    watched: Mutex<BTreeMap<GroupId, Arc<WatchedLog>>>,
}

#[derive(Default)]
struct WatchedLog {
    watchers: Mutex<Watchers>,
    has_unreported: Notify,
}

/// A client's use of a reader. The leader hears of its end.
struct Use {
    log: Arc<WatchedLog>,
    watcher: Arc<Watcher>,
}

/// A reader's page on its way to a client. The next pull gets the messages that are not noted as sent.
#[must_use]
pub struct ReaderPull {
    used: Use,
    token: u64,
    /// The sequence after which the reader has nothing left, if its page ends the log.
    drained_at: Option<u64>,
    _pull_lock: OwnedMutexGuard<()>,
}

impl WatchedLog {
    fn tell(&self, which: &ReaderRef) {
        self.watchers.lock().unreported.insert(which.clone());
        self.has_unreported.notify_one();
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.log.tell(&self.watcher.known.which);
    }
}

impl ReaderPull {
    pub fn note_sent(&self, offset: i64, delivery: DeliveryNumbers) {
        self.used.watcher.progress.lock().sent = Delivered { sequence: delivery.sequence, next: offset + 1 };
    }
}

impl Drop for ReaderPull {
    fn drop(&mut self) {
        let mut progress = self.used.watcher.progress.lock();
        progress.token = self.token;
        let has_more = self.drained_at.is_none_or(|last| progress.sent.sequence < last);
        drop(progress);
        if has_more {
            self.used.watcher.wake();
        }
    }
}

impl ReaderGateway {
    pub(crate) fn new(streams: StreamGateway) -> Self {
        Self(Arc::new(Inner { streams, watched: Mutex::default() }))
    }

    pub fn allows_readers(&self) -> bool {
        self.0.streams.context().image.borrow().require(Level::V5).is_ok()
    }

    /// Creates a reader, unless a cursor or a reader of its name exists. It gets the records from the offset `from` on,
    /// but below `lasts_below` only the last of each subject.
    pub async fn open_reader(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        from: i64,
        lasts_below: i64,
        rules: Rules,
    ) -> Result<(), StreamError> {
        self.0.streams.context().image.borrow().require(Level::V5)?;
        let name = cursor.name.clone();
        let open = ReaderCall::Open { name, token: rand::random(), from, lasts_below, rules: Named(rules) };
        self.0.streams.change(&cursor.stream, Call::Reader(open)).await.map(drop)
    }

    /// The reader's next messages. The page may be empty though more is left.
    pub async fn pull_reader(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        reader: &KnownReader,
        take: TakeRequest,
        fit: ByteLimit,
    ) -> Result<(Page, Leased, ReaderPull), StreamError> {
        let used = self.use_reader(&cursor.stream, reader);
        let pull_lock = used.watcher.pull_lock.clone().lock_owned().await;
        let mut pull = ReaderPull { used, token: rand::random(), drained_at: None, _pull_lock: pull_lock };

        pull.used.watcher.has_news.send_replace(false);
        let note = ReaderNote { token: pull.token, ..pull.used.watcher.note() };
        match self.0.streams.call(&cursor.stream, Call::Reader(ReaderCall::Pull { note, take, fit })).await? {
            (Outcome::Pulled(packed, leased), parts) => {
                if packed.left == 0 {
                    pull.drained_at = Some(leased.deliveries.last().map_or(0, |last| last.sequence));
                }
                Ok((Page::unpack(packed, &parts), leased, pull))
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    /// Waits until a pull may find more than the last one, or that the reader has ended. Cancel safe.
    pub async fn wait_reader(&self, cursor: &Permit<Read, NamedCursor>, reader: &KnownReader) {
        let used = self.use_reader(&cursor.stream, reader);
        let mut has_news = used.watcher.has_news.subscribe();
        used.log.tell(&reader.which);
        let _the_watcher_has_the_sender = has_news.wait_for(|has_news| *has_news).await.is_ok();
    }

    pub(crate) fn waiting(&self, cursor: &NamedCursor) -> usize {
        self.0.watched.lock().get(&cursor.stream.group()).map_or(0, |log| log.watchers.lock().waiting(&cursor.name))
    }

    fn use_reader(&self, stream: &StreamHandle, reader: &KnownReader) -> Use {
        let mut all = self.0.watched.lock();
        let log = all.entry(stream.group()).or_insert_with(|| {
            let log = Arc::new(WatchedLog::default());
            self.0.streams.context().work("readers of a log", self.clone().watch_log(stream.clone(), log.clone()));
            log
        });
        let watcher = log.watchers.lock().enter(reader);
        Use { log: log.clone(), watcher }
    }

    async fn watch_log(self, stream: StreamHandle, log: Arc<WatchedLog>) {
        tokio::select! {
            biased;
            () = Box::pin(self.send_notes(&stream, &log)) => {}
            () = Box::pin(self.follow_news(&stream, &log)) => {}
        }
    }

    /// Returns once no reader is left.
    async fn send_notes(&self, stream: &StreamHandle, log: &WatchedLog) {
        let mut sweep_at = Instant::now() + SWEEP_INTERVAL;
        loop {
            let _or_time_to_sweep = timeout_at(sweep_at, log.has_unreported.notified()).await;
            if Instant::now() >= sweep_at {
                if !self.sweep(stream.group(), log) {
                    return;
                }
                sweep_at = Instant::now() + SWEEP_INTERVAL;
            }

            let notes = log.watchers.lock().take_notes();
            for some in notes.chunks(PAGE_MAX) {
                let _or_with_the_next_pull =
                    self.0.streams.call(stream, Call::Reader(ReaderCall::Note(some.to_vec()))).await;
            }
        }
    }

    /// Returns false once the log has no reader left, and is forgotten.
    fn sweep(&self, group: GroupId, log: &WatchedLog) -> bool {
        log.watchers.lock().sweep();
        let mut all = self.0.watched.lock();
        let is_empty = log.watchers.lock().is_empty();
        if is_empty {
            all.remove(&group);
        }
        !is_empty
    }

    /// Never returns.
    async fn follow_news(&self, stream: &StreamHandle, log: &WatchedLog) {
        let mut seen: Option<ReadersMark> = None;
        loop {
            let with_subjects = log.watchers.lock().has_filters();
            match self.0.streams.call(stream, Call::Reader(ReaderCall::Wait { seen, with_subjects })).await {
                Ok((Outcome::News(news), _)) => {
                    let mut watchers = log.watchers.lock();
                    if seen.replace(news.seen).is_some_and(|before| before.epoch != news.seen.epoch) {
                        watchers.report_all();
                        log.has_unreported.notify_one();
                    }
                    watchers.wake(&news);
                }
                Err(StreamError::Unavailable(_)) => {}
                // Each pull then learns what is wrong.
                _ => {
                    log.watchers.lock().wake_all();
                    sleep(SWEEP_INTERVAL).await;
                }
            }
        }
    }
}

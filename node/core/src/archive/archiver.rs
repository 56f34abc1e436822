//! The entries of the archive, which work from any node: `on`, `off`, `now` and `status`.
//! Owns what this node reports of its part. While the archive is off, only `on` asks another node anything.
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use model::controller::security::Role;
use model::controller::{ArchiveSettings, Command, Image};
use model::level::{Level, LevelTooLow};
use model::named::Named;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::status::{self, ArchiveStatus, Reports, RoundTicket};
use crate::access::{AccessError, AccessKind, Caller, Permit, RequiredAccess};
use crate::backup::Backups;
use crate::base::AskError;
use crate::cluster::{Cluster, NotSet, outcome};
use crate::config::ArchiveConfig;
use crate::config::units::show_duration;
use crate::peer::refusal::RemoteError;
use crate::rpc::archive::{ArchiveQuestion, ArchiverReport, CopyProgress, GoodRound};
use crate::rpc::requests::{ArchiverState, BeginRound, ProbeArchive};
use crate::seams::EngineFactory;

const DEFAULTS: ArchiveSettings = ArchiveSettings { is_on: false, every_ms: 60_000, keep_ms: 7 * 86_400_000 };
/// Each point pauses all acknowledgements.
const EVERY_MIN: Duration = Duration::from_secs(10);
const KEEP_MIN: Duration = Duration::from_secs(1);
/// A hundred years stand for ever, and leave room to calculate.
const DURATION_MAX: Duration = Duration::from_secs(36_500 * 86_400);
/// How long damage stays a finding.
const DAMAGE_SHOWN: Duration = Duration::from_secs(86_400);

#[derive(Debug, thiserror::Error)]
pub enum ArchiverError {
    #[error("{name} must be from {} to {}", show_duration(*least), show_duration(DURATION_MAX))]
    OutOfRange { name: &'static str, least: Duration },
    #[error("the archive is off: turn it on with `flotilla archive on`")]
    Off,
    #[error("no running node has an archive location: set archive.to in a node's configuration, and restart that node")]
    NoPlace,
    /// The text names the nodes and the setting.
    #[error("{0}")]
    NodesDiffer(String),
    #[error("node {node} cannot archive: {error}")]
    Node { node: NodeId, error: AskError },
    #[error(transparent)]
    Level(#[from] LevelTooLow),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    NotSet(#[from] NotSet),
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Archiver {
    pub(super) cluster: Cluster,
    pub(super) backups: Backups,
    pub(super) config: Arc<ArchiveConfig>,
    pub(super) stores: Arc<dyn EngineFactory>,
    pub(super) signals: Arc<Signals>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct Signals {
    /// The archive has gone on or off.
    pub switched: Notify,
    /// The next round may be due sooner.
    pub schedule: Notify,
    /// Held by the copy that is taking its moment. Two pauses that meet wait for each other until both fail.
    pub pausing: tokio::sync::Mutex<()>,
    /// Held by a probe, since all probes of a node write the same object.
    pub probing: tokio::sync::Mutex<()>,
    /// The turns at `archive.bytes_per_second`.
    pub turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
pub(super) struct State {
    /// Without what follows from the other fields.
    pub report: ArchiverReport,
    /// The settings as this node has last seen them, and since when the archive is on.
    pub settings: Option<(ArchiveSettings, Instant)>,
    /// The newest good round, with its age at that instant.
    pub last_good: Option<(GoodRound, Instant)>,
    /// The last damage, and when it was found.
    pub damage: Option<(String, Instant)>,
    pub is_round_wanted: bool,
    /// The running round, and the whole copy beside it that begins a generation.
    pub round: Option<CopyProgress>,
    pub renewal: Option<CopyProgress>,
}

impl Archiver {
    /// What `on` and `off` need.
    pub const SWITCH: RequiredAccess = RequiredAccess::new(Role::Admin, AccessKind::Change);

    pub(crate) fn new(
        cluster: Cluster,
        backups: Backups,
        config: ArchiveConfig,
        stores: Arc<dyn EngineFactory>,
    ) -> Self {
        Self { cluster, backups, config: Arc::new(config), stores, signals: Arc::default(), state: Arc::default() }
    }

    /// Turns the archive on, or changes it, once every running node with a place has tried that. What is not given
    /// stays as it is, or gets its default.
    pub async fn on(
        &self,
        caller: &Caller,
        every: Option<Duration>,
        keep: Option<Duration>,
    ) -> Result<(), ArchiverError> {
        self.cluster.access().require(caller, Self::SWITCH).await?;
        let present = self.cluster.image().archive_settings().unwrap_or(DEFAULTS);
        let settings = ArchiveSettings {
            is_on: true,
            every_ms: checked_ms("every", every, EVERY_MIN)?.unwrap_or(present.every_ms),
            keep_ms: checked_ms("keep", keep, KEEP_MIN)?.unwrap_or(present.keep_ms),
        };
        self.cluster.require(Level::V5).await?;

        let mut reports = self.reports().await;
        reports.retain(|_, report| report.place.is_some());
        let first = *reports.keys().next().ok_or(ArchiverError::NoPlace)?;
        // A change of the schedule must not mark the disk below a folder that is not mounted.
        let may_mark = !present.is_on || present == settings;
        for (&node, report) in &mut reports {
            let probed = self.cluster.ask(node, ProbeArchive { marks: may_mark && node == first }).await;
            *report = probed.map_err(|error| ArchiverError::Node { node, error })?;
        }
        if let Some(difference) = status::differences(&reports).pop() {
            return Err(ArchiverError::NodesDiffer(difference));
        }

        self.set(settings).await?;
        let ArchiveSettings { every_ms, keep_ms, .. } = settings;
        self.cluster.access().note_change(caller, format_args!("archive every {every_ms} ms, keep {keep_ms} ms"));
        Ok(())
    }

    /// Ends a running copy, and leaves what is stored.
    pub async fn off(&self, caller: &Caller) -> Result<(), ArchiverError> {
        self.cluster.access().require(caller, Self::SWITCH).await?;
        let present = self.cluster.image().archive_settings().unwrap_or(DEFAULTS);
        Ok(self.set(ArchiveSettings { is_on: false, ..present }).await?)
    }

    async fn set(&self, settings: ArchiveSettings) -> Result<(), NotSet> {
        let reply = self.cluster.control(Permit::node(Command::SetArchive(Named(settings)))).await?;
        for result in outcome::each(reply.outcome)? {
            result?;
        }
        self.cluster.spread(reply.version).await;
        Ok(())
    }

    /// Asks for a round that begins after this call, and does not wait for it: see [`ArchiveStatus::state_of`].
    pub async fn now(&self, caller: &Caller) -> Result<RoundTicket, ArchiverError> {
        self.cluster.access().require(caller, RequiredAccess::OPERATE).await?;
        self.cluster.image().archive().ok_or(ArchiverError::Off)?;

        let node = status::elect(&self.reports().await).ok_or(ArchiverError::NoPlace)?;
        let report =
            self.cluster.ask(node, BeginRound {}).await.map_err(|error| ArchiverError::Node { node, error })?;
        Ok(RoundTicket { run: report.rounds.run, round: report.rounds.begun + 1 })
    }

    /// Takes a second at most.
    pub async fn status(&self) -> ArchiveStatus {
        match self.cluster.image().archive() {
            Some(settings) => ArchiveStatus::of(settings, &self.reports().await),
            None => ArchiveStatus::default(),
        }
    }

    /// Also notes the newest good round, so that the archive's age outlives the archiver.
    pub(super) async fn reports(&self) -> Reports {
        let asked = Instant::now();
        let reports = self.cluster.ask_each(ArchiverState {}).await;

        let mut state = self.state();
        if let Some(heard) = status::newest_good(&reports)
            && state.settings.is_some_and(|(_, since)| since <= asked)
            && state.good_round().is_none_or(|known| heard.age_ms + elapsed_ms(asked) < known.age_ms)
        {
            state.last_good = Some((heard, asked));
        }
        reports
    }

    /// Takes the settings from each new image, so that no other change wakes the archiver's task.
    pub(crate) fn follow(&self, image: &Image) {
        let mut state = self.state();
        match (&mut state.settings, image.archive()) {
            (None, None) => {}
            (Some((known, _)), Some(settings)) if *known == settings => {}
            (Some((known, _)), Some(settings)) => {
                *known = settings;
                self.signals.schedule.notify_one();
            }
            (known, settings) => {
                *known = settings.map(|settings| (settings, Instant::now()));
                self.signals.switched.notify_one();
            }
        }
    }

    pub(crate) async fn answer(&self, question: ArchiveQuestion) -> Result<ArchiverReport, RemoteError> {
        if let ArchiveQuestion::Probe { marks } = question {
            self.probe(marks).await.map_err(RemoteError::failed)?;
        }

        let mut state = self.state();
        if question == ArchiveQuestion::BeginRound {
            state.is_round_wanted = true;
            self.signals.schedule.notify_one();
        }
        let mut report = state.report.clone();
        report.place = self.config.to.as_ref().filter(|_| !self.cluster.is_stopping()).map(ToString::to_string);
        report.is_busy = state.round.is_some() || state.renewal.is_some();
        report.watched_ms = state.settings.map_or(0, |(_, since)| elapsed_ms(since));
        report.last_good = state.good_round();
        report.damage = state.damage.clone().filter(|(_, at)| at.elapsed() < DAMAGE_SHOWN).map(|(words, _)| words);
        report.rounds.run = self.cluster.peers.directory().boot() as u32;
        report.copying = state.round.into_iter().chain(state.renewal).find(|copy| copy.total_bytes > 0);
        Ok(report)
    }

    /// For the archiver's task, which ends as soon as the archive is off.
    pub(super) fn settings(&self) -> ArchiveSettings {
        self.state().settings.map_or(DEFAULTS, |(settings, _)| settings)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn good_round(&self) -> Option<GoodRound> {
        self.last_good.map(|(good, at)| GoodRound { age_ms: good.age_ms.saturating_add(elapsed_ms(at)), ..good })
    }
}

/// Rounds up, so that an age never shrinks by passing from node to node.
fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64 + 1
}

fn checked_ms(name: &'static str, given: Option<Duration>, least: Duration) -> Result<Option<u64>, ArchiverError> {
    match given {
        Some(given) if !(least..=DURATION_MAX).contains(&given) => Err(ArchiverError::OutOfRange { name, least }),
        _ => Ok(given.map(|given| given.as_millis() as u64)),
    }
}

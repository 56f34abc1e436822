//! `flotilla migrate run` for a source with a continuous copy.
//!
//! The work is divided into sessions, each with a fixed plan. When a log appears, stops, is claimed or changes sides,
//! or when the cluster is lost, the session is dropped and the next one starts from what the cluster has stored. So
//! every change takes the same path as a restart after a kill.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use node_base::retry::Retry;
use node_services::migrations::MigrationAction;
use node_tools::output;
use tokio::time::{Instant, sleep};

use crate::claim::{self, HEARTBEAT_INTERVAL, LEASE};
use crate::ledger::{Dismissed, Ledger};
use crate::notes::{self, Claim, StopCause};
use crate::plan::{Plan, Survey};
use crate::report::Reporter;
use crate::session::{Board, POLL_INTERVAL, Session};
use crate::source::{Side, Source};
use crate::{copy, moved, positions};

const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);

struct Follower<'a, S> {
    source: &'a S,
    ledger: &'a Ledger,
    rate: Option<u64>,
    board: Board,
    plan: RefCell<Option<Plan>>,
    /// A log is copied again only once, because a copy that is too slow would otherwise restart forever.
    recopied: RefCell<BTreeSet<String>>,
}

pub async fn run<S: Source>(source: &S, ledger: &Ledger, rate: Option<u64>) -> Result<ExitCode> {
    let record = ledger.record();
    let is_retried = |log: &String| notes::stop(&record, log).is_some_and(|stop| stop.cause == StopCause::Record);
    let retried = notes::logs(&record).into_keys().filter(is_retried);
    ledger.save(retried.map(|log| notes::unset(notes::stop_key(&log))).collect()).await?;
    output::note(format!("copying from {}; keep this command running until the migration ends", record.source.url));
    if !S::HAS_WAY_BACK {
        output::warn("nothing is copied back to this source, so a cutover is final and needs --no-rollback");
    }

    let board = Board::default();
    let follower = Follower { source, ledger, rate, board, plan: RefCell::default(), recopied: RefCell::default() };
    let dismissed = tokio::select! {
        dismissed = follower.keep_reporting() => dismissed,
        dismissed = follower.keep_working() => dismissed,
    };
    ensure!(matches!(dismissed, Dismissed::Ended), dismissed);
    output::note(dismissed);
    Ok(ExitCode::SUCCESS)
}

impl<S: Source> Follower<'_, S> {
    async fn keep_reporting(&self) -> Dismissed {
        let mut reporter = Reporter::default();
        loop {
            let (notes, report) = reporter.observe(&self.ledger.record(), self.plan.borrow().as_ref(), &self.board);
            let beat = async {
                self.ledger.refresh().await?;
                self.ledger.report(notes, Some(report)).await?;
                claim::expire(self.ledger).await
            };
            if let Some(dismissed) = self.dismissal(beat.await) {
                return dismissed;
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn keep_working(&self) -> Dismissed {
        loop {
            let outcome = tokio::select! {
                biased;
                outcome = self.until_interrupted() => outcome,
                outcome = Box::pin(self.session()) => outcome,
            };
            self.board.clear();
            if let Some(dismissed) = self.dismissal(outcome) {
                return dismissed;
            }
            sleep(Retry::SLOW.delay()).await;
        }
    }

    /// Every other error is retried.
    fn dismissal(&self, outcome: Result<()>) -> Option<Dismissed> {
        outcome.err()?.downcast().map_err(|error| self.board.wait_for(error)).ok()
    }

    async fn until_interrupted(&self) -> Result<()> {
        let first = self.ledger.record();
        loop {
            ensure!(self.ledger.refreshed_at().elapsed() < LEASE, "Flotilla does not respond");
            let record = self.ledger.record();
            if record.note(notes::CLAIM) != first.note(notes::CLAIM) || record.groups != first.groups {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn session(&self) -> Result<()> {
        let Self { source, ledger, rate, ref board, .. } = *self;
        match ledger.note::<Claim>(notes::CLAIM) {
            Some(claim) => ledger.save(vec![notes::set(notes::YIELDED, &claim.token)]).await?,
            None => self.delete_outdated_mirrors().await?,
        }
        let surveyed_at = Cell::new(Instant::now());
        let plan = self.survey().await?;
        self.plan.replace(Some(plan.clone()));

        let session = Session { source, ledger, board, plan: &plan, rate };
        tokio::select! {
            outcome = self.until_outdated(&plan, &surveyed_at) => outcome,
            outcome = self.maintain(&plan) => outcome,
            outcome = Box::pin(copy::run(&session)) => outcome,
            outcome = Box::pin(moved::run(&session)) => outcome,
            outcome = positions::run(&session, Side::Source, &surveyed_at) => outcome,
            outcome = positions::run(&session, Side::Flotilla, &surveyed_at) => outcome,
        }
    }

    async fn survey(&self) -> Result<Plan> {
        let claim: Option<Claim> = self.ledger.note(notes::CLAIM);
        let survey = Box::pin(Survey::take(self.source, self.ledger)).await?;
        let mut changes = vec![notes::omitted(survey.omission(&[]).as_deref())];
        changes.extend(survey.note_foreign_logs());
        self.ledger.save_changed(changes).await?;

        let mut plan = Box::pin(survey.reconcile(|_| claim.is_none())).await?;
        // During a claim, no log joins, and so none is checked.
        if claim.is_none() {
            self.ledger.save_changed(vec![notes::set_clashes(plan.clashes.clone())]).await?;
        }
        plan.logs.retain(|log, _| claim.as_ref().is_none_or(|claim| !claim.logs.contains(log)));
        Ok(plan)
    }

    async fn until_outdated(&self, plan: &Plan, surveyed_at: &Cell<Instant>) -> Result<()> {
        let mut pause = SURVEY_INTERVAL;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            if self.survey().await? != *plan {
                return Ok(());
            }
            surveyed_at.set(began);
            pause = (began.elapsed() * 8).clamp(SURVEY_INTERVAL, SURVEY_INTERVAL * 5);
        }
    }

    /// Completes an interrupted decision, and then keeps the notes and the settings of the passive side current.
    async fn maintain(&self, plan: &Plan) -> Result<()> {
        while let Err(error) = self.ledger.act(MigrationAction::Align, Vec::new()).await {
            self.board.wait_for(error);
            sleep(SURVEY_INTERVAL).await;
        }
        loop {
            self.copy_settings(plan, Side::Flotilla).await;
            if let Err(error) = Box::pin(positions::forget_deleted_groups(self.source, self.ledger)).await {
                self.board.wait_for(error);
            }
            sleep(SETTINGS_INTERVAL).await;
            // After the pause, a log whose clients have returned to the source is known to have stopped.
            self.copy_settings(plan, Side::Source).await;
        }
    }

    async fn copy_settings(&self, plan: &Plan, to: Side) {
        for (name, planned) in plan.logs.iter().filter(|(_, planned)| planned.is_copied_from(to.other())) {
            if let Err(error) = Box::pin(self.source.configure(self.ledger, to, &planned.log)).await {
                self.board.wait_for(format!("the settings of {name} are not copied to {}: {error:#}", to.in_words()));
            }
        }
    }

    /// Deletes the mirrors that may have missed a tombstone, unless a group that has moved depends on them.
    async fn delete_outdated_mirrors(&self) -> Result<()> {
        let record = self.ledger.record();
        for (log, entry) in notes::logs(&record) {
            if notes::stop(&record, &log).is_some_and(|stop| stop.cause == StopCause::MissedTombstone)
                && notes::readers(&record, &log, Side::Flotilla).is_empty()
                && self.recopied.borrow_mut().insert(log.clone())
            {
                output::warn(format!("the mirror of {log} may have missed a tombstone, and is copied again"));
                self.ledger.abort(&BTreeMap::from([(log, entry)])).await?;
            }
        }
        Ok(())
    }
}

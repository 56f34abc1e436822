//! Runs the commands of a connection, and answers them in order. XADDs in a row share commits, and so do XACKs,
//! XACKDELs and SETs; any other command waits for all before it. Invariants: the XADDs of one key are stored in their
//! order, and before a later command acknowledges or deletes; a change whose outcome is unknown ends the connection,
//! since clients take an error for final.
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use model::GroupId;
use model::controller::security::Operation;
use model::planted::{self, Bug};
use node_base::metrics::ApiLabel;
use node_cluster::access::{Read, Write};
use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::resp::{Command, Keys, Kind, Reply, Verb};

use super::client::Client;
use super::commands::{self, append, deletion, strings};
use super::failure::{End, Failure, NO_PLACE, Result, WRONG_LOGIN};
use super::input::{Ended, Hold, Next, Received};
use super::output::bytes_of;
use super::transactions::{Queued, Transaction};
use super::words::Words;
use super::{LISTENER, quota};

/// The most commands that run together; the budget bounds their bytes.
const RUNNING_MAX: usize = 1_024;
/// The largest XREAD or XREADGROUP, enough for 2,000 keys.
const READ_BYTES_MAX: usize = 256 << 10;
/// The error of a change that follows a denied one in its transaction.
const NOT_RUN: &str = "not run because an earlier write in this transaction was rejected";
/// Redis' words for a subscriber that speaks RESP2.
const ONLY_LISTENS: &str = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";

/// `Err` ends the connection.
type Flow = std::result::Result<(), End>;

/// Only commands of one family run side by side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    /// What an XACKDEL deletes depends on the commands before it, and decides what a later trim deletes.
    AckDel,
    /// A string often notes that the commands before it are done, or guards those behind it.
    Set,
    Other,
}

impl Family {
    fn of(verb: Verb) -> Self {
        match verb {
            Verb::XAckDel => Self::AckDel,
            _ if strings::is_set(verb) => Self::Set,
            _ => Self::Other,
        }
    }
}

struct Job {
    command: &'static Command,
    words: Vec<Bytes>,
    /// When the command, or the EXEC that runs it, had been read from the socket.
    read_at: Instant,
    began: Instant,
    is_in_exec: bool,
    hold: Hold,
}

impl Job {
    fn new(command: &'static Command, words: Vec<Bytes>, hold: Hold, read_at: Instant) -> Self {
        Self { command, words, read_at, began: Instant::now(), is_in_exec: false, hold }
    }

    fn arguments(&self) -> Words<'_> {
        Words(&self.words[self.command.name_words()..])
    }

    fn is_change(&self) -> bool {
        matches!(self.command.kind, Kind::Write | Kind::Publish)
    }

    /// Whether this is an XACK or an XACKDEL whose key exists and whose client has the permissions. Any other runs
    /// alone: what waits in `running` is not always polled, so it must hold no lock, as the check for an absent key
    /// does.
    fn is_allowed_ack(&self, client: &Client) -> bool {
        let cursor = |mut words: Words<'_>| client.group(Read, words.name()?, words.name()?);
        match self.command.verb {
            Verb::XAck => cursor(self.arguments()).is_ok(),
            Verb::XAckDel => deletion::Permits::of(client, &mut self.arguments()).is_ok(),
            _ => false,
        }
    }

    /// Whether this is a large XADD that would wait for a stream without a majority, while others need its memory.
    fn is_stranded(&self, client: &Client) -> bool {
        if self.command.verb != Verb::XAdd || !self.hold.is_in_the_way() {
            return false;
        }
        let stream = self.arguments().name().and_then(|key| client.stream(Write, key));
        stream.is_ok_and(|stream| client.shared.is_majority_gone(stream.group()))
    }

    /// Sends a SET on its way, if it can share a commit. Within EXEC none does, since each may yet be denied.
    fn begin_set(&self, client: &Client) -> Option<BoxFuture<'static, Result<Reply>>> {
        let verb = self.command.verb;
        if strings::is_set(verb) && !self.is_in_exec {
            strings::begin_set(client, verb, self.arguments())
        } else {
            None
        }
    }

    /// Makes sure of what the keys are. Once the strings have their log, their own commands need no controller.
    async fn check_keys(&self, client: &Client) -> Result<()> {
        let verb = self.command.verb;
        let is_for_strings = strings::is_set(verb) || matches!(verb, Verb::Get | Verb::GetDel | Verb::DelEx);
        if is_for_strings && client.queues().streams().strings_log().is_some() {
            return Ok(());
        }

        let keys = self.command.keys_in(&self.words);
        let is_for_streams = self.command.name.starts_with('x');
        client.confirm_absent(keys, !is_for_streams, self.read_at).await?;
        if is_for_streams && keys.first().is_some_and(|key| client.lacks(key)) {
            let permission = match verb {
                Verb::XAdd => Operation::Write,
                Verb::XLen | Verb::XInfoGroups | Verb::XInfoConsumers | Verb::XPending => Operation::Describe,
                _ => Operation::Read,
            };
            Box::pin(client.keys().reject_strings(&client.caller(), permission, Words(keys).names()?)).await?;
        }
        Ok(())
    }

    async fn run(&self, client: &Client) -> Result<Reply> {
        self.check_keys(client).await?;
        loop {
            match commands::run(client, self.command, self.arguments(), !self.is_in_exec).await {
                Ok(reply) if self.command.kind == Kind::Read && client.output.keep(bytes_of(&reply)).is_err() => {}
                Err(Failure::NoMemory) => {}
                result => return result,
            }
            client.output.wait_for_memory().await;
        }
    }
}

pub struct Pipeline<'a> {
    client: &'a Client,
    running: FuturesOrdered<BoxFuture<'a, (Job, Result<Reply>)>>,
    /// The log that the running XADDs of each key were sent to.
    logs: BTreeMap<String, GroupId>,
    earlier_adds: append::EarlierAdds,
    /// That of the running commands.
    family: Family,
    transaction: Option<Transaction>,
    /// A change of the running EXEC was denied.
    is_halted: bool,
}

impl<'a> Pipeline<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self {
            client,
            running: FuturesOrdered::new(),
            logs: BTreeMap::new(),
            earlier_adds: None,
            family: Family::Other,
            transaction: None,
            is_halted: false,
        }
    }

    pub async fn run(mut self, mut requests: mpsc::Receiver<Next>) -> End {
        loop {
            let flow = tokio::select! {
                biased;
                Some((job, result)) = self.running.next() => self.finish(job, result).await,
                next = requests.recv() => match next.unwrap_or(Err(Ended::Connection(End::Closed))) {
                    Ok(received) => self.take(received).await,
                    Err(ended) => self.end(ended).await,
                },
            };
            if let Err(end) = flow {
                return end;
            }
        }
    }

    async fn end(&mut self, ended: Ended) -> Flow {
        self.leave_running(0).await?;
        match ended {
            Ended::Connection(end) => Err(end),
            // Before a login, only a token has a reason to be this long.
            Ended::Protocol(wire::resp::Error::LongWord(_))
                if self.client.is_stranger() && self.client.access().tokens().has_issuers(&self.client.caller()) =>
            {
                let rejection = self.client.access().reject_oversized_login(&self.client.caller()).await;
                self.client.put(Reply::Error(WRONG_LOGIN.to_owned())).await;
                Err(End::Failed(rejection.to_string()))
            }
            Ended::Protocol(error) => {
                // A client that is still sending its command may see only a broken connection.
                if error.is_limit() {
                    self.client.shared.note_limit(&format!("a Redis {error}"), self.client.caller().address);
                }
                self.client.put(Reply::Error(format!("ERR Protocol error: {error}"))).await;
                Err(End::Failed(error.to_string()))
            }
        }
    }

    async fn take(&mut self, received: Received) -> Flow {
        let Received { request, hold, read_at } = received;
        let command = match Command::of(&request.words) {
            Ok(command) => command,
            Err(unknown) => return self.reject(Failure::err(unknown)).await,
        };
        if let Err(failure) = admit(self.client, command) {
            self.client.shared.stats.note_rejected(command.name);
            return self.reject(failure).await;
        }

        // A read that may block waits by itself, within its time.
        let waits_here = self.transaction.is_some() || command.keys != Keys::Streams;
        if quota::reads(command.verb) && waits_here && self.client.has_read_too_much() {
            self.leave_running(0).await?;
            self.client.wait_to_read().await?;
        }

        let is_at_once = matches!(command.verb, Verb::Multi | Verb::Exec | Verb::Discard | Verb::Quit | Verb::Reset);
        match &mut self.transaction {
            _ if is_at_once => self.steer(Job::new(command, request.words, hold, read_at)).await,
            // A read may block for ever, so it gives its budget back.
            None if command.keys == Keys::Streams => {
                if request.bytes > READ_BYTES_MAX {
                    let text = format!(
                        "'{}' command exceeds the limit of {READ_BYTES_MAX} bytes: use fewer keys",
                        command.name
                    );
                    return self.reject(Failure::err(text)).await;
                }
                self.begin(Job::new(command, request.words, hold.without_memory(), read_at)).await
            }
            None => self.begin(Job::new(command, request.words, hold, read_at)).await,
            Some(transaction) => {
                drop(hold);
                match transaction.queue(&self.client.shared, command, request).await {
                    Ok(()) => answer(self.client, Ok(Reply::Status("QUEUED"))).await,
                    Err(failure) => self.reject(failure).await,
                }
            }
        }
    }

    /// Answers a request that does not get to run.
    async fn reject(&mut self, failure: Failure) -> Flow {
        self.leave_running(0).await?;
        if let Some(transaction) = &mut self.transaction {
            transaction.spoil();
        }
        answer(self.client, Err(failure)).await
    }

    /// Runs a command that begins or ends a transaction, or the connection.
    async fn steer(&mut self, job: Job) -> Flow {
        self.leave_running(0).await?;
        let result = match (job.command.verb, self.transaction.take()) {
            (Verb::Multi, begun) => {
                let result =
                    begun.as_ref().map_or(Ok(Reply::OK), |_| Err(Failure::err("MULTI calls can not be nested")));
                self.transaction = begun.or_else(|| Some(Transaction::default()));
                result
            }
            (Verb::Exec, Some(transaction)) => self.execute(transaction, job.read_at).await,
            (Verb::Discard, Some(_)) => Ok(Reply::OK),
            _ => job.run(self.client).await,
        };
        conclude(self.client, &job, result).await?;
        if job.command.verb == Verb::Quit { Err(End::Closed) } else { Ok(()) }
    }

    async fn execute(&mut self, mut transaction: Transaction, read_at: Instant) -> Result<Reply> {
        if transaction.is_spoiled {
            return Err(Failure::Refused("EXECABORT Transaction discarded because of previous errors.".to_owned()));
        }
        let client = self.client;
        let _listed = client.shared.running.list(&transaction.commands);
        client.put(Reply::ArrayOf(transaction.commands.len())).await;
        for Queued { command, words } in std::mem::take(&mut transaction.commands) {
            let job = Job { is_in_exec: true, ..Job::new(command, words, Hold::default(), read_at) };
            self.begin(job).await.map_err(Failure::End)?;
        }
        self.leave_running(0).await.map_err(Failure::End)?;
        self.is_halted = false;
        Ok(commands::SENT)
    }

    async fn begin(&mut self, job: Job) -> Flow {
        if job.is_stranded(self.client) {
            drop(job);
            self.leave_running(0).await?;
            return Err(End::Failed("the stream has had no quorum for 5 s, and memory is short".to_owned()));
        }

        let running_max = if self.must_wait(&job) { 0 } else { RUNNING_MAX - 1 };
        self.leave_running(running_max).await?;
        if self.running.is_empty() {
            self.logs.clear();
        }
        self.family = Family::of(job.command.verb);

        let client = self.client;
        if !self.is_halted && job.is_allowed_ack(client) {
            self.running.push_back(Box::pin(async move {
                let result = commands::run(client, job.command, job.arguments(), false).await;
                (job, result)
            }));
        } else if let Some(set) = job.begin_set(client) {
            self.running.push_back(Box::pin(async move { (job, set.await) }));
        } else if !self.is_halted
            && let Some(appended) = self.append(&job)
        {
            self.running.push_back(Box::pin(async move { (job, appended.await) }));
        } else {
            self.leave_running(0).await?;
            client.is_reading.store(quota::reads(job.command.verb), Ordering::Relaxed);
            let may_run = !self.is_halted || !job.is_change();
            let result = if may_run { job.run(client).await } else { Err(Failure::err(NOT_RUN)) };
            self.halt_if_denied(&job, &result);
            conclude(client, &job, result).await?;
            client.is_reading.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether a command must not run beside the running commands. A worker acknowledges a job because it has added
    /// the job's successor. Within EXEC an XADD joins only those of its key, since any other may yet be denied.
    fn must_wait(&self, job: &Job) -> bool {
        match job.command.verb {
            verb if Family::of(verb) != self.family => true,
            Verb::XAck => !self.logs.is_empty() && !planted::is(Bug::AckOvertakesAdd),
            Verb::XAdd if job.is_in_exec => !job.arguments().name().is_ok_and(|key| self.logs.contains_key(key)),
            _ => false,
        }
    }

    fn halt_if_denied(&mut self, job: &Job, result: &Result<Reply>) {
        let is_denied_change = job.is_change() && matches!(result, Err(Failure::Denied(_)));
        self.is_halted |= job.is_in_exec && is_denied_change;
    }

    /// Sends an XADD on its way, unless it must run alone: to open its stream, to follow XADDs that went to an earlier
    /// stream of that key, or to be rejected.
    fn append(&mut self, job: &Job) -> Option<BoxFuture<'a, Result<Reply>>> {
        let add = (job.command.verb == Verb::XAdd).then(|| append::Add::parse(job.arguments()))?.ok()?;
        let stream = self.client.keys().ready_stream(&self.client.caller(), add.key)?;
        if *self.logs.entry(add.key.to_owned()).or_insert(stream.group()) != stream.group() {
            return None;
        }
        add.begin(self.client, &stream, &mut self.earlier_adds).ok()
    }

    /// Answers the running commands until at most `count` are left.
    async fn leave_running(&mut self, count: usize) -> Flow {
        while self.running.len() > count
            && let Some((job, result)) = self.running.next().await
        {
            self.finish(job, result).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, job: Job, mut result: Result<Reply>) -> Flow {
        // The stream was deleted under the XADD, which looks its key up again.
        if job.command.verb == Verb::XAdd && result == Err(Failure::NoKey) {
            result = job.run(self.client).await;
        }
        self.halt_if_denied(&job, &result);
        conclude(self.client, &job, result).await
    }
}

/// Checks that the client may send the command now.
fn admit(client: &Client, command: &Command) -> Result<()> {
    if command.kind != Kind::Login {
        client.admit()?;
    }
    let suits_listener =
        command.kind == Kind::Subscribe || matches!(command.verb, Verb::Ping | Verb::Quit | Verb::Reset);
    if !suits_listener && client.only_listens() {
        return Err(Failure::err(format!("Can't execute '{}': {ONLY_LISTENS}", command.name)));
    }

    // In an outage the connection closes without a reply, because clients reconnect only after a connection error.
    if matches!(command.kind, Kind::Read | Kind::Write) && !command.name.starts_with("pubsub|") {
        client.registered.outage().note_log_use().map_err(|outage| Failure::Unavailable(outage.to_string()))?;
    }
    Ok(())
}

/// Counts a command that has run, and answers it.
async fn conclude(client: &Client, job: &Job, result: Result<Reply>) -> Flow {
    let result = match result {
        Err(absent @ (Failure::NoKey | Failure::NoGroup)) => {
            commands::absent(job.command.verb, job.arguments(), &absent)
        }
        Err(Failure::Unavailable(why)) if job.command.kind == Kind::Read => {
            Err(Failure::Refused(format!("TRYAGAIN {why}")))
        }
        other => other,
    };

    let took = job.began.elapsed();
    let has_failed = result.as_ref().is_err_and(|failure| *failure != Failure::End(End::Closed));
    client.shared.stats.note_call(job.command.name, took, has_failed);
    let label = ApiLabel { protocol: LISTENER.listener, api: job.command.name.into() };
    client.shared.metrics().requests.get_or_create(&label).observe(took.as_secs_f64());
    if has_failed {
        client.shared.metrics().request_errors.get_or_create(&label).inc();
    }
    answer(client, result).await?;
    if !job.is_in_exec {
        client.output.buffer.release_pushes();
    }
    Ok(())
}

async fn answer(client: &Client, result: Result<Reply>) -> Flow {
    let reply = match result {
        Ok(reply) => reply,
        Err(Failure::Refused(text) | Failure::Denied(text)) => Reply::Error(text),
        Err(Failure::NoKey | Failure::NoGroup) => Reply::Error("ERR no such key".to_owned()),
        Err(Failure::NoMemory) => {
            Reply::Error("TRYAGAIN this node does not have enough memory for the reply".to_owned())
        }
        Err(Failure::NoPlace) => {
            client.put(Reply::Error(format!("ERR {NO_PLACE}"))).await;
            return Err(End::Failed(NO_PLACE.to_owned()));
        }
        Err(Failure::Unavailable(why)) => return Err(End::Failed(why)),
        Err(Failure::End(end)) => return Err(end),
    };
    client.put(reply).await;
    client.output.release();
    Ok(())
}

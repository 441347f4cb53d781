//! The TPM client: a queue of jobs, which are carried out one at a time.
//!
//! Limits: `TPM_JOBS_MAX` queued jobs, one running job, one pending command. Invariants: every job gets exactly one
//! result in bounded time. A job's keys and sessions are flushed before the next job starts, even after a failure. The
//! exception is a job that times out while the TPM is busy, whose keys and sessions leak until the TPM restarts.

pub(crate) mod job;
mod nv;
mod pcrs;
mod procedure;
mod random;
mod seal;
mod start;

pub use job::{Nonce, NvData, PcrReport, QuoteReport, TpmError, TpmJob, TpmJobId, TpmOutput};

use crate::codec::capability::{ActiveBanks, TpmIdentity};
use crate::codec::codes::{CommandCode, ResponseCode};
use crate::codec::pcr::BankSet;
use crate::limits::{TPM_JOBS_MAX, TPM_MESSAGE_BYTES_MAX};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec;
use procedure::{EncodedCommand, Response, Tpm};
use rayos_base::digest::Digest;
use rayos_base::fixed::{Full, Table};
use rayos_base::histogram::Histogram;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::task::{LocalBoxFuture, poll_once};
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};
use start::{StartResult, start};

/// Maximum number of commands sent or completed in one step.
const EVENTS_PER_STEP: usize = 4;
/// The maximum number of attempts to start the TPM.
const STARTS_MAX: u32 = 3;
const START_PAUSE: Duration = Duration::from_millis(1000);
const START_DURATION_MAX: Duration = Duration::from_secs(90);
/// The extra time that a timed-out job gets to flush its keys and sessions.
const GRACE: Duration = Duration::from_secs(10);

/// Maximum retries of a command while the TPM is busy.
pub(crate) const RETRIES_MAX: u32 = 16;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(1000);

enum Procedure {
    Start(LocalBoxFuture<'static, StartResult>),
    Job(
        TpmJobId,
        LocalBoxFuture<'static, Result<TpmOutput, TpmError>>,
    ),
}

struct Running {
    procedure: Procedure,
    deadline: Instant,
    /// The job has timed out and is cleaning up.
    is_timed_out: bool,
}

/// The pending command.
#[derive(Clone, Copy)]
enum Exchange {
    None,
    /// The command is to be sent at `at`.
    ToSend {
        pending: EncodedCommand,
        at: Instant,
    },
    Sent {
        pending: EncodedCommand,
        at: Instant,
    },
    /// The job has ended, but the port is busy until the response arrives.
    Abandoned {
        until: Instant,
    },
}

pub struct TpmClient {
    state: TpmClientState,
    pub facts: Option<TpmInfo>,
    pub identity: TpmIdentity,
    banks: ActiveBanks,
    /// Queued jobs, oldest first.
    queue: Table<(TpmJobId, TpmJob), TPM_JOBS_MAX>,
    last_id: u64,
    running: Option<Running>,
    exchange: Exchange,
    /// The number of attempts to start the TPM so far. `start_at` is the time of the next attempt.
    starts: u32,
    start_at: Instant,
    done: Option<(TpmJobId, Result<TpmOutput, TpmError>)>,
    tpm: Rc<Tpm>,
    response: Box<[u8]>,
    pub counters: Counters,
    /// When to poll the port next.
    port_deadline: Option<Instant>,
    /// Whether `step` has been called; until then it is unknown whether there is a TPM.
    is_probed: bool,
}

impl TpmClient {
    /// Creates a client. `seed` must be unpredictable, because session nonces are derived from it.
    pub fn new(seed: Digest) -> Self {
        Self {
            state: TpmClientState::Absent,
            facts: None,
            identity: TpmIdentity::default(),
            banks: ActiveBanks::default(),
            queue: Table::default(),
            last_id: 0,
            running: None,
            exchange: Exchange::None,
            starts: 0,
            start_at: Instant::ZERO,
            done: None,
            tpm: Rc::new(Tpm::new(seed)),
            response: vec![0; TPM_MESSAGE_BYTES_MAX].into(),
            counters: Counters::default(),
            port_deadline: None,
            is_probed: false,
        }
    }

    /// Queues a job; `take_result` eventually returns its result.
    pub fn submit(&mut self, job: TpmJob) -> Result<TpmJobId, Full> {
        let id = TpmJobId(self.last_id + 1);
        self.queue.push((id, job))?;
        self.last_id = id.0;
        Ok(id)
    }

    /// Advances the startup or the jobs. `port` is `None` if there is no TPM.
    pub fn step(&mut self, now: Instant, port: Option<&mut dyn TpmPort>) {
        self.is_probed = true;
        let Some(port) = port else {
            return self.on_absent();
        };
        if self.state == TpmClientState::Absent {
            self.state = TpmClientState::Starting;
            self.starts = 0;
            self.start_at = now;
        }
        for _ in 0..EVENTS_PER_STEP {
            if !self.advance(now, port) {
                break;
            }
        }
        self.facts = Some(port.info());
        self.port_deadline = port.next_deadline(now);
    }

    /// Retries the startup of a TPM that has failed. If an earlier startup succeeded, the PCRs keep their values.
    pub fn restart(&mut self, now: Instant) {
        if matches!(self.state, TpmClientState::Failed(error) if error.is_transient()) {
            self.state = TpmClientState::Starting;
            self.starts = 0;
            self.start_at = now;
        }
    }

    /// Cancels a job that has not started yet. A cancelled job yields no result.
    pub fn cancel(&mut self, job: TpmJobId) {
        self.queue.retain(|(id, _)| *id != job);
    }

    /// Extends the running job's timeouts by the time for which the machine was paused.
    pub fn on_pause(&mut self, pause: Pause, port: &mut dyn TpmPort) {
        port.on_pause(pause);
        if let Some(running) = &mut self.running {
            pause.extend_deadline(&mut running.deadline);
        }
        if let Exchange::Abandoned { until } = &mut self.exchange {
            pause.extend_deadline(until);
        }
    }

    /// Removes and returns the result of the next finished job.
    pub fn take_result(&mut self) -> Option<(TpmJobId, Result<TpmOutput, TpmError>)> {
        self.fail_queued();
        self.done.take()
    }

    /// When the next step is due if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.done.is_some() {
            return Some(now);
        }
        match (self.exchange, &self.running) {
            (Exchange::ToSend { at, .. }, Some(running)) => Some(at.min(running.deadline)),
            (Exchange::ToSend { at, .. }, None) => Some(at),
            (Exchange::Sent { .. }, running) => {
                let deadline = running.as_ref().map(|running| running.deadline);
                self.port_deadline.into_iter().chain(deadline).min()
            }
            (Exchange::Abandoned { until }, _) => {
                self.port_deadline.into_iter().chain([until]).min()
            }
            (Exchange::None, _) => match self.state {
                TpmClientState::Starting => Some(self.start_at),
                _ => (!self.queue.is_empty()).then_some(now),
            },
        }
    }

    pub const fn state(&self) -> TpmClientState {
        self.state
    }

    /// The active banks that this kernel supports.
    pub const fn active_banks(&self) -> BankSet {
        self.banks.active
    }

    pub fn usage(&self) -> Usage {
        self.queue.usage("TPM_JOBS_MAX")
    }

    fn on_absent(&mut self) {
        self.exchange = Exchange::None;
        self.port_deadline = None;
        self.facts = None;
        self.state = TpmClientState::Absent;
        if let Some(running) = self.running.take()
            && let Procedure::Job(id, _) = running.procedure
        {
            self.complete_job(id, Err(TpmError::Fault(TpmFault::Gone)));
        }
    }

    /// Fails all queued jobs if there is no TPM or it has failed.
    fn fail_queued(&mut self) {
        let reason = match self.state {
            TpmClientState::Absent if self.is_probed => TpmError::Absent,
            TpmClientState::Failed(reason) => reason,
            _ => return,
        };
        if self.done.is_none()
            && let Some((id, _)) = self.queue.remove(0)
        {
            self.complete_job(id, Err(reason));
        }
    }

    /// Handles one event; false if there is nothing to do.
    fn advance(&mut self, now: Instant, port: &mut dyn TpmPort) -> bool {
        match self.exchange {
            Exchange::None => self.maybe_begin(now),
            Exchange::ToSend { pending, at } => {
                if now < at {
                    return self.check_timeout(now);
                }
                self.send(now, port, pending);
                true
            }
            Exchange::Sent { pending, at } => match port.poll(now, &mut self.response) {
                None => self.check_timeout(now),
                Some(result) => {
                    self.counters.latency.add(now.since(at));
                    self.on_exchange(now, pending, result);
                    true
                }
            },
            Exchange::Abandoned { until } => self.wait_abandoned(now, port, until),
        }
    }

    fn wait_abandoned(&mut self, now: Instant, port: &mut dyn TpmPort, until: Instant) -> bool {
        if port.poll(now, &mut self.response).is_some() {
            self.exchange = Exchange::None;
            return true;
        }
        if now >= until {
            self.exchange = Exchange::None;
            self.state = TpmClientState::Failed(TpmError::TimedOut);
        }
        false
    }

    /// Starts the TPM or the next job.
    fn maybe_begin(&mut self, now: Instant) -> bool {
        if self.done.is_some() {
            return false;
        }
        let (duration_max, procedure) = match self.state {
            TpmClientState::Starting if now >= self.start_at => {
                let task = start(self.tpm.clone());
                (START_DURATION_MAX, Procedure::Start(Box::pin(task)))
            }
            TpmClientState::Ready if let Some((id, job)) = self.queue.remove(0) => {
                let duration_max = job.duration_max();
                let task = procedure::run(self.tpm.clone(), job, self.banks.active);
                (duration_max, Procedure::Job(id, Box::pin(task)))
            }
            _ => return false,
        };
        self.running = Some(Running {
            procedure,
            deadline: now + duration_max,
            is_timed_out: false,
        });
        self.resume(now, None);
        true
    }

    fn send(&mut self, now: Instant, port: &mut dyn TpmPort, pending: EncodedCommand) {
        self.counters.commands += 1;
        let sent = port.send(now, &self.tpm.buffer.borrow()[..pending.bytes]);
        match sent {
            Ok(()) => self.exchange = Exchange::Sent { pending, at: now },
            Err(fault) => self.on_fault(now, fault),
        }
    }

    fn on_fault(&mut self, now: Instant, fault: TpmFault) {
        self.counters.faults += 1;
        self.resume(now, Some(Err(fault.into())));
    }

    fn on_exchange(
        &mut self,
        now: Instant,
        mut pending: EncodedCommand,
        result: Result<usize, TpmFault>,
    ) {
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(fault) => return self.on_fault(now, fault),
        };
        match Response::parse(pending, self.response.get(..bytes).unwrap_or_default()) {
            Err(TpmError::Refused { code, .. }) if may_retry(pending, code) => {
                self.counters.retries += 1;
                let at = now + retry_delay(pending.retries);
                pending.retries += 1;
                self.exchange = Exchange::ToSend { pending, at };
            }
            received => {
                match &received {
                    Err(TpmError::Refused { .. }) => self.counters.refusals += 1,
                    Err(_) => self.counters.malformed += 1,
                    Ok(_) => {}
                }
                self.resume(now, Some(received));
            }
        }
    }

    /// Passes the response to the running procedure, and takes the procedure's next command.
    fn resume(&mut self, now: Instant, response: Option<Result<Response, TpmError>>) {
        self.exchange = Exchange::None;
        self.tpm.response.set(response);
        let mut running = invariant!(some self.running.take(), "a procedure is running");
        let finished = match &mut running.procedure {
            Procedure::Start(task) => poll_once(task).map(|result| self.on_started(now, result)),
            Procedure::Job(id, task) => poll_once(task).map(|result| self.finish(*id, result)),
        };
        if finished.is_none() {
            let pending = invariant!(some self.tpm.command.take(), "only commands are awaited");
            self.exchange = Exchange::ToSend { pending, at: now };
            self.running = Some(running);
        }
    }

    fn finish(&mut self, id: TpmJobId, result: Result<TpmOutput, TpmError>) {
        if let Err(error) = &result
            && is_fatal(error)
        {
            self.state = TpmClientState::Failed(*error);
        }
        self.complete_job(id, result);
    }

    fn on_started(&mut self, now: Instant, result: StartResult) {
        self.starts += 1;
        match result {
            Ok(started) => {
                (self.identity, self.banks) = started;
                self.state = TpmClientState::Ready;
            }
            Err(error) if self.starts >= STARTS_MAX || is_fatal(&error) => {
                self.state = TpmClientState::Failed(error);
            }
            Err(_) => self.start_at = now + START_PAUSE,
        }
    }

    fn complete_job(&mut self, id: TpmJobId, result: Result<TpmOutput, TpmError>) {
        match &result {
            Ok(_) => self.counters.jobs_done += 1,
            Err(_) => self.counters.jobs_failed += 1,
        }
        self.done = Some((id, result));
    }

    /// Ends a job that has timed out; returns whether anything changed.
    fn check_timeout(&mut self, now: Instant) -> bool {
        let Some(mut running) = self.running.take_if(|running| now >= running.deadline) else {
            return false;
        };
        self.exchange = match self.exchange {
            // No command is in flight, so the job gets one chance to clean up.
            Exchange::ToSend { .. } if !running.is_timed_out => {
                running.is_timed_out = true;
                running.deadline = now + GRACE;
                self.running = Some(running);
                self.resume(now, Some(Err(TpmError::TimedOut)));
                return true;
            }
            Exchange::Sent { .. } => Exchange::Abandoned { until: now + GRACE },
            _ => Exchange::None,
        };
        match running.procedure {
            Procedure::Start(_) => self.on_started(now, Err(TpmError::TimedOut)),
            Procedure::Job(id, _) => self.complete_job(id, Err(TpmError::TimedOut)),
        }
        true
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmClientState {
    Absent,
    Starting,
    Ready,
    /// All jobs fail until `TpmClient::restart`.
    Failed(TpmError),
}

counters! {
    /// Totals since boot.
    pub struct Counters: "tpm" {
        /// Commands sent to the TPM.
        commands,
        /// Commands retried because the TPM was busy.
        retries,
        /// TPM commands that did not receive a complete response.
        faults,
        /// Malformed TPM responses.
        malformed,
        /// TPM responses with an error code.
        refusals,
        /// TPM jobs (command sequences) that succeeded.
        jobs_done,
        /// TPM jobs (command sequences) that failed.
        jobs_failed,
        /// Time from sending a TPM command to receiving its response.
        latency: Histogram,
    }
}

/// Returns whether a command may be retried. A self-test that is still running is never retried, because that would
/// restart it.
pub(crate) fn may_retry(pending: EncodedCommand, code: ResponseCode) -> bool {
    let is_testing = code == ResponseCode::TESTING && pending.code == CommandCode::SelfTest;
    code.is_transient() && !is_testing && pending.retries < RETRIES_MAX
}

pub(crate) fn retry_delay(retries: u32) -> Duration {
    RETRY_PAUSE_MIN.doubled(retries).min(RETRY_PAUSE_MAX)
}

/// Whether the TPM is unusable after this error.
pub(crate) fn is_fatal(error: &TpmError) -> bool {
    match error {
        TpmError::Refused { code, .. } => [
            ResponseCode::FAILURE,
            ResponseCode::INITIALIZE,
            ResponseCode::BAD_TAG,
        ]
        .contains(code),
        _ => false,
    }
}

#[cfg(test)]
mod tests;

//! The TPM client: a queue of jobs, which are carried out one at a time.
//!
//! Limits: `TPM_JOBS_MAX` queued jobs, one running job, one pending command.
//! Invariants: every job gets exactly one result in bounded time; keys and sessions of a job are flushed before the
//! next job starts, even if it failed. Only a job that times out while the TPM is busy leaks them until the TPM
//! restarts.

pub(crate) mod job;
mod nv_load;
mod nv_write;
mod pcrs;
mod procedure;
mod quote;
mod random;
mod start;
#[cfg(test)]
mod tests;
mod verdict;
mod view;

pub use job::{Nonce, NvData, PcrReport, QuoteReport, TpmError, TpmJob, TpmJobId, TpmOutput};
pub use view::{Counters, TpmClientState, TpmClientView};

use crate::codec::bank::BankSet;
use crate::codec::capability::{ActiveBanks, TpmIdentity};
use alloc::boxed::Box;
use alloc::vec;
use procedure::{CommandWriter, EncodedCommand, LastResponse, Next, Nonces, Procedure};
use rayos_base::digest::Digest;
use rayos_base::fixed::{Full, Table};
use rayos_base::limits::{TPM_JOBS_MAX, TPM_MESSAGE_BYTES_MAX};
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};
use start::Start;
use verdict::{is_fatal, may_retry, parse_response, retry_delay};

/// Maximum number of commands sent or completed in one step.
const EVENTS_PER_STEP: usize = 4;
/// Attempts to start the TPM, and the pause between them.
const STARTS_MAX: u32 = 3;
const START_PAUSE: Duration = Duration::from_millis(1000);
const START_DURATION_MAX: Duration = Duration::from_secs(90);
/// Extra time for a late job to flush its keys and sessions.
const GRACE: Duration = Duration::from_secs(10);

struct Running {
    /// `None` for the startup, which is not a job.
    id: Option<TpmJobId>,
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
        retries: u32,
    },
    Sent {
        pending: EncodedCommand,
        at: Instant,
        retries: u32,
    },
    /// The job has ended, but the port is busy until the response arrives.
    Abandoned {
        until: Instant,
    },
}

pub struct TpmClient {
    state: TpmClientState,
    facts: Option<TpmInfo>,
    identity: TpmIdentity,
    banks: ActiveBanks,
    /// Oldest first.
    queue: Table<(TpmJobId, TpmJob), TPM_JOBS_MAX>,
    last_id: u64,
    running: Option<Running>,
    exchange: Exchange,
    /// Start attempts so far; `start_at` is the time of the next.
    starts: u32,
    start_at: Instant,
    done: Option<(TpmJobId, Result<TpmOutput, TpmError>)>,
    command: Box<[u8]>,
    response: Box<[u8]>,
    nonces: Nonces,
    counters: Counters,
    /// When to poll the port next.
    port_deadline: Option<Instant>,
    /// Whether `step` has been called; until then it is unknown whether there is a TPM.
    is_probed: bool,
}

impl TpmClient {
    /// `seed` must be unpredictable; session nonces are derived from it.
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
            command: vec![0; TPM_MESSAGE_BYTES_MAX].into(),
            response: vec![0; TPM_MESSAGE_BYTES_MAX].into(),
            nonces: Nonces::new(seed),
            counters: Counters::default(),
            port_deadline: None,
            is_probed: false,
        }
    }

    /// Queues a job; `take_done` eventually returns its result.
    pub fn request(&mut self, job: TpmJob) -> Result<TpmJobId, Full> {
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
            (self.starts, self.start_at) = (0, now);
        }
        for _ in 0..EVENTS_PER_STEP {
            if !self.advance(now, port) {
                break;
            }
        }
        self.facts = Some(port.info());
        self.port_deadline = port.next_deadline(now);
    }

    /// Starts a failed TPM again. The PCRs of one that is already started keep their values.
    pub fn restart(&mut self, now: Instant) {
        if matches!(self.state, TpmClientState::Failed(error) if error.is_transient()) {
            (self.state, self.starts, self.start_at) = (TpmClientState::Starting, 0, now);
        }
    }

    /// Drops a job without a result, unless it has already started.
    pub fn cancel(&mut self, job: TpmJobId) {
        self.queue.retain(|(id, _)| *id != job);
    }

    /// Extends the timeouts of the running job by a pause of the machine.
    pub fn on_pause(&mut self, pause: Pause, port: &mut dyn TpmPort) {
        port.on_pause(pause);
        if let Some(running) = &mut self.running {
            pause.postpone(&mut running.deadline);
        }
        if let Exchange::Abandoned { until } = &mut self.exchange {
            pause.postpone(until);
        }
    }

    /// The next finished job.
    pub fn take_done(&mut self) -> Option<(TpmJobId, Result<TpmOutput, TpmError>)> {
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
    pub const fn banks(&self) -> BankSet {
        self.banks.active
    }

    pub fn view(&self) -> TpmClientView {
        TpmClientView {
            state: self.state,
            facts: self.facts,
            identity: self.identity.clone(),
            banks: self.banks,
            counters: self.counters.clone(),
            waiting: self.queue.len(),
            is_busy: self.running.is_some(),
        }
    }

    pub fn usage(&self) -> Usage {
        self.queue.usage("TPM_JOBS_MAX")
    }

    fn on_absent(&mut self) {
        self.exchange = Exchange::None;
        self.port_deadline = None;
        self.facts = None;
        self.state = TpmClientState::Absent;
        if let Some(running) = self.running.take() {
            self.complete_job(running.id, Err(TpmError::Fault(TpmFault::Gone)));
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
            self.complete_job(Some(id), Err(reason));
        }
    }

    /// Handles one event; false if there is nothing to do.
    fn advance(&mut self, now: Instant, port: &mut dyn TpmPort) -> bool {
        match self.exchange {
            Exchange::None => self.maybe_begin(now),
            Exchange::ToSend {
                pending,
                at,
                retries,
            } => {
                if now < at {
                    return self.check_timeout(now);
                }
                self.send(now, port, pending, retries);
                true
            }
            Exchange::Sent {
                pending,
                at,
                retries,
            } => match port.poll(now, &mut self.response) {
                None => self.check_timeout(now),
                Some(result) => {
                    self.counters.latency.add(now.since(at));
                    self.on_exchange(now, pending, retries, result);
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
        let running = match self.state {
            TpmClientState::Starting if now >= self.start_at => Running {
                id: None,
                procedure: Procedure::Start(Start::default()),
                deadline: now + START_DURATION_MAX,
                is_timed_out: false,
            },
            TpmClientState::Ready => match self.queue.remove(0) {
                Some((id, job)) => Running {
                    id: Some(id),
                    deadline: now + job.duration_max(),
                    procedure: Procedure::of(job),
                    is_timed_out: false,
                },
                None => return false,
            },
            _ => return false,
        };
        self.running = Some(running);
        self.feed(now, None);
        true
    }

    fn send(
        &mut self,
        now: Instant,
        port: &mut dyn TpmPort,
        pending: EncodedCommand,
        retries: u32,
    ) {
        self.counters.commands += 1;
        let command = &self.command[..pending.bytes];
        match port.send(now, command) {
            Ok(()) => {
                self.exchange = Exchange::Sent {
                    pending,
                    at: now,
                    retries,
                };
            }
            Err(fault) => self.on_fault(now, fault),
        }
    }

    fn on_fault(&mut self, now: Instant, fault: TpmFault) {
        self.counters.faults += 1;
        self.feed(now, Some(Err(fault.into())));
    }

    fn on_exchange(
        &mut self,
        now: Instant,
        pending: EncodedCommand,
        retries: u32,
        result: Result<usize, TpmFault>,
    ) {
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(fault) => return self.on_fault(now, fault),
        };
        // The buffer is moved out temporarily, because the next command is built from it.
        let response = core::mem::take(&mut self.response);
        let bytes = response.get(..bytes).unwrap_or_default();
        match parse_response(pending, bytes) {
            Err(TpmError::Refused { code, .. }) if may_retry(pending, code, retries) => {
                self.counters.retries += 1;
                self.exchange = Exchange::ToSend {
                    pending,
                    at: now + retry_delay(retries),
                    retries: retries + 1,
                };
            }
            received => {
                match &received {
                    Err(TpmError::Refused { .. }) => self.counters.refusals += 1,
                    Err(_) => self.counters.malformed += 1,
                    Ok(_) => {}
                }
                self.feed(now, Some(received));
            }
        }
        self.response = response;
    }

    /// Passes the response to the procedure, and takes its next command.
    fn feed(&mut self, now: Instant, received: LastResponse<'_>) {
        self.exchange = Exchange::None;
        let Some(running) = &mut self.running else {
            return;
        };
        let mut out = CommandWriter {
            buffer: &mut self.command,
            nonces: &mut self.nonces,
            banks: self.banks.active,
        };
        match running.procedure.step(received, &mut out) {
            Next::Send(pending) => {
                self.exchange = Exchange::ToSend {
                    pending,
                    at: now,
                    retries: 0,
                };
            }
            Next::End(result) => self.finish(now, result),
        }
    }

    fn finish(&mut self, now: Instant, result: Result<TpmOutput, TpmError>) {
        let Some(running) = self.running.take() else {
            return;
        };
        match running.procedure {
            Procedure::Start(start) => self.on_started(now, start, result.map(drop)),
            _ => {
                if let Err(error) = &result
                    && is_fatal(error)
                {
                    self.state = TpmClientState::Failed(*error);
                }
                self.complete_job(running.id, result);
            }
        }
    }

    fn on_started(&mut self, now: Instant, start: Start, result: Result<(), TpmError>) {
        self.starts += 1;
        match result {
            Ok(()) => {
                self.identity = start.identity;
                self.banks = start.banks;
                self.state = TpmClientState::Ready;
            }
            Err(error) if self.starts >= STARTS_MAX || is_fatal(&error) => {
                self.state = TpmClientState::Failed(error);
            }
            Err(_) => self.start_at = now + START_PAUSE,
        }
    }

    fn complete_job(&mut self, id: Option<TpmJobId>, result: Result<TpmOutput, TpmError>) {
        let Some(id) = id else { return };
        match &result {
            Ok(_) => self.counters.jobs_done += 1,
            Err(_) => self.counters.jobs_failed += 1,
        }
        self.done = Some((id, result));
    }

    /// Ends a job that has timed out; returns whether anything changed.
    fn check_timeout(&mut self, now: Instant) -> bool {
        let Some(running) = &mut self.running else {
            return false;
        };
        if now < running.deadline {
            return false;
        }
        match self.exchange {
            // No command is in flight, so the job gets one chance to clean up.
            Exchange::ToSend { .. } if !running.is_timed_out => {
                running.is_timed_out = true;
                running.deadline = now + GRACE;
                self.feed(now, Some(Err(TpmError::TimedOut)));
            }
            Exchange::Sent { .. } => {
                self.finish(now, Err(TpmError::TimedOut));
                self.exchange = Exchange::Abandoned { until: now + GRACE };
            }
            _ => {
                self.finish(now, Err(TpmError::TimedOut));
                self.exchange = Exchange::None;
            }
        }
        true
    }
}

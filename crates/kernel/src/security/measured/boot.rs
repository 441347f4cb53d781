//! Measured boot: extends PCRs with what was booted, and logs every event.
//!
//! The boot has six phases. With a TPM, commands are accepted only after the last phase. For every measurement, the TPM
//! first extends the PCR and then the event is logged, so the log and the PCRs always agree. Without a working TPM, the
//! PCRs are emulated by replaying the log, and reports show `software (not attested)`. When the TPM responds again, it
//! is extended with the events that it missed.
//!
//! Hashing the kernel is the most expensive phase. On a machine without a TPM, nothing depends on its result, so it is
//! deferred until the PCRs are first read. The kernel has a PCR of its own, so the order changes no value.
//!
//! Limits: `EVENT_LOG_BYTES_MAX`; `TPM_JOBS_MAX` pending measurements.
//! Invariants: no PCR is extended unless the log has space for the event; events are logged in measurement order.

use super::record::NvRecordState;
use super::request::{NV_INDEX, Requests};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::boot_inputs::{BootInputs, SizedDigest};
use rayos_base::digest::Digest;
use rayos_base::fixed::{Queue, Text};
use rayos_base::hash::HashAlgorithm;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::TpmPort;
use rayos_policy::Policy;
use rayos_tpm::client::{TpmClient, TpmClientState, TpmError, TpmJob, TpmJobId, TpmOutput};
use rayos_tpm::codec::pcr::BankDigests;
use rayos_tpm::event_log::{
    DATA_BYTES_MAX, EventLog, MeasureError, MeasuredPhase, Measurement, pcr,
};
use rayos_tpm::limits::{PCRS_SHOWN, TPM_JOBS_MAX};

/// The maximum length of the text that explains why no TPM is in use.
pub(crate) const REASON_BYTES: usize = 120;

pub(crate) type Reason = Text<REASON_BYTES>;

/// Where the PCRs are kept: in the TPM or in software.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RootOfTrust {
    /// Not known yet.
    Unknown,
    Tpm,
    /// The PCRs are emulated in memory, for the given reason.
    Software(Reason),
}

/// The progress of the measured boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Starting the TPM and reading its PCRs.
    Starting,
    /// The kernel's code is being hashed; all other measurements wait for it, unless it is deferred.
    Hashing,
    /// Everything is measured, but the TPM has not finished extending the PCRs.
    Measuring,
    Complete,
}

/// The steps of returning to `RootOfTrust::Tpm` after a temporary TPM failure.
#[derive(Clone, Copy)]
enum Recovery {
    RetryAt(Instant),
    /// Reading the PCRs, because an extend that timed out may still have taken effect.
    Reading(TpmJobId),
    /// Extending a PCR with the event at this index of the log.
    Extending(TpmJobId, usize),
}

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The status text for a boot that is only partly recorded in the TPM's PCRs.
pub(crate) const NOT_MEASURED: &str = "not attested: a measurement is missing";
const UNLOGGED_EVENTS: &str =
    "not attested: the PCRs contain events that the firmware's log does not";

/// How long the boot waits for the TPM; long enough for very slow ones.
const BOOT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of random bytes that the kernel reads from the TPM at boot.
const ENTROPY_BYTES: usize = 32;
/// The number of events that measure the kernel: its code and its data.
const KERNEL_EVENTS: usize = 2;

/// The ordinal number of a measurement.
pub(crate) type MeasurementNumber = u64;

pub struct MeasuredBoot {
    pub(super) client: Box<TpmClient>,
    pub(super) log: EventLog,
    root: RootOfTrust,
    /// When each phase ended; `None` for pending ones.
    phases: [Option<Instant>; MeasuredPhase::ALL.len()],
    stage: Stage,
    /// Whether the kernel will be measured only when the PCRs are read.
    pub(super) is_kernel_deferred: bool,
    /// Pending measurements, oldest first, with the TPM job that extends the PCR.
    waiting: Box<Queue<(Option<TpmJobId>, Measurement), TPM_JOBS_MAX>>,
    pcr_job: Option<TpmJobId>,
    /// The values of the PCRs before the kernel extended any of them.
    initial_pcrs: Option<[Digest; PCRS_SHOWN]>,
    inputs: BootInputs,
    path: &'static str,
    pub(super) requests: Requests,
    pub(super) nv_record: NvRecordState,
    nv_job: Option<TpmJobId>,
    warning: Option<Reason>,
    /// Why the firmware's log was not adopted.
    firmware_problem: Option<&'static str>,
    /// Why the machine is not attested in spite of its TPM.
    unattested_reason: Option<&'static str>,
    is_lost: bool,
    recovery: Option<Recovery>,
    /// The delay before retrying the TPM. It is never reset, so a TPM that keeps failing cannot flood the log.
    retry_delay: Duration,
    /// Version and digest of the policy in force.
    active_policy: Option<(u64, Digest)>,
    /// The policy that was measured last.
    policy: Option<(u64, Digest)>,
    /// A policy that cannot be measured because the log is full.
    unmeasured: Option<(u64, Digest)>,
    logged: MeasurementNumber,
    entropy_job: Option<TpmJobId>,
    /// Random bytes from the TPM that have not been used yet.
    random_bytes: Option<[u8; ENTROPY_BYTES]>,
    refused: u64,
    /// Deadline after which the boot continues without an unresponsive TPM.
    deadline: Option<Instant>,
}

impl MeasuredBoot {
    #[inline(never)]
    pub fn new(
        inputs: BootInputs,
        path: &'static str,
        seed: Digest,
        heap_bytes: usize,
    ) -> Box<Self> {
        Box::new(Self {
            client: Box::new(TpmClient::new(seed)),
            log: EventLog::new(heap_bytes),
            root: RootOfTrust::Unknown,
            phases: Default::default(),
            stage: Stage::Starting,
            is_kernel_deferred: false,
            waiting: Box::default(),
            pcr_job: None,
            initial_pcrs: None,
            inputs,
            path,
            requests: Requests::default(),
            nv_record: NvRecordState::Unknown,
            nv_job: None,
            warning: None,
            firmware_problem: None,
            unattested_reason: None,
            is_lost: false,
            recovery: None,
            retry_delay: RETRY_DELAY_MIN,
            active_policy: None,
            policy: None,
            unmeasured: None,
            logged: 0,
            entropy_job: None,
            random_bytes: None,
            refused: 0,
            deadline: None,
        })
    }

    /// Polls the TPM client and advances the measured boot.
    pub fn step(&mut self, now: Instant, port: Option<&mut dyn TpmPort>, policy: &Policy) {
        let has_tpm = port.is_some();
        self.active_policy = Some((policy.version(), *policy.digest()));
        self.client.step(now, port);
        while let Some((id, result)) = self.client.take_result() {
            self.on_done(now, id, result);
        }
        if let TpmClientState::Failed(error) = self.client.state() {
            self.on_tpm_lost(now, &error);
        }
        let deadline = *self.deadline.get_or_insert(now + BOOT_TIMEOUT);
        if now >= deadline && !self.is_complete() {
            self.on_tpm_lost(now, &TpmError::TimedOut);
        }
        match self.stage {
            Stage::Starting => self.probe_tpm(now, has_tpm),
            Stage::Hashing if self.is_kernel_deferred => self.measure_last_phases(now, policy),
            Stage::Hashing => {}
            Stage::Measuring if self.waiting.is_empty() => self.complete(now),
            Stage::Measuring => {}
            Stage::Complete => {
                self.maybe_retry(now);
                self.maybe_measure_policy(now);
            }
        }
    }

    pub fn on_pause(&mut self, pause: Pause, port: Option<&mut dyn TpmPort>) {
        self.deadline
            .iter_mut()
            .for_each(|it| pause.extend_deadline(it));
        if let Some(port) = port {
            self.client.on_pause(pause, port);
        }
    }

    /// When the next step is due if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let own = match self.stage {
            Stage::Hashing if self.is_kernel_deferred => return Some(now),
            Stage::Measuring if self.waiting.is_empty() => return Some(now),
            Stage::Complete => self.retry_at(),
            // Drop the deadline once commands no longer wait for the TPM. A past deadline would starve the hashing job.
            _ => self.deadline.filter(|_| !self.accepts_commands()),
        };
        self.client.next_deadline(now).into_iter().chain(own).min()
    }

    /// Detects the TPM and reads its PCRs.
    fn probe_tpm(&mut self, now: Instant, has_tpm: bool) {
        if !has_tpm {
            self.is_kernel_deferred = true;
            let reason = Text::truncated("no TPM, or disabled by tpm=off");
            return self.begin(now, RootOfTrust::Software(reason));
        }
        match self.client.state() {
            TpmClientState::Ready if self.initial_pcrs.is_some() => {
                self.begin(now, RootOfTrust::Tpm)
            }
            TpmClientState::Ready if self.pcr_job.is_none() => {
                // The queue is still empty, so these requests fit.
                self.pcr_job = self.client.submit(TpmJob::ReadPcrs).ok();
                let bytes = ENTROPY_BYTES;
                self.entropy_job = self.client.submit(TpmJob::Random { bytes }).ok();
                self.load_nv_record();
            }
            _ => {}
        }
    }

    /// Reads the policy record from the TPM.
    pub(super) fn load_nv_record(&mut self) {
        let index = NV_INDEX;
        self.nv_job = self.client.submit(TpmJob::NvLoad { index }).ok();
    }

    /// Starts measuring, once the root of trust is known.
    fn begin(&mut self, now: Instant, root: RootOfTrust) {
        let is_tpm = root == RootOfTrust::Tpm;
        if is_tpm {
            self.log
                .reset(&Vec::from_iter(self.client.active_banks().iter()));
        } else {
            self.log.reset(&[HashAlgorithm::Sha256]);
        }

        let firmware_log = core::mem::take(&mut self.inputs.firmware_log);
        let mut is_adopted = false;
        // Without the TPM's PCRs the firmware's log cannot be verified, so it is not used.
        if (is_tpm || self.is_recovering()) && !firmware_log.is_empty() {
            match self.log.adopt_firmware_log(&firmware_log) {
                Ok(_) => is_adopted = true,
                Err(error) => self.firmware_problem = Some(error.reason()),
            }
        }

        // If a PCR was extended without a log event, replaying the log can never reproduce its value.
        if is_tpm && self.initial_pcrs != Some(self.log.expected_pcrs().first_pcrs()) {
            self.unattested_reason = Some(UNLOGGED_EVENTS);
            self.warning = Some(Text::truncated(UNLOGGED_EVENTS));
        }

        self.root = root;
        if !is_adopted {
            self.measure_required(now, Measurement::for_loader(self.path));
            for pcr in 0..8 {
                self.measure_required(now, Measurement::separator(pcr));
            }
        }
        self.phases[MeasuredPhase::Firmware as usize].get_or_insert(now);
        self.measure_settings(now);
        self.stage = Stage::Hashing;
    }

    fn measure_settings(&mut self, now: Instant) {
        let line = self.inputs.command_line;
        self.measure_required(
            now,
            Measurement::from_digest(pcr::PCR_CONFIG, "command-line", &line),
        );
        let token = Measurement::for_token(self.inputs.token);
        self.measure_required(now, token.ending_phase(MeasuredPhase::Configuration));
    }

    /// Returns the kernel code to hash, if the boot or a request is waiting for its digest.
    pub fn code_to_hash(&self) -> Option<[&'static [u8]; 2]> {
        let is_awaited = if self.is_kernel_deferred {
            self.is_complete() && !self.requests.is_empty()
        } else {
            self.stage == Stage::Hashing
        };
        is_awaited.then_some(self.inputs.code)
    }

    /// Records the measurement of the kernel's code, and then resumes the boot or the requests that were waiting for it.
    pub fn on_code_hashed(&mut self, now: Instant, code: &SizedDigest, policy: &Policy) {
        // This releases the space that the log has kept for these events.
        let was_deferred = core::mem::take(&mut self.is_kernel_deferred);
        self.measure_required(
            now,
            Measurement::from_digest(pcr::PCR_KERNEL, "kernel-code", code),
        );
        let data = Measurement::from_optional_digest(
            pcr::PCR_KERNEL,
            "kernel-data",
            self.inputs.data.as_ref(),
        );
        self.measure_required(now, data.ending_phase(MeasuredPhase::Kernel));
        if was_deferred {
            self.complete_emulated();
        } else {
            self.measure_last_phases(now, policy);
        }
    }

    fn measure_last_phases(&mut self, now: Instant, policy: &Policy) {
        let ramdisk = Measurement::from_optional_digest(
            pcr::PCR_RAMDISK,
            "ramdisk",
            self.inputs.ramdisk.as_ref(),
        );
        self.measure_required(now, ramdisk.ending_phase(MeasuredPhase::Ramdisk));
        self.policy = self.active_policy;
        let measurement = Measurement::for_policy(policy.version(), policy.digest());
        self.measure_required(now, measurement.ending_phase(MeasuredPhase::Policy));
        self.stage = Stage::Measuring;
    }

    /// Takes a mandatory measurement. If that fails, the machine is not attested.
    fn measure_required(&mut self, now: Instant, measurement: Measurement) {
        if let Err(error) = self.measure(now, measurement) {
            self.unattested_reason = Some(NOT_MEASURED);
            self.warning = Some(Text::truncated(error.reason()));
        }
    }

    fn complete(&mut self, now: Instant) {
        self.stage = Stage::Complete;
        self.phases[MeasuredPhase::Running as usize].get_or_insert(now);
        self.complete_emulated();
    }

    /// Measures the policy if it has changed.
    fn maybe_measure_policy(&mut self, now: Instant) {
        if [self.policy, self.unmeasured].contains(&self.active_policy) {
            return;
        }
        let Some((version, digest)) = self.active_policy else {
            return;
        };
        match self.measure(now, Measurement::for_policy(version, &digest)) {
            Ok(_) => self.policy = self.active_policy,
            // The log stays full, so there is no point in trying again.
            Err(MeasureError::LogFull) => {
                self.unmeasured = self.active_policy;
                self.unattested_reason = Some(NOT_MEASURED);
            }
            Err(MeasureError::NoMemory | MeasureError::TooMany) => {}
        }
    }

    /// Extends a PCR and logs the event. Later TPM requests see the extended value.
    pub fn measure(
        &mut self,
        now: Instant,
        measurement: Measurement,
    ) -> Result<MeasurementNumber, MeasureError> {
        let mut count = self.waiting.len() + 1;
        if self.is_kernel_deferred {
            count += KERNEL_EVENTS;
        }
        self.log.reserve(measurement.pcr, DATA_BYTES_MAX, count)?;
        if self.waiting.free_space() == 0 {
            self.refused += 1;
            return Err(MeasureError::TooMany);
        }
        let job = match self.root {
            RootOfTrust::Tpm => Some(self.extend(measurement.pcr.into(), measurement.data())?),
            _ => None,
        };
        // Free space was checked above.
        let _ = self.waiting.push((job, measurement));
        self.log_extended(now);
        Ok(self.logged + self.waiting.len() as u64)
    }

    fn extend(&mut self, pcr: u32, data: &[u8]) -> Result<TpmJobId, MeasureError> {
        let digests = BankDigests::from_data(self.client.active_banks(), data);
        let job = self.client.submit(TpmJob::Extend { pcr, digests });
        job.map_err(|_| MeasureError::TooMany)
    }

    /// Logs the queued measurements in order, up to the first one that is still waiting for the TPM.
    fn log_extended(&mut self, now: Instant) {
        while matches!(self.waiting.front(), Some((None, _)))
            && let Some((_, measurement)) = self.waiting.pop()
        {
            self.log
                .push(measurement.pcr, measurement.kind, measurement.data());
            self.logged += 1;
            if let Some(phase) = measurement.ends {
                self.phases[phase as usize].get_or_insert(now);
            }
        }
    }

    fn on_done(&mut self, now: Instant, id: TpmJobId, result: Result<TpmOutput, TpmError>) {
        if matches!(self.recovery, Some(Recovery::Reading(job) | Recovery::Extending(job, _)) if job == id)
        {
            return self.on_recovery_step(now, result);
        }
        if let Err(error) = &result
            && error.is_transient()
        {
            self.on_tpm_lost(now, error);
        }

        let extending = self.waiting.front().and_then(|(job, _)| *job);
        let id = Some(id);
        if extending == id {
            match result {
                Ok(_) => self.on_extended(now),
                Err(error) => self.on_tpm_lost(now, &error),
            }
        } else if self.pcr_job == id {
            match result {
                Ok(TpmOutput::Pcrs(pcrs)) => self.initial_pcrs = Some(pcrs.values),
                Ok(_) => {}
                Err(error) => self.on_tpm_lost(now, &error),
            }
        } else if self.entropy_job == id {
            if let Ok(TpmOutput::Random(bytes)) = result {
                self.random_bytes = bytes[..].try_into().ok();
            }
        } else if self.nv_job == id {
            self.nv_record = NvRecordState::from_result(&result);
        } else if let Some(id) = id {
            self.on_request_done(id, result);
        }
    }

    fn on_extended(&mut self, now: Instant) {
        if let Some((job, _)) = self.waiting.front_mut() {
            *job = None;
        }
        self.log_extended(now);
    }

    /// Handles a TPM failure by emulating the PCRs until the TPM recovers.
    pub fn on_tpm_lost(&mut self, now: Instant, error: &TpmError) {
        if matches!(self.root, RootOfTrust::Software(_)) {
            return;
        }
        self.recovery = error.is_transient().then(|| self.back_off(now));
        let reason = Text::format(format_args!("the TPM failed: {error}"));
        match self.root {
            RootOfTrust::Unknown => self.begin(now, RootOfTrust::Software(reason.clone())),
            _ => self.root = RootOfTrust::Software(reason.clone()),
        }
        self.is_lost = true;
        self.warning = Some(reason);
        // Cancel the later extend operations. The PCRs must reflect a prefix of the log, without gaps.
        for job in self.waiting.iter_mut().filter_map(|(job, _)| job.take()) {
            self.client.cancel(job);
        }
        self.log_extended(now);
    }

    fn back_off(&mut self, now: Instant) -> Recovery {
        let delay = self.retry_delay;
        self.retry_delay = delay.doubled(1).min(RETRY_DELAY_MAX);
        Recovery::RetryAt(now + delay)
    }

    const fn retry_at(&self) -> Option<Instant> {
        match self.recovery {
            Some(Recovery::RetryAt(at)) => Some(at),
            _ => None,
        }
    }

    fn maybe_retry(&mut self, now: Instant) {
        if self.retry_at().is_some_and(|at| at <= now) {
            self.client.restart(now);
            let job = self.client.submit(TpmJob::ReadPcrs);
            self.recovery = Some(job.map_or_else(|_| self.back_off(now), Recovery::Reading));
        }
    }

    /// Sends the TPM the next event that it missed, or completes the recovery if none is left.
    fn on_recovery_step(&mut self, now: Instant, result: Result<TpmOutput, TpmError>) {
        let extended = match (result, self.recovery) {
            (Err(error), _) => {
                self.recovery = error.is_transient().then(|| self.back_off(now));
                return;
            }
            (Ok(TpmOutput::Pcrs(pcrs)), _) => self.log.matching_prefix_len(&pcrs.values),
            (Ok(_), Some(Recovery::Extending(_, index))) => Some(index + 1),
            (Ok(_), _) => None,
        };
        let missing = extended.and_then(|index| {
            let event = self.log.events().nth(index)?;
            Some((index, event.pcr, event.data.to_vec()))
        });
        if let Some((index, pcr, data)) = missing {
            self.recovery = Some(match self.extend(pcr, &data) {
                Ok(job) => Recovery::Extending(job, index),
                Err(_) => self.back_off(now),
            });
            return;
        }
        if extended.is_none() {
            self.unattested_reason = Some(UNLOGGED_EVENTS);
        }
        self.root = RootOfTrust::Tpm;
        self.recovery = None;
        self.is_lost = false;
        self.load_nv_record();
    }

    /// Whether the TPM has failed and is being retried.
    pub const fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    /// Returns whether commands can be accepted. With a TPM, commands wait until the boot is fully measured, so that
    /// they cannot change what is measured.
    pub fn accepts_commands(&self) -> bool {
        self.is_complete() || matches!(self.root, RootOfTrust::Software(_))
    }

    pub fn is_complete(&self) -> bool {
        self.stage == Stage::Complete
    }

    /// Returns whether the whole boot is recorded in the TPM's PCRs.
    pub fn is_attested(&self) -> bool {
        self.is_complete() && self.root == RootOfTrust::Tpm && self.unattested_reason.is_none()
    }

    /// The reason why the machine is not attested despite its TPM.
    pub const fn unattested_reason(&self) -> Option<&'static str> {
        self.unattested_reason
    }

    /// Whether the TPM has failed.
    pub const fn has_tpm_failed(&self) -> bool {
        self.is_lost
    }

    /// The number of logged measurements.
    pub const fn logged_count(&self) -> MeasurementNumber {
        self.logged
    }

    /// The digest of the policy that was measured last.
    pub fn policy_digest(&self) -> Option<Digest> {
        self.policy.map(|(_, digest)| digest)
    }

    /// Whether `digest` is that of the active policy, as of the last step.
    pub fn is_active_policy(&self, digest: &Digest) -> bool {
        self.active_policy.is_some_and(|(_, own)| own == *digest)
    }

    /// Takes the random bytes from the TPM.
    pub fn take_entropy(&mut self) -> Option<[u8; ENTROPY_BYTES]> {
        self.random_bytes.take()
    }

    /// Takes the latest TPM warning, which the caller writes to the kernel log.
    pub fn take_warning(&mut self) -> Option<Reason> {
        self.warning.take()
    }

    pub const fn event_log(&self) -> &EventLog {
        &self.log
    }

    pub const fn root_of_trust(&self) -> &RootOfTrust {
        &self.root
    }

    /// The policy record in the TPM.
    pub const fn nv_record(&self) -> &NvRecordState {
        &self.nv_record
    }

    pub fn tpm(&self) -> &TpmClient {
        &self.client
    }

    pub fn phase_end_times(&self) -> impl Iterator<Item = (MeasuredPhase, Option<Instant>)> {
        MeasuredPhase::ALL.into_iter().zip(self.phases)
    }

    /// Returns a text that says whether the firmware's log was adopted and, if not, why.
    pub const fn firmware_log_status(&self) -> &'static str {
        match self.firmware_problem {
            Some(reason) => reason,
            None if self.log.firmware_event_count() > 0 => "included",
            None => "none",
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.log.visit_usages(visit);
        visit(&self.client.usage());
        visit(&usage!(TPM_JOBS_MAX, used: self.waiting.len(), refused: self.refused));
        visit(&self.requests.usage());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_boot() -> Box<MeasuredBoot> {
        let inputs = BootInputs {
            code: [b"", b""],
            data: None,
            command_line: SizedDigest::of(b""),
            token: None,
            ramdisk: None,
            firmware_log: Default::default(),
        };
        MeasuredBoot::new(inputs, "pvh", [0; 32], 0)
    }

    #[test]
    fn a_full_log_has_space_for_the_deferred_kernel() {
        let now = Instant::ZERO;
        let policy = Policy::default();
        let mut boot = new_boot();
        while !boot.is_complete() {
            boot.step(now, None, &policy);
        }
        let launch = || Measurement::new(pcr::PCR_LAUNCHES, format_args!("launch"));
        while boot.measure(now, launch()).is_ok() {}
        assert_eq!(boot.measure(now, launch()), Err(MeasureError::LogFull));

        boot.on_code_hashed(now, &SizedDigest::of(b""), &policy);
        assert_eq!(boot.unattested_reason(), None);
        assert!(boot.phase_end_times().all(|(_, ended)| ended.is_some()));
    }

    #[test]
    fn a_slow_hash_of_the_code_does_not_keep_the_loop_awake() {
        let mut boot = new_boot();
        boot.on_tpm_lost(Instant::ZERO, &TpmError::Absent);
        let late = Instant::ZERO + Duration::from_secs(60);
        for now in [Instant::ZERO, late] {
            boot.step(now, None, &Policy::default());
        }
        assert!(boot.code_to_hash().is_some());
        assert_eq!(boot.next_deadline(late), None);
    }
}

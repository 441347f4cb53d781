//! The security subsystem's step, and its entry in the registry.

use super::gate::GateRequest;
use super::measured::boot::RootOfTrust;
use super::{Security, SecuritySetup};
use crate::handlers::DeviceHandlers;
use crate::subsystem::{
    CommandRequest, FullCommandName, KernelContext, Permit, SavedSettings, Subsystem,
    SubsystemEntry, UserLimits,
};
use alloc::boxed::Box;
use rayos_audit::compliance::SecretFacts;
use rayos_audit::{AnchorError, AnchoredIn, Kind, TrailEvent};
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::entropy::SeedSource;
use rayos_base::evidence::{Suspect, SuspectAction, fingerprint};
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit, emit_counters};
use rayos_base::metric::Usage;
use rayos_base::share::share_is_busy;
use rayos_base::subject::{Subject, UserId};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token::Secret;
use rayos_base::tpm::TpmPort;
use rayos_base::verdict::Verdict;
use rayos_policy::limits::POLICY_NAME_MAX;
use rayos_policy::{Effect, command_name};
use rayos_shell::parse::redact_environment;
use rayos_tpm::client::TpmError;
use rayos_tpm::event_log::{MeasureError, MeasuredPhase, Measurement};

/// Time that a simulated core takes to hash a byte.
const HASH_NANOS: u64 = 5;
/// The consoles that the host of this virtual machine can access. The device handlers record every line from them.
const AUDITED: [Option<Subject>; 2] = [Subject::console(2), Subject::console(3)];
const SAVED_SEED: &str = "random seed";

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: super::commands::COMMANDS,
    controllers: &[super::resources::CONTROLLER, super::accounts::CONTROLLER],
    limits: &[
        crate::security::limits::LIMITS,
        rayos_audit::limits::LIMITS,
        rayos_policy::limits::LIMITS,
        rayos_tpm::limits::LIMITS,
    ],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let setup = setup(cx);
    let mut security = Security::new(setup);
    // The firmware describes a TPM that the driver could not open.
    let boot = cx.boot_view();
    if boot.config.is_tpm_used && boot.missing.iter().any(|(device, _)| *device == "tpm") {
        security.measured.on_tpm_lost(cx.now(), &TpmError::Absent);
    }
    security
}

/// Collects the boot inputs and the facts about configured secrets.
fn setup(cx: &mut KernelContext) -> SecuritySetup {
    let seed = cx.random_bytes();
    let config = &cx.boot_view().config;
    let store_password = config.store_password().unwrap_or_default();
    let secrets = [
        config.token.as_ref(),
        config.tpm_owner.as_ref(),
        store_password,
    ];
    let lengths = secrets.into_iter().flatten().map(Secret::byte_count);
    SecuritySetup {
        secrets: SecretFacts {
            shortest_bytes: lengths.min(),
        },
        heap_bytes: cx.memory().heap_bytes as usize,
        path: cx.boot_view().path,
        inputs: cx.machine.boot_inputs().clone(),
        seed,
    }
}

/// The state of the measured boot that has been recorded in the trail.
#[derive(Default)]
pub(super) struct AuditedBootState {
    phases: usize,
    is_complete: bool,
    is_lost: bool,
}

impl Security {
    /// Advances the measured boot, the audit trail and the compliance checks.
    pub fn step(&mut self, now: Instant, tpm: Option<&mut dyn TpmPort>, handlers: &DeviceHandlers) {
        self.measured.step(now, tpm, &self.policy);
        self.audit_boot(now);
        self.device_audit
            .copy_records(now, handlers, &mut self.audit);
        self.audit.step(now);
        self.anchor(now);
        if self.measured.is_complete() && self.compliance.is_due(now) {
            let facts = self.facts(handlers);
            self.compliance.step(now, &facts, &mut self.audit);
        }
    }

    /// When the next step is due if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let is_complete = self.measured.is_complete();
        let compliance = is_complete.then(|| self.compliance.next_deadline());
        let must_start_hashing = self.code.is_none() && self.measured.code_to_hash().is_some();
        let deadlines = [
            must_start_hashing.then_some(now),
            self.measured.next_deadline(now),
            self.audit.next_deadline(now),
            self.device_audit.next_deadline(),
            compliance.flatten(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Adds audit entries for completed or deferred boot phases and for changes of the root of trust.
    fn audit_boot(&mut self, now: Instant) {
        while let Some(phase) = MeasuredPhase::ALL.get(self.audited.phases)
            && let Some((_, ended)) = self.measured.phase_end_times().nth(self.audited.phases)
            && (ended.is_some() || self.measured.is_complete())
        {
            self.audited.phases += 1;
            let state = ended.map_or("deferred", |_| "measured");
            let root = self.measured.root_of_trust_name();
            let event =
                TrailEvent::boot_phase(phase.name(), format_args!("{state}; registers: {root}"));
            self.audit.append(now, event);
        }
        if !self.measured.is_complete() {
            return;
        }
        let is_software = matches!(self.measured.root_of_trust(), RootOfTrust::Software(_));
        let has_changed = !self.audited.is_complete || is_software != self.audited.is_lost;
        if has_changed {
            self.audited.is_complete = true;
            self.audited.is_lost = is_software;
            let is_attested = self.measured.is_attested();
            let reason = match self.measured.root_of_trust() {
                RootOfTrust::Software(reason) => reason.as_str(),
                RootOfTrust::Unknown | RootOfTrust::Tpm => "",
            };
            let state = self.measured.state_name();
            let event = TrailEvent::tpm_state(state, is_attested, format_args!("{reason}"));
            self.audit.append(now, event);
        }
    }

    /// Extends PCR 12 with the head of the trail if an anchor is due.
    fn anchor(&mut self, now: Instant) {
        if let Some((anchor, sequence)) = self.anchoring
            && self.measured.logged_count() >= sequence
        {
            self.anchoring = None;
            let bank = match self.measured.root_of_trust() {
                RootOfTrust::Tpm => AnchoredIn::Tpm,
                RootOfTrust::Unknown | RootOfTrust::Software(_) => AnchoredIn::Software,
            };
            self.audit.on_anchored(now, anchor, Ok(bank));
        }
        if !self.measured.is_complete() {
            return;
        }
        // While an anchor is pending, no new one becomes due unless the pending one times out.
        let Some(anchor) = self.audit.take_due_anchor(now) else {
            return;
        };
        let measurement = Measurement::for_audit_anchor(&anchor.head, anchor.entries);
        match self.measured.measure(now, measurement) {
            Ok(sequence) => self.anchoring = Some((anchor, sequence)),
            Err(error) => {
                let error = match error {
                    MeasureError::LogFull => AnchorError::LogFull,
                    MeasureError::NoMemory | MeasureError::TooMany => AnchorError::Refused,
                };
                self.audit.on_anchored(now, anchor, Err(error));
            }
        }
    }
}

impl Security {
    /// Hashes the kernel's code on another core, because hashing would block the control loop for many ticks.
    fn measure_code(&mut self, cx: &mut KernelContext) {
        let Some(parts) = self.measured.code_to_hash() else {
            return;
        };
        let code = match &self.code {
            Some(receiver) => match receiver.try_recv() {
                None => return,
                Some(code) => code.ok(),
            },
            None => {
                let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
                let order = JobOptions::normal(Duration::from_nanos(bytes * HASH_NANOS));
                let job = cx.start_job(order, move || SizedDigest::of_parts(&parts));
                self.code = job.ok();
                if self.code.is_some() {
                    return;
                }
                None
            }
        };
        // If no worker core is available, hash the code here: one long tick is better than an unmeasured boot.
        let code = code.unwrap_or_else(|| SizedDigest::of_parts(&parts));
        self.code = None;
        self.measured.on_code_hashed(cx.now(), &code, &self.policy);
    }
}

impl Subsystem for Security {
    /// Removes expired rights before any access check runs in this tick.
    fn receive(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.handlers.grants_mut().expire_rights(now);
        self.sync_capability_masks(&mut cx.handlers);
    }

    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(pause) = cx.pauses.pause_since(now, &mut self.pause_cursor) {
            self.measured.on_pause(pause, cx.machine.tpm());
        }
        let was_lost = self.measured.has_tpm_failed();
        Security::step(self, now, cx.machine.tpm(), &cx.handlers);
        if was_lost && !self.measured.has_tpm_failed() {
            cx.write_log(Level::Info, "tpm", format_args!("the TPM has recovered"));
        }
        self.measure_code(cx);
        if let Some(reason) = self.measured.take_warning() {
            cx.write_log(Level::Error, "tpm", format_args!("{reason}"));
        }
        if let Some(entropy) = self.measured.take_entropy() {
            cx.rng.reseed(SeedSource::Tpm, &entropy);
        }
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(SAVED_SEED, self.next_boot_seed.iter());
    }

    /// Restores the saved seed and replaces it at once, so that the next boot gets a new one even after a crash.
    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        saved.restore(SAVED_SEED, cx, |cx, seed| {
            cx.rng.reseed(SeedSource::Disk, &seed);
            Ok::<_, &str>(())
        });
        self.next_boot_seed = Some(cx.random_bytes());
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let own = Security::next_deadline(self, cx.now());
        let rights = cx.handlers.grants().next_deadline();
        [own, rights].into_iter().flatten().min()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.users.visit_usages(visit);
        self.policy.visit_usages(visit);
        self.audit.visit_usages(visit);
        visit(&self.compliance.usage());
        self.measured.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        let is_broken = self.audit.verification().is_broken();
        let is_attested = self.measured.is_attested();
        let measured = [
            (
                "audit_is_broken",
                "Was the audit trail changed?",
                Value::from(is_broken),
            ),
            (
                "boot_is_attested",
                "Can a TPM prove what was booted?",
                Value::from(is_attested),
            ),
            (
                "tpm_has_failed",
                "Does the machine have a TPM that does not work?",
                Value::from(self.measured.has_tpm_failed()),
            ),
        ];
        emit(&[], visit, &measured);

        self.gate.visit(&[], visit);
        self.measured.tpm().counters.visit(&[], visit);

        let events = Kind::NAMES.iter().copied().zip(self.audit.counts().by_kind);
        let help = "Events in the audit trail.";
        emit_counters(("audit_events", help), "kind", events, visit);
        let decided = Effect::ALL.map(Effect::name).into_iter();
        let decided = decided.zip(self.policy.counts().by_effect);
        let help = "Decisions of the security policy.";
        emit_counters(("policy_decisions", help), "effect", decided, visit);
    }

    /// No commands are accepted until the TPM has measured the boot.
    fn accepts_commands(&self) -> bool {
        self.measured.accepts_commands()
    }

    fn authorize(
        &mut self,
        cx: &mut KernelContext,
        request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        let command = request.command;
        let action = request.action;
        let full = FullCommandName { command, action };
        let full_name: Text<POLICY_NAME_MAX> = Text::format(format_args!("{full}"));
        let name = command_name(&full_name);

        // Permissions may have changed since the last command.
        self.sync_capability_masks(&mut cx.handlers);
        let gate_request = GateRequest {
            subject: request.subject,
            name: &name,
            needs: action.access.required_capabilities(),
            is_change: action.access.is_mutating(),
            line: request.line,
            is_in_role: self
                .users
                .user(request.subject)
                .is_some_and(|it| it.may_run(cx, request)),
        };

        if self.would_record(&gate_request) && !self.admit_to_trail(cx.now(), request.subject) {
            return Err(share_is_busy("audit trail"));
        }

        let result = self.authorize_command(cx.now(), cx.handlers.grants_mut(), &gate_request);
        result.map_err(|denial| {
            let deed = SuspectAction::DeniedCommand(fingerprint(&[full_name.as_bytes()]));
            let now = cx.now();
            cx.evidence
                .push(now, Suspect::Subject(request.subject.without_slot()), deed);
            let text = format_args!("permission denied: {full} {denial}");
            Failure::with_verdict(Verdict::Forbidden, text)
        })
    }
}

impl UserLimits for Security {
    fn has_projects(&self, subject: Subject) -> bool {
        self.users
            .user(subject)
            .is_some_and(|it| !it.projects.is_empty())
    }

    fn has_unlimited_share(&self, subject: Subject) -> bool {
        self.users
            .user(subject)
            .is_some_and(|it| it.unlimited_share)
    }

    fn project_account(&self, subject: Subject) -> Option<UserId> {
        self.users.user(subject)?.project_account()
    }
}

impl Security {
    /// Records a line that `by` has entered at one of the machine's consoles.
    pub(crate) fn audit_line(
        &mut self,
        cx: &mut KernelContext,
        console: Subject,
        by: Subject,
        line: &str,
    ) {
        let now = cx.now();
        if self.admit_to_trail(now, by) {
            self.audit
                .append(now, TrailEvent::line_entered(by, &redact_environment(line)));
        }
        if AUDITED.contains(&Some(console)) {
            cx.handlers.on_console_line(now, Tenant::KERNEL, line);
        }
    }

    /// Records that an authorised command was not carried out.
    pub(crate) fn audit_failure(&mut self, now: Instant, permit: &Permit, reason: &str) {
        let full_name: Text<POLICY_NAME_MAX> =
            Text::format(format_args!("{}", permit.command_name()));
        let event = TrailEvent::failure(permit.subject(), &command_name(&full_name), reason);
        self.audit.append(now, event);
    }
}

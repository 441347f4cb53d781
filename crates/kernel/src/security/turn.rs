//! The security subsystem's turn in a tick, and its entry in the roster.

use super::audit::compliance::SecretFacts;
use super::audit::{AnchorError, AnchoredIn, Event, Kind};
use super::gate::Case;
use super::measured::boot::Root;
use super::measured::phase::Phase;
use super::measured::request::{Request, TpmRequest};
use super::measured::{MeasureError, Measurement};
use super::{Security, Setup};
use crate::handlers::DeviceHandlers;
use crate::subsystem::{Around, Entry, FullName, Permit, Saved, Subsystem, Wanted};
use alloc::boxed::Box;
use rayos_base::boot_inputs::Measured;
use rayos_base::entropy::SeedSource;
use rayos_base::evidence::{Deed, Suspect, fingerprint};
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::job::Order;
use rayos_base::limits::POLICY_NAME_MAX;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, count_each, hand_out};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token::Secret;
use rayos_base::tpm::TpmPort;
use rayos_base::verdict::Verdict;
use rayos_policy::{Effect, command_name};
use rayos_tpm::client::TpmError;

/// What a simulated core takes to hash a byte.
const HASH_NANOS: u64 = 5;
/// Consoles whose lines are all remembered: those that a virtual machine's owner reaches.
const AUDITED: [Option<Subject>; 2] = [Subject::console(2), Subject::console(3)];
const SAVED_SEED: &str = "random seed";

pub const ENTRY: Entry = Entry {
    commands: super::commands::ROWS,
    ..Entry::of(new)
};

/// Asks the TPM, with the owner's secret from the settings.
pub fn ask_tpm(
    around: &mut Around,
    wanted: TpmRequest,
    reply: Reply<Request>,
) -> Result<(), &'static str> {
    around.with(|security: &mut Security, around| {
        let in_force = security.record();
        let owner = around.boot().config.tpm_owner.as_ref();
        security.measured.start(reply, wanted, &in_force, owner)
    })
}

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let setup = setup(around);
    let mut security = Security::new(setup);
    // The firmware describes a TPM that the driver could not open.
    let boot = around.boot();
    if boot.config.is_tpm_used && boot.missing.iter().any(|(device, _)| *device == "tpm") {
        security
            .measured
            .on_tpm_lost(around.now(), &TpmError::Absent);
    }
    security
}

/// What the machine was booted from and what of it is secret.
fn setup(around: &mut Around) -> Setup {
    let seed = around.seed();
    let config = &around.boot().config;
    let store_password = config.store_password().unwrap_or_default();
    let secrets = [
        config.token.as_ref(),
        config.tpm_owner.as_ref(),
        store_password,
    ];
    let lengths = secrets.into_iter().flatten().map(Secret::byte_count);
    Setup {
        secrets: SecretFacts {
            shortest_bytes: lengths.min(),
            // Without a token, nobody can change anything by HTTP.
            is_open_without: false,
        },
        heap_bytes: around.memory().heap_bytes as usize,
        path: around.boot().path,
        inputs: around.machine.boot_inputs().clone(),
        seed,
    }
}

/// The state of the measured boot that has been recorded in the trail.
#[derive(Default)]
pub(super) struct Told {
    phases: usize,
    is_settled: bool,
    is_lost: bool,
}

impl Security {
    /// Does everything that is due.
    pub fn step(&mut self, now: Instant, tpm: Option<&mut dyn TpmPort>, handlers: &DeviceHandlers) {
        self.measured.step(now, tpm, &self.policy);
        self.tell_of_boot(now);
        self.audit.copy_device_records(now, handlers);
        self.audit.step(now);
        self.anchor(now);
        if self.measured.is_settled() && self.compliance.is_due(now) {
            let facts = self.facts(handlers);
            self.compliance.step(now, &facts, &mut self.audit);
        }
    }

    /// When the next step is due if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let is_settled = self.measured.is_settled();
        let compliance = is_settled.then(|| self.compliance.next_deadline());
        let deadlines = [
            self.measured.next_deadline(now),
            self.audit.next_deadline(now),
            compliance.flatten(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Records completed boot phases, and changes of where the PCRs are kept.
    fn tell_of_boot(&mut self, now: Instant) {
        while let Some(phase) = Phase::ALL.get(self.told.phases)
            && let Some((_, Some(_))) = self.measured.phases().nth(self.told.phases)
        {
            self.told.phases += 1;
            let root = self.measured.root_name();
            let event = Event::boot(phase.name(), format_args!("measured; registers: {root}"));
            self.audit.append(now, event);
        }
        if !self.measured.is_settled() {
            return;
        }
        let is_software = matches!(self.measured.root(), Root::Software(_));
        let is_news = !self.told.is_settled || is_software != self.told.is_lost;
        if is_news {
            self.told.is_settled = true;
            self.told.is_lost = is_software;
            let is_attested = self.measured.is_attested();
            let reason = match self.measured.root() {
                Root::Software(reason) => reason.as_str(),
                Root::Sought | Root::Tpm => "",
            };
            let state = self.measured.state_name();
            let event = Event::tpm(state, is_attested, format_args!("{reason}"));
            self.audit.append(now, event);
        }
    }

    /// Extends PCR 12 with the head of the trail when that is due.
    fn anchor(&mut self, now: Instant) {
        if let Some((anchor, sequence)) = self.anchoring
            && self.measured.logged() >= sequence
        {
            self.anchoring = None;
            let place = match self.measured.root() {
                Root::Tpm => AnchoredIn::Tpm,
                Root::Sought | Root::Software(_) => AnchoredIn::Software,
            };
            self.audit.on_anchored(now, anchor, Ok(place));
        }
        if !self.measured.is_settled() {
            return;
        }
        // A new anchor is only due after the trail has given up the pending one.
        let Some(anchor) = self.audit.anchor_due(now) else {
            return;
        };
        let measurement = Measurement::audit(&anchor.head, anchor.entries);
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
    /// Has another core hash the kernel's code: that takes many ticks.
    fn measure_code(&mut self, around: &mut Around) {
        let Some(parts) = self.measured.code() else {
            return;
        };
        let code = match &self.code {
            Some(answer) => match answer.take() {
                None => return,
                Some(code) => code.ok(),
            },
            None => {
                let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
                let order = Order::usual(Duration::from_nanos(bytes * HASH_NANOS));
                let job = around.start_job(order, move || Measured::of_parts(&parts));
                self.code = job.ok();
                if self.code.is_some() {
                    return;
                }
                None
            }
        };
        // Without help, one long tick is better than a boot that nobody vouches for.
        let code = code.unwrap_or_else(|| Measured::of_parts(&parts));
        self.code = None;
        self.measured.on_code(around.now(), &code, &self.policy);
    }
}

impl Subsystem for Security {
    /// Rights that are over end, before anything is asked in this tick.
    fn receive(&mut self, around: &mut Around) {
        let now = around.now();
        around.handlers.grants_mut().on_time(now);
        self.enforce(&mut around.handlers);
    }

    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        if let Some(pause) = around.pauses.take(now, &mut self.pause_cursor) {
            self.measured.on_pause(pause, around.machine.tpm());
        }
        let was_lost = self.measured.is_lost();
        Security::step(self, now, around.machine.tpm(), &around.handlers);
        if was_lost && !self.measured.is_lost() {
            around.note(Level::Info, "tpm", format_args!("the TPM has recovered"));
        }
        self.measure_code(around);
        if let Some(reason) = self.measured.take_news() {
            around.note(Level::Error, "tpm", format_args!("{reason}"));
        }
        if let Some(fresh) = self.measured.take_fresh() {
            around.rng.reseed(SeedSource::Tpm, &fresh);
        }
    }

    fn save(&self, saved: &mut Saved) {
        saved.put(SAVED_SEED, self.next_boot_seed.iter());
    }

    /// The saved seed is replaced at once, so that the next boot gets another one even after a crash.
    fn restore(&mut self, around: &mut Around, saved: &Saved) {
        saved.restore(SAVED_SEED, around, |around, seed| {
            around.rng.reseed(SeedSource::Disk, &seed);
            Ok::<_, &str>(())
        });
        self.next_boot_seed = Some(around.seed());
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let own = Security::next_deadline(self, around.now());
        let rights = around.handlers.grants().next_deadline();
        [own, rights].into_iter().flatten().min()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        self.policy.visit_usages(visit);
        self.audit.visit_usages(visit);
        visit(&self.compliance.usage());
        self.measured.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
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
                Value::from(self.measured.is_lost()),
            ),
        ];
        hand_out(&[], visit, &measured);
        self.gate.visit(&[], visit);
        self.measured.tpm().counters.visit(&[], visit);
        let events = Kind::NAMES.iter().copied().zip(self.audit.counts().by_kind);
        let help = "Events in the audit trail.";
        count_each(("audit_events", help), "kind", events, visit);
        let decided = Effect::ALL.map(Effect::name).into_iter();
        let decided = decided.zip(self.policy.counts().by_effect);
        let help = "Decisions of the security policy.";
        count_each(("policy_decisions", help), "effect", decided, visit);
    }

    /// Nobody is listened to before a TPM has what was booted.
    fn is_open(&self) -> bool {
        self.measured.is_open()
    }

    fn judge(&mut self, around: &mut Around, wanted: &Wanted<'_>) -> Result<(), Failure> {
        let (command, action) = (wanted.command, wanted.action);
        let full = FullName { command, action };
        let words: Text<POLICY_NAME_MAX> = Text::format(format_args!("{full}"));
        let name = command_name(&words);
        // What may be done may be something else since the last command.
        self.enforce(&mut around.handlers);
        let case = Case {
            subject: wanted.subject,
            name: &name,
            needs: action.access.needs(),
            is_change: action.access.is_change(),
            line: wanted.line,
        };
        let judged = self.authorize(around.now(), around.handlers.grants_mut(), &case);
        judged.map_err(|refusal| {
            let deed = Deed::DeniedCommand(fingerprint(&[words.as_bytes()]));
            let now = around.now();
            around
                .evidence
                .push(now, Suspect::Subject(wanted.subject), deed);
            let text = format_args!("permission denied: {full} {refusal}");
            Failure::of(Verdict::Forbidden, text)
        })
    }

    fn on_line(&mut self, around: &mut Around, by: Subject, line: &str) {
        let now = around.now();
        self.audit.append(now, Event::line(by, line));
        if AUDITED.contains(&Some(by)) {
            around.handlers.on_console_line(now, Tenant::KERNEL, line);
        }
    }

    fn on_refused(&mut self, around: &mut Around, permit: &Permit, reason: &str) {
        let words: Text<POLICY_NAME_MAX> = Text::format(format_args!("{}", permit.name()));
        let event = Event::failure(permit.subject(), &command_name(&words), reason);
        self.audit.append(around.now(), event);
    }
}

//! The threat monitor: detects, records and optionally responds to attacks.
//!
//! Failures arrive as evidence in the tick in which they happen; rates are sampled without causing extra ticks.
//!
//! Limits: those below and in `rayos_anomaly::threat`.
//! Invariant: evidence that can be forged leads to no action.

mod actions;
mod commands;
mod sampling;

use self::actions::{ThreatAction, ThreatRequest};
use self::sampling::{PERIOD, ThreatWatch};
use crate::cluster::Cluster;
use crate::net::Network;
use crate::security::Security;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_anomaly::threat::{
    self, DetectionMethod, Sign, SuspectTallies, THREAT_SUSPECTS_MAX, ThreatAttempt, ThreatResponse,
};
use rayos_base::evidence::{self, EVIDENCE_MAX, Evidence, Suspect, SuspectAction, ThreatMode};
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;

uses!(ThreatMonitor: Security, Network, Cluster, Containers, Guests);

limits! {
    /// The maximum number of events kept for `threat events`. Older ones remain in the audit trail.
    THREAT_EVENTS_MAX = 128;
    /// The maximum number of active threat responses. At most three quarters may be automatic.
    THREAT_ACTIONS_MAX = 64;
    /// The maximum number of addresses exempt from blocking because an operator logged in from them.
    THREAT_OPERATORS_MAX = 64;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS, threat::LIMITS, evidence::LIMITS],
    controllers: &[commands::ThreatConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| Box::new(ThreatMonitor::new(cx)))
};

/// Repeated detections of the same sign and suspect within this time are merged into one event.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(60);
/// The minimum number of seconds between port scan reports, after a burst of `SCANS_BURST`. It keeps spoofed scans from
/// filling the audit trail.
const SCAN_SECONDS: u64 = 30;
const SCANS_BURST: u64 = 8;
/// For how long after its attack recovery may restart a container. It is shorter than the time between two restarts, so
/// one event causes at most one.
const RESTART_WINDOW: Duration = Duration::from_secs(30);

counters! {
    /// Threat monitor statistics.
    pub struct Counters: "threat" {
        /// Threats detected.
        detected,
        /// Threat events that need an operator's attention.
        alerts,
        /// Responses that affect the suspect, such as a block.
        actions,
        /// Automatic responses suppressed by a safety limit.
        suppressed,
        /// Port scans not reported because of rate limiting.
        unreported,
    }
}

pub struct ThreatEvent {
    pub number: u64,
    /// When the threat was detected, or when the operator requested the response.
    pub at: Instant,
    /// The sign of attack that was detected, or `None` for a manual response.
    pub sign: Option<Sign>,
    pub suspect: Suspect,
    pub amount: u64,
    pub response: ThreatResponse,
    /// Why the sign's usual response was not applied.
    pub withheld: Option<&'static str>,
    /// The time from `at` until the response was in force and audited.
    pub latency: Duration,
    /// Whether an operator has accepted the suspect's behaviour since.
    is_accepted: bool,
    /// For a scan or a flood, the entry that `threat accept` would store.
    exemption: Option<String>,
}

/// An address from which an operator has logged in.
struct Operator {
    address: IpAddr,
    at: Instant,
    /// SSH key used to log in; `None` for the API token.
    key: Option<u32>,
}

pub struct ThreatMonitor {
    mode: ThreatMode,
    /// The scans and floods that `threat accept` has stored in the configuration, such as `outgoing-scan vm:nas`.
    exemptions: Vec<String>,
    /// The violation counts of each suspect. Table 0 holds evidence from connections and programs. Table 1 holds
    /// evidence that could be forged.
    tallies: [SuspectTallies; 2],
    watches: Vec<ThreatWatch>,
    sampled_at: Instant,
    handshakes: (u64, u64),
    is_audit_broken: bool,
    /// The operators' addresses, ordered by last login with the oldest first.
    operators: Vec<Operator>,
    events: VecDeque<ThreatEvent>,
    actions: Vec<ThreatAction>,
    /// The earliest expiry of an action.
    expires_at: Option<Instant>,
    /// The version of the service directory that the allow list of a lock-down reflects.
    directory_version: u64,
    actions_refused: u64,
    scans: TokenBucket,
    by_sign: [u64; Sign::COUNT],
    slowest: Option<Duration>,
    counters: Counters,
}

impl ThreatMonitor {
    fn new(cx: &KernelContext) -> Self {
        Self {
            mode: cx.boot_view().config.threat,
            exemptions: Vec::new(),
            tallies: Default::default(),
            watches: Vec::new(),
            sampled_at: cx.now(),
            handshakes: (0, 0),
            is_audit_broken: false,
            operators: Vec::new(),
            events: VecDeque::new(),
            actions: Vec::new(),
            expires_at: None,
            directory_version: 0,
            actions_refused: 0,
            scans: TokenBucket::new(1, SCANS_BURST * SCAN_SECONDS),
            by_sign: [0; Sign::COUNT],
            slowest: None,
            counters: Counters::default(),
        }
    }

    /// Recent events, oldest first.
    pub fn events(&self) -> impl Iterator<Item = &ThreatEvent> {
        self.events.iter()
    }

    /// Returns the containers that have just scanned or flooded other hosts, if the mode allows a response.
    pub(crate) fn attacking_containers(&self, now: Instant) -> impl Iterator<Item = &Name> {
        let may_respond = self.mode == ThreatMode::Respond;
        let newest_first = self.events.iter().rev();
        let recent = newest_first.take_while(move |it| may_respond && now < it.at + RESTART_WINDOW);
        recent.filter_map(|event| match &event.suspect {
            Suspect::Container(name)
                if !event.is_accepted && event.sign.is_some_and(Sign::is_outgoing_attack) =>
            {
                Some(name)
            }
            _ => None,
        })
    }

    #[cold]
    fn on_evidence(&mut self, cx: &mut KernelContext, evidence: Evidence) {
        let Evidence {
            at,
            suspect,
            action,
        } = evidence;
        let (sign, attempt) = match action {
            SuspectAction::ValidSecret => return self.on_operator(at, &suspect, None),
            SuspectAction::ValidKey(key) => return self.on_operator(at, &suspect, Some(key)),
            SuspectAction::RemovedKey(key) => {
                self.operators.retain(|it| it.key != Some(key));
                return self.on_actions_changed(cx);
            }
            _ if self.mode == ThreatMode::Off => return,
            SuspectAction::WrongSecret(guess) => (Sign::Guessing, ThreatAttempt::Distinct(guess)),
            SuspectAction::ClosedPort(port) => (Sign::PortScan, ThreatAttempt::Distinct(port)),
            SuspectAction::DeniedCommand(name) => {
                (Sign::DeniedCommands, ThreatAttempt::Distinct(name))
            }
            SuspectAction::DeniedConnection(to) => {
                (Sign::DeniedConnections, ThreatAttempt::Distinct(to))
            }
            SuspectAction::ForbiddenCalls(times) => {
                (Sign::ForbiddenCalls, ThreatAttempt::Times(times))
            }
            SuspectAction::BadBuffers(times) => (Sign::BadBuffers, ThreatAttempt::Times(times)),
            SuspectAction::MemoryTrap => (Sign::MemoryTraps, ThreatAttempt::Times(1)),
            SuspectAction::MiningProtocol => (Sign::MiningProtocol, ThreatAttempt::Times(1)),
            SuspectAction::Scan(count) => (Sign::OutgoingScan, ThreatAttempt::Times(count)),
            SuspectAction::Flood(per_s) => (Sign::OutgoingFlood, ThreatAttempt::Times(per_s)),
        };

        self.count(cx, at, sign, suspect, attempt);
        let node_wide = match sign {
            Sign::Guessing => Sign::Spraying,
            Sign::PortScan => Sign::SpreadScan,
            _ => return,
        };
        self.count(cx, at, node_wide, Suspect::Node, attempt);
    }

    fn on_operator(&mut self, at: Instant, suspect: &Suspect, key: Option<u32>) {
        if let Suspect::Address(address) = suspect {
            // Forgive the address's earlier failures, which were presumably typing errors.
            self.tallies[0].forget(suspect);
            self.operators.retain(|it| it.address != *address);
            if self.operators.len() == THREAT_OPERATORS_MAX {
                self.operators.remove(0);
            }
            self.operators.push(Operator {
                address: *address,
                at,
                key,
            });
        }
    }

    fn count(
        &mut self,
        cx: &mut KernelContext,
        at: Instant,
        sign: Sign,
        suspect: Suspect,
        attempt: ThreatAttempt,
    ) {
        let DetectionMethod::Tally(mut tolerance) = sign.detection_method() else {
            return;
        };
        if !sign.is_forgeable()
            && self
                .find_action(ThreatResponse::Monitor, &suspect)
                .is_some()
        {
            tolerance.limit = tolerance.limit.div_ceil(2);
        }
        let tallies = &mut self.tallies[usize::from(sign.is_forgeable())];
        if let Some(count) = tallies.add(at, sign, &suspect, attempt, tolerance) {
            self.on_finding(cx, at, sign, suspect, count.into());
        }
    }

    fn on_finding(
        &mut self,
        cx: &mut KernelContext,
        at: Instant,
        sign: Sign,
        suspect: Suspect,
        amount: u64,
    ) {
        // A scanner or a load generator does this on purpose, and its sign has no baseline that could learn that.
        if exemption(cx, sign, &suspect).is_some_and(|it| self.exemptions.contains(&it)) {
            return;
        }

        let mut recent = self
            .events
            .iter()
            .rev()
            .take_while(|it| at < it.at + DEDUPLICATION_WINDOW);
        // If a suspect continues after its response was undone, report a new event at once.
        let is_same = |it: &ThreatEvent| {
            let is_over =
                it.response.affects_suspect() && self.find_action(it.response, &suspect).is_none();
            it.sign == Some(sign) && it.suspect == suspect && !is_over
        };
        // A single scanner also raises the node-wide scan count, so do not report it again as a distributed scan.
        let explains =
            |it: &ThreatEvent| (sign, it.sign) == (Sign::SpreadScan, Some(Sign::PortScan));
        if recent.any(|it| is_same(it) || explains(it)) {
            return;
        }
        if sign == Sign::PortScan && self.scans.take(at, SCAN_SECONDS).is_err() {
            self.counters.unreported += 1;
            return;
        }

        let mut request = ThreatRequest {
            at,
            by: Subject::KERNEL,
            finding: Some((sign, amount)),
            suspect,
            response: sign.response(),
        };
        let allowed = self.check_automatic(cx, &request);
        let withheld = allowed.and_then(|()| self.apply(cx, &request)).err();
        if withheld.is_some() {
            request.response = ThreatResponse::Alert;
            self.counters.suppressed += u64::from(self.mode == ThreatMode::Respond);
        }

        self.counters.detected += 1;
        self.by_sign[sign as usize] += 1;
        self.record(cx, request, withheld);
    }

    /// The number that the next event gets.
    fn next_number(&self) -> u64 {
        self.events.back().map_or(1, |last| last.number + 1)
    }

    fn record(
        &mut self,
        cx: &mut KernelContext,
        request: ThreatRequest,
        withheld: Option<&'static str>,
    ) {
        let number = self.next_number();
        let response = request.response;
        request.audit(cx, number);

        let latency = cx.now().since(request.at);
        self.counters.alerts += u64::from(response != ThreatResponse::Log);
        self.counters.actions += u64::from(response.affects_suspect());
        self.slowest = self.slowest.max(request.finding.map(|_| latency));

        let level = match response {
            ThreatResponse::Log => Level::Info,
            _ => Level::Warn,
        };
        let text = format_args!("{}: {request}; see threat events", request.suspect);
        cx.write_log(level, "threat", text);

        if self.events.len() == THREAT_EVENTS_MAX {
            self.events.pop_front();
        }
        let sign = request.finding.map(|(sign, _)| sign);
        self.events.push_back(ThreatEvent {
            number,
            at: request.at,
            sign,
            exemption: sign.and_then(|it| exemption(cx, it, &request.suspect)),
            suspect: request.suspect,
            amount: request.finding.map_or(0, |(_, amount)| amount),
            response,
            withheld,
            latency,
            is_accepted: false,
        });
    }
}

/// Returns the text under which a scan or a flood of this suspect is accepted, or `None` for any other sign.
///
/// A container gets another name whenever it is replaced, so its service stands for it.
fn exemption(cx: &KernelContext, sign: Sign, suspect: &Suspect) -> Option<String> {
    if !sign.is_outgoing_attack() {
        return None;
    }
    let mut suspect = suspect.clone();
    if let Suspect::Container(name) = &mut suspect
        && let Some(container) = cx.get::<Containers>().table.get(name)
    {
        *name = container.lasting_name(cx.config.current());
    }
    Some(format!("{} {suspect}", sign.name()))
}

impl Subsystem for ThreatMonitor {
    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for action in self
            .actions
            .iter()
            .filter(|it| it.response.affects_suspect())
        {
            let response = action.response.name();
            let suspect = &action.suspect;
            visit(
                "threat status",
                format_args!("{response} {suspect} is in force"),
            );
        }
    }

    /// Runs after a tick's commands, and before the network transmits.
    fn send(&mut self, cx: &mut KernelContext) {
        while let Some(evidence) = cx.evidence.pop() {
            self.on_evidence(cx, evidence);
        }
        let now = cx.now();
        if self.expires_at.is_some_and(|at| at <= now) {
            self.expire(cx, now);
        }
        if !self.actions.is_empty()
            && self.directory_version != cx.get::<Network>().directory.version()
        {
            self.update_allow_list(cx);
        }
        if now >= self.sampled_at + PERIOD && self.mode != ThreatMode::Off {
            self.sample(cx, now);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if cx.evidence.is_empty() {
            self.expires_at
        } else {
            Some(Instant::ZERO)
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let tallies = self
            .tallies
            .iter()
            .map(SuspectTallies::used)
            .max()
            .unwrap_or(0);
        visit(&usage!(THREAT_EVENTS_MAX, used: self.events.len()).evicting());
        visit(&usage!(THREAT_ACTIONS_MAX, used: self.actions.len(), refused: self.actions_refused));
        visit(&usage!(THREAT_OPERATORS_MAX, used: self.operators.len()).evicting());
        visit(&usage!(THREAT_SUSPECTS_MAX, used: tallies).evicting());
        let evidence = &cx.evidence;
        visit(&usage!(EVIDENCE_MAX, used: evidence.len(), refused: evidence.lost).evicting());
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }
}

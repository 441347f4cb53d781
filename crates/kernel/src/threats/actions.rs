//! Applies and undoes threat responses, with limits that prevent abuse.

use super::{Lookup, THREAT_ACTIONS_MAX, ThreatMonitor};
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use rayos_anomaly::threat::{Sign, ThreatResponse};
use rayos_audit::{Kind, Level, TrailEvent, Verb};
use rayos_base::evidence::{Suspect, ThreatMode};
use rayos_base::machine::PowerAction;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::address::network_of;
use rayos_transport::PeerState;

/// How long a response against an address stays in force. It expires because the address may be reassigned, or the
/// detection may be wrong.
const ACTION_TTL: Duration = Duration::from_secs(600);
/// Grace period in which a shutdown can be undone.
const SHUTDOWN_AFTER: Duration = Duration::from_secs(10);
const OPERATOR_TTL: Duration = Duration::from_secs(7 * 86_400);
/// The initial rate limit of a throttle. It is halved each time that the throttle is applied again.
///
/// The unit is new connections per second for an address, and per cent of a core for a container.
const THROTTLE_INITIAL: u64 = 20;
const THROTTLE_MIN: u64 = 2;
const OPERATOR_ADDRESS: &str =
    "an operator has logged in from that address; block it with firewall add";

pub(super) struct ThreatRequest {
    pub at: Instant,
    pub by: Subject,
    /// The detected sign of attack and its measured amount; `None` for a manual response.
    pub finding: Option<(Sign, u64)>,
    pub suspect: Suspect,
    pub response: ThreatResponse,
}

impl fmt::Display for ThreatRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let response = self.response.name();
        match self.finding {
            Some((sign, amount)) => {
                write!(
                    f,
                    "{response} for {} ({amount} {})",
                    sign.name(),
                    sign.unit()
                )
            }
            None => write!(f, "{response} by hand"),
        }
    }
}

impl ThreatRequest {
    pub(super) fn audit(&self, cx: &mut KernelContext, number: u64) {
        let text = format_args!("threat {number}: {self}");
        audit(cx, self.by, Verb::Respond, &self.suspect, text);
    }
}

fn audit(
    cx: &mut KernelContext,
    by: Subject,
    verb: Verb,
    suspect: &Suspect,
    text: fmt::Arguments<'_>,
) {
    let event = TrailEvent::new(Kind::Security, verb, &suspect.to_string());
    let now = cx.now();
    let event = event
        .with_level(Level::Warning)
        .with_subject(by)
        .with_text(text);
    cx.get_mut::<Security>().audit.append(now, event);
}

/// A response that is in force.
pub(super) struct ThreatAction {
    /// The number of the action's latest event.
    pub number: u64,
    pub response: ThreatResponse,
    pub suspect: Suspect,
    /// When the action expires, or `None` if it lasts until it is undone.
    pub until: Option<Instant>,
    /// The rate limit, if the response is a throttle.
    pub rate: u64,
}

impl ThreatMonitor {
    pub(super) fn find_action(&self, response: ThreatResponse, suspect: &Suspect) -> Option<usize> {
        let mut all = self.actions.iter();
        all.position(|it| it.response == response && it.suspect == *suspect)
    }

    /// Addresses that are never blocked, each with the reason.
    pub(super) fn protected_addresses(&self, cx: &KernelContext) -> Vec<(IpAddr, &'static str)> {
        let now = cx.now();
        let operators = self
            .operators
            .iter()
            .filter(|it| now < it.at + OPERATOR_TTL);
        let operators = operators.map(|it| (it.address, OPERATOR_ADDRESS));
        let routes = cx.get::<Network>().stack().routes();
        let gateways = routes.filter_map(|it| Some((it.gateway?, "the address is a gateway")));
        let peers = cx.get::<Cluster>().peers();
        let peers = peers.filter(|it| matches!(it.state, PeerState::Joined | PeerState::Gone));
        let peers = peers.map(|it| (it.address.address, "the address is a node of the cluster"));
        let in_cluster = cx
            .get::<Network>()
            .directory
            .entries()
            .cluster_addresses
            .iter();
        let in_cluster = in_cluster.map(|it| (*it, "the address belongs to the cluster"));
        let all = operators.chain(gateways).chain(peers).chain(in_cluster);
        all.map(|(address, reason)| (network_of(address), reason))
            .collect()
    }

    fn check_address(&self, cx: &KernelContext, address: IpAddr) -> Result<(), &'static str> {
        let mut interfaces = cx.get::<Network>().stack().interfaces();
        // Truncating the IPv6 loopback address to its network prefix yields the unspecified address.
        if address.is_loopback()
            || address.is_unspecified()
            || interfaces.any(|(_, it)| it.has_address(address))
        {
            return Err("the address is this node's");
        }
        if matches!(address, IpAddr::V6(it) if it.is_unicast_link_local()) {
            return Err("all link-local hosts share one network; block one with firewall add");
        }
        let mut protected = self.protected_addresses(cx).into_iter();
        protected
            .find(|it| it.0 == address)
            .map_or(Ok(()), |(_, reason)| Err(reason))
    }

    /// Checks whether the response may be applied automatically.
    pub(super) fn check_automatic(
        &self,
        cx: &KernelContext,
        request: &ThreatRequest,
    ) -> Result<(), &'static str> {
        let response = request.response;
        let suspect = &request.suspect;
        // A spoofed port scan triggers `Monitor`, so give that response only a small share of the table.
        let capacity = match response {
            ThreatResponse::Log | ThreatResponse::Alert => return Ok(()),
            ThreatResponse::Monitor => THREAT_ACTIONS_MAX / 4,
            _ => THREAT_ACTIONS_MAX * 3 / 4,
        };
        if self.mode != ThreatMode::Respond {
            return Err("the mode is alert");
        }
        if self.actions.len() >= capacity && self.find_action(response, suspect).is_none() {
            return Err("too many responses are in force");
        }
        match (response, suspect) {
            (ThreatResponse::Quarantine | ThreatResponse::Kill, Suspect::Container(name))
                if cx.get::<Containers>().table.is_reachable(name) =>
            {
                Err("its clients may have caused it")
            }
            _ => Ok(()),
        }
    }

    /// Applies a response; the caller must then call `record`.
    pub(super) fn apply(
        &mut self,
        cx: &mut KernelContext,
        request: &ThreatRequest,
    ) -> Result<(), &'static str> {
        let response = request.response;
        let suspect = &request.suspect;
        if matches!(response, ThreatResponse::Log | ThreatResponse::Alert) {
            return Ok(());
        }

        let before = self.find_action(response, suspect);
        if before.is_none() && self.actions.len() == THREAT_ACTIONS_MAX {
            self.actions_refused += 1;
            return Err("too many responses are in force; undo one");
        }

        let halved = |index: usize| (self.actions[index].rate / 2).max(THROTTLE_MIN);
        let rate = before.map_or(THROTTLE_INITIAL, halved);
        let duration = match (response, suspect) {
            (ThreatResponse::Monitor, _) => Some(ACTION_TTL),
            (
                ThreatResponse::Throttle | ThreatResponse::Disconnect | ThreatResponse::Block,
                Suspect::Address(address),
            ) => {
                self.check_address(cx, *address)?;
                if response != ThreatResponse::Throttle {
                    cx.get_mut::<Network>().tcp_mut().kill_client(*address);
                }
                if response == ThreatResponse::Disconnect {
                    return Ok(());
                }
                Some(ACTION_TTL)
            }
            (ThreatResponse::LockDown, Suspect::Node) => Some(ACTION_TTL),
            (ThreatResponse::Shutdown, Suspect::Node) => Some(SHUTDOWN_AFTER),
            _ => {
                apply_to_workload(cx, request.by, response, suspect, Some(rate))?;
                None
            }
        };

        before.map(|index| self.actions.remove(index));
        self.actions.push(ThreatAction {
            number: self.next_number(),
            response,
            suspect: suspect.clone(),
            until: duration.map(|it| request.at + it),
            rate,
        });
        self.on_actions_changed(cx);
        Ok(())
    }

    /// Undoes a response, and accepts the suspect's current behaviour as normal. Returns the reason if a workload could
    /// not be restored.
    pub(super) fn undo(
        &mut self,
        cx: &mut KernelContext,
        by: Subject,
        number: u64,
    ) -> Result<Option<&'static str>, &'static str> {
        let index = self.actions.iter().position(|it| it.number == number);
        // A response gets a new number each time that it is applied. If `number` is an old one, find the response
        // through its event.
        let event = self.events.iter().find(|it| it.number == number);
        let index =
            index.or_else(|| event.and_then(|it| self.find_action(it.response, &it.suspect)));
        let index = index.ok_or("no response with that number is in force; see threat status")?;
        let ThreatAction {
            response, suspect, ..
        } = self.actions.remove(index);
        let is_workload = matches!(suspect, Suspect::Container(_) | Suspect::Machine(_));
        let error = if is_workload && response.affects_suspect() {
            apply_to_workload(cx, by, response, &suspect, None).err()
        } else {
            None
        };
        self.accept_as_normal(&suspect);
        self.on_actions_changed(cx);
        let text = format_args!("threat {number}: {} undone", response.name());
        audit(cx, by, Verb::Undo, &suspect, text);
        Ok(error)
    }

    /// Resets a suspect's counts, accepts its events, and restarts the learning period of its baselines.
    pub(super) fn accept_as_normal(&mut self, suspect: &Suspect) {
        self.tallies.iter_mut().for_each(|it| it.forget(suspect));
        for event in self.events.iter_mut().filter(|it| it.suspect == *suspect) {
            event.is_accepted = true;
        }
        for watch in &mut self.watches {
            // All clients share one baseline.
            let is_shared = watch.sign == Sign::Hoarding && matches!(suspect, Suspect::Address(_));
            if is_shared || watch.suspect == *suspect {
                watch.baseline.accept_as_normal();
            }
        }
    }

    #[cold]
    pub(super) fn expire(&mut self, cx: &mut KernelContext, now: Instant) {
        let is_over = |it: &mut ThreatAction| it.until.is_some_and(|until| until <= now);
        for action in self.actions.extract_if(.., is_over) {
            if action.response == ThreatResponse::Shutdown {
                cx.request_power_action(PowerAction::PowerOff);
                continue;
            }
            let text = format_args!(
                "threat {}: {} expired",
                action.number,
                action.response.name()
            );
            audit(cx, Subject::KERNEL, Verb::Undo, &action.suspect, text);
        }
        self.on_actions_changed(cx);
    }

    /// Updates the next expiry, and the firewall's blocked and throttled hosts.
    pub(super) fn on_actions_changed(&mut self, cx: &mut KernelContext) {
        self.expires_at = self.actions.iter().filter_map(|it| it.until).min();
        let hosts = self
            .actions
            .iter()
            .filter_map(|it| match (it.response, &it.suspect) {
                (ThreatResponse::Block, Suspect::Address(address)) => Some((*address, None)),
                (ThreatResponse::Throttle, Suspect::Address(address)) => {
                    Some((*address, Some(TokenBucket::new(it.rate, it.rate))))
                }
                _ => None,
            });
        let guard = &mut cx.get_mut::<Network>().firewall_mut().guard;
        guard.hosts = hosts.collect();
        self.update_allow_list(cx);
    }

    pub(super) fn update_allow_list(&mut self, cx: &mut KernelContext) {
        self.directory_version = cx.get::<Network>().directory.version();
        let is_closed = |it: &ThreatAction| {
            matches!(
                it.response,
                ThreatResponse::LockDown | ThreatResponse::Shutdown
            )
        };
        let only = self.actions.iter().any(is_closed).then(|| {
            let protected = self.protected_addresses(cx).into_iter();
            protected.map(|(address, _)| address).collect()
        });
        cx.get_mut::<Network>().firewall_mut().guard.allow_list = only;
    }
}

/// Applies a response to a workload, or reverts it if `rate` is `None`.
fn apply_to_workload(
    cx: &mut KernelContext,
    by: Subject,
    response: ThreatResponse,
    suspect: &Suspect,
    rate: Option<u64>,
) -> Result<(), &'static str> {
    let now = cx.now();
    let is_on = rate.is_some();
    match (response, suspect) {
        (ThreatResponse::Throttle, Suspect::Container(name)) => {
            cx.get_mut::<Containers>().table.cap_cpu(name, rate)
        }
        (ThreatResponse::Quarantine, Suspect::Container(name)) => {
            cx.get_mut::<Containers>().table.set_paused(name, is_on)
        }
        (ThreatResponse::Kill, Suspect::Container(name)) => cx
            .get_mut::<Containers>()
            .table
            .set_stopped(now, name, is_on),
        (ThreatResponse::Quarantine, Suspect::Machine(name)) => {
            cx.get_mut::<Guests>().set_paused(name, is_on)
        }
        (ThreatResponse::Kill, Suspect::Machine(name)) => {
            cx.get_mut::<Guests>().set_stopped(by, name, is_on)
        }
        _ => Err("that response does not apply to that target; see help threat"),
    }
}

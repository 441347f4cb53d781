//! Reports packets to closed ports and blocks hosts temporarily.
//!
//! Only new inbound traffic is checked. Outbound connections, such as to a name server or backend, are never affected.
//! `threats` bounds the number of hosts.

use crate::conntrack::is_initial_syn;
use crate::decision::VerdictReason;
use crate::is_multicast_or_broadcast;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::evidence::{EVIDENCE_MAX, EvidenceQueue, Suspect, SuspectAction};
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::address::network_of;
use rayos_socket::packet::{Direction, EPHEMERAL_PORT_FIRST, PacketInfo, protocol};

/// Packets above this rate are counted but not reported individually.
const REPORTS_PER_S: u64 = 500;

pub struct ThreatGuard {
    pub evidence: EvidenceQueue,
    reports: TokenBucket,
    /// The restricted hosts, each with a rate limit for new connections. A limit of `None` forbids all new connections.
    pub hosts: Vec<(IpAddr, Option<TokenBucket>)>,
    /// The only hosts that may open connections during a lock-down. `None` if there is no lock-down.
    pub allow_list: Option<Vec<IpAddr>>,
    /// Number of packets dropped.
    pub dropped: u64,
}

impl ThreatGuard {
    pub(crate) fn new() -> Self {
        Self {
            evidence: EvidenceQueue::default(),
            reports: TokenBucket::new(REPORTS_PER_S, EVIDENCE_MAX as u64 / 4),
            hosts: Vec::new(),
            allow_list: None,
            dropped: 0,
        }
    }

    /// Whether to drop a packet that belongs to no flow. `reason` is why the rules or the default policy reached their
    /// verdict.
    #[inline]
    pub(crate) fn should_drop(
        &mut self,
        now: Instant,
        facts: &PacketInfo,
        reason: VerdictReason,
    ) -> bool {
        match reason {
            VerdictReason::ClosedPort => self.report(now, facts),
            VerdictReason::OpenPort | VerdictReason::Rule(_)
                if !self.hosts.is_empty() || self.allow_list.is_some() =>
            {
                let is_barred = self.is_barred(now, facts);
                self.dropped += u64::from(is_barred);
                return is_barred;
            }
            _ => {}
        }
        false
    }

    /// Whether to refuse a new TCP connection. UDP is exempt: discovery needs it, and UDP services check keys.
    fn is_barred(&mut self, now: Instant, facts: &PacketInfo) -> bool {
        if facts.direction == Direction::Out || !is_initial_syn(facts) || facts.source.is_loopback()
        {
            return false;
        }
        self.bars_source(now, facts.source)
    }

    /// Whether the host is blocked, or opens connections faster than it may.
    pub fn bars_source(&mut self, now: Instant, source: IpAddr) -> bool {
        let source = network_of(source);
        if self.is_blocked(source) {
            return true;
        }
        let mut limits = self.hosts.iter_mut().filter(|(host, _)| *host == source);
        limits.any(|(_, rate)| rate.as_mut().is_some_and(|it| it.take(now, 1).is_err()))
    }

    /// Whether the host is blocked, or excluded by a lock-down. QUIC calls this because the firewall cannot recognise
    /// new QUIC connections.
    pub fn is_blocked(&self, source: IpAddr) -> bool {
        let host = network_of(source);
        let is_outside = self
            .allow_list
            .as_ref()
            .is_some_and(|it| !it.contains(&host));
        let mut limits = self.hosts.iter();
        !source.is_loopback() && (is_outside || limits.any(|it| it.0 == host && it.1.is_none()))
    }

    #[cold]
    fn report(&mut self, now: Instant, facts: &PacketInfo) {
        let has_ports = matches!(facts.protocol, protocol::TCP | protocol::UDP);
        // Late replies and traceroute probes arrive at ephemeral ports.
        let is_request = is_initial_syn(facts) || facts.destination_port < EPHEMERAL_PORT_FIRST;
        if has_ports
            && is_request
            && !is_multicast_or_broadcast(facts.destination)
            && self.reports.take(now, 1).is_ok()
        {
            let port = u32::from(facts.protocol) << 16 | u32::from(facts.destination_port);
            let source = Suspect::Address(network_of(facts.source));
            self.evidence
                .push(now, source, SuspectAction::ClosedPort(port));
        }
    }
}

//! Invariants of a DHCP client, whatever its servers do.

use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{DhcpMessage, DhcpMessageType, DhcpOutput, Lease, LeaseTimes};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Unanswered ARP probes required before an address is used.
const PROBES: u32 = 3;

/// Observes one client and panics if it violates an invariant.
#[derive(Default)]
pub struct Checker {
    pub configured: Option<Lease>,
    pub link_local: Option<Ipv4Addr>,
    /// Number of probes sent for each candidate address.
    probed: BTreeMap<Ipv4Addr, u32>,
    last_search: Option<Sent>,
    /// Leases taken into use, renewals with changed settings included.
    pub configurations: u64,
    pub declines: u64,
    pub sent: Vec<(Instant, DhcpMessage)>,
}

/// The newest DISCOVER or REQUEST of an exchange, and how often it was sent.
struct Sent {
    kind: DhcpMessageType,
    transaction: u32,
    at: Instant,
    times: u32,
}

impl Checker {
    /// Records that another host uses the address.
    pub fn on_conflict(&mut self, address: Ipv4Addr) {
        // Probing must start again.
        self.probed.remove(&address);
    }

    pub fn on_output(&mut self, now: Instant, output: &DhcpOutput) {
        match output {
            DhcpOutput::SendDatagram {
                source,
                destination,
                repr,
            } => self.on_sent(now, *source, *destination, repr),
            DhcpOutput::ArpProbe { address } => self.on_probe(*address),
            DhcpOutput::ArpAnnounce { address } => {
                let lease = self.configured.as_ref().map(|lease| lease.address);
                let own = [lease, self.link_local];
                assert!(
                    own.contains(&Some(*address)),
                    "{address} is announced and not in use"
                );
            }
            DhcpOutput::Configure(lease) => self.on_configured(lease),
            DhcpOutput::ConfigureLinkLocal { address } => {
                assert!(
                    self.configured.is_none(),
                    "a link-local address beside a leased one"
                );
                self.assert_probed(*address);
                self.link_local = Some(*address);
            }
            DhcpOutput::Deconfigure { address } => self.on_deconfigured(*address),
            DhcpOutput::Informed(_) => {}
        }
    }

    /// Checks after every step that the lease in use was announced and has not expired.
    pub fn on_step_done(&mut self, now: Instant, lease: Option<&Lease>) {
        let address = |lease: Option<&Lease>| lease.map(|lease| lease.address);
        assert_eq!(address(lease), address(self.configured.as_ref()));
        if let Some(lease) = lease {
            assert_in_order(&lease.times);
            assert!(
                !lease.times.is_expired(now),
                "a lease in use is over: {lease:?} at {now}"
            );
        }
        self.configured = lease.cloned();
    }

    fn on_configured(&mut self, lease: &Lease) {
        assert!(
            self.link_local.is_none(),
            "a leased address beside a link-local one"
        );
        match &self.configured {
            Some(before) => assert_eq!(before.address, lease.address, "two addresses at once"),
            None => self.assert_probed(lease.address),
        }
        self.configured = Some(lease.clone());
        self.configurations += 1;
    }

    fn on_deconfigured(&mut self, address: Ipv4Addr) {
        if self.link_local == Some(address) {
            self.link_local = None;
        } else {
            let lease = self.configured.take();
            let lease = lease.map(|lease| lease.address);
            assert_eq!(
                lease,
                Some(address),
                "an address is given up that was not in use"
            );
        }
        self.probed.remove(&address);
    }

    fn on_probe(&mut self, address: Ipv4Addr) {
        *self.probed.entry(address).or_default() += 1;
    }

    fn assert_probed(&mut self, address: Ipv4Addr) {
        let times = self.probed.remove(&address).unwrap_or_default();
        assert!(
            times >= PROBES,
            "{address} is used after {times} silent probes"
        );
    }

    fn on_sent(
        &mut self,
        now: Instant,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        repr: &DhcpMessage,
    ) {
        self.sent.push((now, repr.clone()));
        let is_unaddressed = repr.client_address.is_unspecified();
        assert_eq!(source, repr.client_address, "source and ciaddr differ");
        match repr.kind {
            DhcpMessageType::Discover => {
                assert!(is_unaddressed && destination.is_broadcast());
                self.on_search(now, repr);
            }
            DhcpMessageType::Request if is_unaddressed => {
                assert!(repr.requested_address.is_some() && destination.is_broadcast());
                if repr.server.is_some() {
                    self.on_search(now, repr);
                }
            }
            DhcpMessageType::Request => {
                assert!(repr.requested_address.is_none() && repr.server.is_none());
                assert!(self.configured.is_some(), "a renewal of nothing");
            }
            DhcpMessageType::Decline => {
                assert!(is_unaddressed && destination.is_broadcast());
                assert!(repr.requested_address.is_some() && repr.server.is_some());
                assert!(
                    self.configured.is_none(),
                    "an address is declined and in use"
                );
                self.declines += 1;
                self.last_search = None;
            }
            DhcpMessageType::Release => {
                assert!(!is_unaddressed && repr.server == Some(destination));
            }
            DhcpMessageType::Inform => assert!(!is_unaddressed && repr.lease_seconds.is_none()),
            kind => panic!("a client sent {}", kind.name()),
        }
    }

    /// Checks that the transaction ID stays the same from DISCOVER to REQUEST, and that retransmissions back off by 4,
    /// 8, 16, 32 and 64 s (+-1 s).
    fn on_search(&mut self, now: Instant, repr: &DhcpMessage) {
        let (kind, transaction) = (repr.kind, repr.transaction);
        let mut times = 1;
        match &self.last_search {
            Some(last) if (last.kind, last.transaction) == (kind, transaction) => {
                let wait = now.since(last.at);
                let usual = 4u64 << (last.times - 1).min(4);
                let min = Duration::from_secs(usual - 1);
                // At most one tick late.
                let max = Duration::from_millis(1000 * (usual + 1) + 1);
                assert!(min <= wait && wait <= max, "{usual} s were {wait}");
                times = last.times + 1;
            }
            Some(last) if kind == DhcpMessageType::Request => {
                assert_eq!(
                    last.transaction, transaction,
                    "two transactions in one exchange"
                );
            }
            _ => assert_eq!(
                kind,
                DhcpMessageType::Discover,
                "a request before any discover"
            ),
        }
        self.last_search = Some(Sent {
            kind,
            transaction,
            at: now,
            times,
        });
    }
}

fn assert_in_order(times: &LeaseTimes) {
    assert!(times.renew <= times.rebind && times.rebind <= times.expire);
    assert!(times.renew.is_none_or(|renew| times.obtained < renew));
}

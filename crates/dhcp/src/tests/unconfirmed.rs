//! Leases that outlast a lost link, a boot, their expiry or a NAK.

use crate::*;
use DhcpMessageType::{Ack, Discover, Nak, Offer, Request};
use rayos_base::time::Instant;
use std::vec::Vec;

const OWN: [u8; 6] = [2, 0, 0, 0, 0, 1];
const SERVER: DhcpSource = DhcpSource {
    hardware_address: [2, 0, 0, 0, 0, 9],
    address: Ipv4Addr::new(10, 0, 0, 1),
};
const OLD: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 20);
const NEW: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 40);

struct Rig {
    client: DhcpClient,
    now: Instant,
    /// The address that the client's outputs have given the interface.
    address: Option<Ipv4Addr>,
    probe_count: usize,
    sent: Vec<DhcpMessage>,
}

impl Rig {
    fn boot(hardware_address: [u8; 6]) -> Self {
        let identity = DhcpIdentity::new(hardware_address, hardware_address, 0, "");
        let mut rig = Self {
            client: DhcpClient::new(identity, 1),
            now: Instant::ZERO,
            address: None,
            probe_count: 0,
            sent: Vec::new(),
        };
        let previous_address = None;
        rig.step(DhcpInput::Start { previous_address });
        rig.step(DhcpInput::LinkUp);
        rig
    }

    /// A client that has leased `OLD` for an hour.
    fn bound() -> Self {
        let mut rig = Self::boot(OWN);
        rig.reply(Offer, OLD);
        rig.reply(Ack, OLD);
        rig.wait(1);
        assert_eq!(rig.address, Some(OLD));
        rig
    }

    fn step(&mut self, input: DhcpInput<'_>) {
        let mut out = DhcpOutputs::new();
        self.client.step(self.now, input, &mut out);
        while let Some(output) = out.pop() {
            match output {
                DhcpOutput::Configure(lease) => self.address = Some(lease.address),
                DhcpOutput::ConfigureLinkLocal { address } => self.address = Some(address),
                DhcpOutput::Deconfigure { address } => {
                    assert_eq!(self.address.take(), Some(address));
                }
                DhcpOutput::ArpProbe { .. } => self.probe_count += 1,
                DhcpOutput::SendDatagram { repr, .. } => self.sent.push(repr),
                _ => {}
            }
        }
    }

    fn reply(&mut self, kind: DhcpMessageType, address: Ipv4Addr) {
        let transaction = self.client.view().transaction.unwrap();
        let mut message = DhcpMessage::new(kind, transaction, OWN);
        message.your_address = address;
        message.server = Some(SERVER.address);
        message.lease_seconds = Some(3600);
        message.parameters.subnet_mask = Some(Ipv4Addr::new(255, 255, 255, 0));
        message.parameters.routers.push(SERVER.address).unwrap();
        self.step(DhcpInput::Datagram {
            bytes: &super::wire::emitted(&message),
            sender: SERVER,
        });
    }

    /// Runs the timers, and returns each address that the interface has had.
    fn wait(&mut self, seconds: u64) -> Vec<Option<Ipv4Addr>> {
        let end = self.now + Duration::from_secs(seconds);
        let mut addresses = std::vec![self.address];
        while let Some(at) = self.client.next_deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.step(DhcpInput::Timer);
            addresses.push(self.address);
        }
        self.now = end;
        addresses.dedup();
        addresses
    }

    /// Another host uses `OLD`.
    fn claim(&mut self) {
        self.step(DhcpInput::ArpSeen {
            sender_mac: [4; 6],
            sender_ip: OLD,
            target_ip: OLD,
        });
    }

    /// Gives a new client the lease of this one, after it has been off for `seconds`.
    fn reboot(&self, hardware_address: [u8; 6], seconds: u64) -> Self {
        let saved = &self.client.view().lease.unwrap().to_saved(OWN).unwrap();
        let age = Duration::from_secs(seconds);
        let mut rig = Self::boot(hardware_address);
        rig.step(DhcpInput::Restore { saved, age });
        rig
    }

    fn flap_link(&mut self) {
        self.step(DhcpInput::LinkDown);
        self.wait(90);
        self.step(DhcpInput::LinkUp);
    }
}

#[test]
fn a_lease_outlasts_the_link_and_is_confirmed_by_a_late_server() {
    let mut rig = Rig::bound();
    rig.flap_link();
    assert_eq!(rig.wait(600), [Some(OLD)]);
    rig.reply(Offer, OLD);
    rig.reply(Ack, OLD);
    assert_eq!(rig.client.view().state, "bound");
    assert_eq!(rig.wait(3500), [Some(OLD)]);
}

#[test]
fn an_expired_lease_is_probed_and_stays_in_use_until_a_server_answers() {
    for (is_link_lost, offered) in [(false, OLD), (true, NEW)] {
        let mut rig = Rig::bound();
        rig.probe_count = 0;
        if is_link_lost {
            rig.step(DhcpInput::LinkDown);
            assert_eq!(rig.wait(7200), [Some(OLD)]);
            rig.step(DhcpInput::LinkUp);
        }
        assert_eq!(rig.wait(7200), [Some(OLD)]);
        assert!(rig.client.view().is_lease_expired);
        assert_eq!(rig.probe_count, 1);

        rig.reply(Offer, offered);
        rig.reply(Ack, offered);
        assert!(!rig.wait(1).contains(&None));
        assert_eq!(rig.address, Some(offered));
        assert!(!rig.client.view().is_lease_expired);
    }
}

#[test]
fn an_expired_lease_is_requested_before_each_discover() {
    let mut rig = Rig::bound();
    rig.wait(3600);
    rig.sent.clear();
    rig.wait(600);

    assert!(!rig.sent.is_empty());
    for pair in rig.sent.chunks(2) {
        assert_eq!((pair[0].kind, pair[1].kind), (Request, Discover));
        assert_eq!(
            (pair[0].requested_address, pair[0].server),
            (Some(OLD), None)
        );
    }

    rig.reply(Ack, OLD);
    assert_eq!(rig.client.view().state, "bound");
    assert_eq!(rig.wait(60), [Some(OLD)]);
}

#[test]
fn an_expired_lease_yields_to_another_host_and_to_a_refusal() {
    for is_claimed in [false, true] {
        let mut rig = Rig::bound();
        rig.wait(7200);
        if is_claimed {
            rig.claim();
        } else {
            rig.flap_link();
            rig.reply(Nak, OLD);
            assert_eq!(rig.wait(29), [Some(OLD)]);
            rig.wait(1);
        }
        assert_eq!(rig.address, None);
        rig.wait(7);
        assert!(rig.address.unwrap().is_link_local());
    }
}

#[test]
fn a_link_local_address_outlasts_the_link() {
    let mut rig = Rig::boot(OWN);
    rig.wait(60);
    let address = rig.address.unwrap();
    rig.flap_link();
    assert_eq!(rig.wait(120), [Some(address)]);
}

#[test]
fn a_refused_address_is_replaced_without_a_gap() {
    let mut rig = Rig::bound();
    rig.flap_link();
    rig.reply(Nak, OLD);
    assert_eq!(rig.wait(3), [Some(OLD)]);
    rig.reply(Offer, NEW);
    rig.reply(Ack, NEW);
    assert_eq!(rig.wait(60), [Some(OLD), Some(NEW)]);
}

#[test]
fn a_refused_address_ends_soon_and_is_not_defended() {
    for is_claimed in [false, true] {
        let mut rig = Rig::bound();
        rig.wait(60);
        rig.step(DhcpInput::Renew);
        rig.reply(Nak, OLD);
        if is_claimed {
            rig.claim();
        } else {
            rig.wait(30);
        }
        assert_eq!(rig.address, None);
    }
}

#[test]
fn a_saved_lease_is_used_at_once_for_the_time_that_is_left() {
    let before = Rig::bound();
    assert_eq!(before.reboot([2; 6], 0).address, None);

    let mut rig = before.reboot(OWN, 3000);
    let lease = rig.client.view().lease.unwrap();
    assert!(lease.has_same_config(before.client.view().lease.unwrap()));
    assert_eq!(rig.wait(599), [Some(OLD)]);
    assert!(!rig.client.view().is_lease_expired);
    rig.wait(1);
    assert!(rig.client.view().is_lease_expired);
}

#[test]
fn a_lease_that_has_expired_in_a_power_cut_is_used_after_three_probes_on_a_link() {
    let mut rig = Rig::bound();
    // The second boot finds what the first has saved.
    for seconds in [86_400, 0] {
        rig = rig.reboot(OWN, seconds);
        rig.flap_link();
        assert_eq!((rig.address, rig.probe_count), (None, 0));
        assert_eq!(rig.wait(7), [None, Some(OLD)]);
        assert_eq!(rig.probe_count, 3);
        assert_eq!(rig.wait(600), [Some(OLD)]);
    }

    rig = rig.reboot(OWN, 0);
    rig.wait(2);
    rig.claim();
    assert!(!rig.wait(600).contains(&Some(OLD)));
}

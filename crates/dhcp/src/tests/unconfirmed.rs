//! Leases that outlast a lost link, a boot or a NAK.

use crate::*;
use DhcpMessageType::{Ack, Nak, Offer};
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
}

impl Rig {
    fn boot(hardware_address: [u8; 6]) -> Self {
        let identity = DhcpIdentity::new(hardware_address, hardware_address, 0, "");
        let mut rig = Self {
            client: DhcpClient::new(identity, 1),
            now: Instant::ZERO,
            address: None,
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
fn a_lease_expires_while_the_link_is_down() {
    let mut rig = Rig::bound();
    rig.step(DhcpInput::LinkDown);
    assert_eq!(rig.wait(3600), [Some(OLD), None]);
}

#[test]
fn an_expired_lease_is_soon_followed_by_a_link_local_address() {
    for (is_link_lost, down_secs) in [(false, 0), (true, 0), (true, 3599)] {
        let mut rig = Rig::bound();
        if is_link_lost {
            rig.step(DhcpInput::LinkDown);
            rig.wait(down_secs);
            rig.step(DhcpInput::LinkUp);
        }
        rig.wait(3599 - down_secs);
        assert_eq!(rig.address, None);
        rig.wait(7);
        assert!(rig.address.unwrap().is_link_local());

        rig.wait(10);
        rig.reply(Offer, OLD);
        rig.reply(Ack, OLD);
        rig.wait(1);
        assert_eq!(rig.address, Some(OLD));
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
            rig.step(DhcpInput::ArpSeen {
                sender_mac: [4; 6],
                sender_ip: OLD,
                target_ip: OLD,
            });
        } else {
            rig.wait(30);
        }
        assert_eq!(rig.address, None);
    }
}

#[test]
fn a_saved_lease_is_used_at_once_for_the_time_that_is_left() {
    let before = Rig::bound().client.view().lease.unwrap().clone();
    let saved = &before.to_saved(OWN).unwrap();
    let restored = |hardware_address, seconds| {
        let mut rig = Rig::boot(hardware_address);
        let age = Duration::from_secs(seconds);
        rig.step(DhcpInput::Restore { saved, age });
        rig
    };
    assert_eq!(restored(OWN, 3600).address, None);
    assert_eq!(restored([2; 6], 0).address, None);

    let mut rig = restored(OWN, 3000);
    assert!(rig.client.view().lease.unwrap().has_same_config(&before));
    assert_eq!(rig.wait(599), [Some(OLD)]);
    assert_eq!(rig.wait(1), [Some(OLD), None]);
}

//! Frame delivery between bridged VMs, the node and the wire.

use super::{OWN_MAC, PEER_MAC, Rig};
use crate::vm_nics::VM_RECEIVE_FRAMES_MAX;
use std::vec::Vec;

const ONE: [u8; 6] = [2, 0, 0, 0, 0, 1];
const TWO: [u8; 6] = [2, 0, 0, 0, 0, 2];
const ALL: [u8; 6] = [0xff; 6];

fn frame(to: [u8; 6], from: [u8; 6]) -> Vec<u8> {
    [&to[..], &from, &[0x88, 0xb5], &[7; 50]].concat()
}

fn rig() -> Rig {
    let mut rig = Rig::new();
    rig.stack.vm_nics.attach(&rig.links, "eth0", ONE).unwrap();
    rig.stack.vm_nics.attach(&rig.links, "eth0", TWO).unwrap();
    rig
}

fn send(rig: &mut Rig, frame: &[u8]) -> Vec<Vec<u8>> {
    rig.rx().send_from_vm(frame, Default::default(), |_, _| {
        panic!("there is no virtual network")
    });
    rig.take_sent()
}

fn waiting(rig: &mut Rig, mac: [u8; 6]) -> usize {
    core::iter::from_fn(|| rig.stack.vm_nics.take_frame(mac)).count()
}

/// Frames dropped because a VM's queue was full.
fn dropped(rig: &Rig) -> u64 {
    let mut dropped = 0;
    rig.stack.visit_usages(&mut |usage| {
        if usage.name == "VM_RECEIVE_FRAMES_MAX" {
            dropped = usage.refused.unwrap_or(0);
        }
    });
    dropped
}

#[test]
fn frames_are_delivered_by_destination_address() {
    let mut rig = rig();
    assert_eq!(
        send(&mut rig, &frame(PEER_MAC, ONE)),
        [frame(PEER_MAC, ONE)]
    );
    assert!(send(&mut rig, &frame(TWO, ONE)).is_empty());
    assert!(send(&mut rig, &frame(OWN_MAC, ONE)).is_empty());
    assert_eq!((waiting(&mut rig, ONE), waiting(&mut rig, TWO)), (0, 1));
    assert_eq!(send(&mut rig, &frame(ALL, ONE)), [frame(ALL, ONE)]);
    rig.inject(&frame(ONE, PEER_MAC));
    rig.inject(&frame(ALL, PEER_MAC));
    assert_eq!((waiting(&mut rig, ONE), waiting(&mut rig, TWO)), (2, 2));
}

#[test]
fn spoofed_frames_are_dropped_and_queues_are_bounded() {
    let mut rig = rig();
    for from in [PEER_MAC, OWN_MAC, [3; 6]] {
        assert!(send(&mut rig, &frame(PEER_MAC, from)).is_empty());
    }
    assert!(send(&mut rig, &[1, 2, 3]).is_empty());
    for _ in 0..VM_RECEIVE_FRAMES_MAX + 5 {
        rig.inject(&frame(ONE, PEER_MAC));
    }
    assert_eq!(waiting(&mut rig, ONE), VM_RECEIVE_FRAMES_MAX);
    assert_eq!(dropped(&rig), 5);
    rig.stack.vm_nics.detach(ONE);
    assert!(send(&mut rig, &frame(PEER_MAC, ONE)).is_empty());
    assert!(rig.stack.vm_nics.attach(&rig.links, "eth9", ONE).is_err());
}

//! Bridges the NICs of virtual machines to the node's ports.
//!
//! Limits: `VM_INTERFACES_MAX` VM NICs, with `VM_RECEIVE_FRAMES_MAX` queued frames each; further frames are dropped and
//! counted.

use super::interface::NicLinks;
use super::nics::NIC_COUNT;
use super::rx::Rx;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::network_port::{ChecksumStatus, Frame, NetworkPort, Offload};
use rayos_socket::packet_buffer::{PacketBuffer, VmFrame};
use smoltcp::wire::{EthernetAddress, EthernetFrame};

limits! {
    /// The maximum number of virtual machines with a network card.
    VM_INTERFACES_MAX = 64;
    /// The maximum number of received frames queued for each virtual machine.
    VM_RECEIVE_FRAMES_MAX = 256;
}

/// The maximum number of bytes in a VM's receive queue. A single coalesced segment can take 64 KiB.
pub const VM_QUEUE_BYTES_MAX: usize = 1 << 20;
const ADDRESSES_BYTES: usize = 12;
const VLAN_TYPE: [u8; 2] = [0x81, 0];
const VLAN_TAG_BYTES: usize = 4;

struct VmNic {
    port: usize,
    /// Whether `port` changes with the uplink.
    follows_uplink: bool,
    mac: EthernetAddress,
    inbox: VecDeque<VmFrame>,
    inbox_bytes: usize,
}

impl VmNic {
    fn enqueue(&mut self, bytes: impl Into<Vec<u8>>, offload: Offload) -> Option<()> {
        if self.inbox.len() >= VM_RECEIVE_FRAMES_MAX || self.inbox_bytes > VM_QUEUE_BYTES_MAX {
            return None;
        }
        let bytes: Vec<u8> = bytes.into();
        self.inbox_bytes += bytes.len();
        self.inbox.push_back(VmFrame { bytes, offload });
        Some(())
    }
}

/// A further MAC address of a VM, which is bridged to the uplink. The VM sends and receives its frames with a VLAN tag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VlanLink {
    pub mac: [u8; 6],
    /// The MAC address of the VM's NIC.
    pub card: [u8; 6],
    pub vlan: u16,
}

impl VlanLink {
    fn tag(&self) -> [u8; VLAN_TAG_BYTES] {
        let [high, low] = self.vlan.to_be_bytes();
        [VLAN_TYPE[0], VLAN_TYPE[1], high, low]
    }

    fn add_tag(&self, bytes: &[u8], mut offload: Offload) -> VmFrame {
        const SHIFT: u16 = VLAN_TAG_BYTES as u16;
        match &mut offload {
            Offload::None => {}
            Offload::Checksum { start, .. } => *start += SHIFT,
            Offload::Segments {
                start,
                headers_bytes,
                ..
            } => {
                *start += SHIFT;
                *headers_bytes += SHIFT;
            }
        }
        let (addresses, rest) = bytes.split_at(ADDRESSES_BYTES);
        let bytes = [addresses, &self.tag(), rest].concat();
        VmFrame { bytes, offload }
    }

    /// Returns the frame without its tag, if it has this link's tag and source address.
    pub fn remove_tag(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (addresses, rest) = bytes.split_at_checked(ADDRESSES_BYTES)?;
        let rest = rest.strip_prefix(&self.tag())?;
        addresses
            .ends_with(&self.mac)
            .then(|| [addresses, rest].concat())
    }
}

pub fn has_vlan_tag(frame: &[u8]) -> bool {
    frame
        .get(ADDRESSES_BYTES..)
        .is_some_and(|it| it.starts_with(&VLAN_TYPE))
}

#[derive(Default)]
pub struct VmNics {
    entries: Vec<VmNic>,
    pub vlan_links: Vec<VlanLink>,
    /// The port of `vlan_links`.
    uplink_port: Option<usize>,
    refused: u64,
    dropped: u64,
}

impl VmNics {
    pub fn add(&mut self, port: usize, mac: [u8; 6]) -> Result<(), &'static str> {
        if self.entries.len() == VM_INTERFACES_MAX {
            self.refused += 1;
            return Err("too many virtual machines have a network card; see limits");
        }
        self.entries.push(VmNic {
            port,
            follows_uplink: false,
            mac: EthernetAddress(mac),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
        });
        Ok(())
    }

    /// Queues a frame for the VMs that it is addressed to; returns true if it was unicast to one of them.
    pub fn deliver(&mut self, port: usize, bytes: &[u8], offload: Offload) -> bool {
        let Ok(frame) = EthernetFrame::new_checked(bytes) else {
            return false;
        };
        let to = frame.dst_addr();
        let from = frame.src_addr();
        let is_multicast = to.is_multicast();
        let mut is_consumed = false;
        for vm_nic in self.entries.iter_mut().filter(|it| it.port == port) {
            if vm_nic.mac == from || !is_multicast && vm_nic.mac != to {
                continue;
            }
            is_consumed |= !is_multicast;
            if vm_nic.enqueue(bytes, offload).is_none() {
                self.dropped += 1;
            }
        }

        if self.uplink_port != Some(port) {
            return is_consumed;
        }
        for index in 0..self.vlan_links.len() {
            let link = self.vlan_links[index];
            if link.mac != from.0 && (is_multicast || link.mac == to.0) {
                is_consumed |= !is_multicast;
                self.push_frame(link.card, link.add_tag(bytes, offload));
            }
        }
        is_consumed
    }

    /// Queues a frame for one VM; `None` if the VM is unknown or its queue is full.
    pub fn deliver_to(&mut self, mac: [u8; 6], frame: &Frame) -> Option<()> {
        let bytes = frame.bytes().to_vec();
        let offload = frame.pending;
        self.push_frame(mac, VmFrame { bytes, offload })
    }

    /// Like `deliver_to`, without a copy.
    pub fn push_frame(&mut self, mac: [u8; 6], frame: VmFrame) -> Option<()> {
        let vm_nic = self.entries.iter_mut().find(|it| it.mac.0 == mac)?;
        let queued = vm_nic.enqueue(frame.bytes, frame.offload);
        if queued.is_none() {
            self.dropped += 1;
        }
        queued
    }

    pub fn any_on_port(&self, port: usize) -> bool {
        self.entries.iter().any(|it| it.port == port)
            || self.uplink_port == Some(port) && !self.vlan_links.is_empty()
    }

    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(VM_INTERFACES_MAX, used: self.entries.len(), refused: self.refused));
        let longest = self.entries.iter().map(|it| it.inbox.len()).max();
        visit(&usage!(
            VM_RECEIVE_FRAMES_MAX, used: longest.unwrap_or(0), refused: self.dropped
        ));
    }

    /// Bridges a VM NIC to the named port.
    pub fn attach(
        &mut self,
        links: &NicLinks,
        port: &str,
        mac: [u8; 6],
    ) -> Result<(), &'static str> {
        let named = |index: &usize| links.nic_states[*index].is_some_and(|it| it.name == port);
        let port = (0..NIC_COUNT).find(named);
        let port = port.ok_or("no network port has that name; see net interfaces")?;
        self.add(port, mac)
    }

    /// Bridges a VM NIC to the uplink, which is now `port`.
    pub fn attach_to_uplink(&mut self, port: usize, mac: [u8; 6]) -> Result<(), &'static str> {
        self.add(port, mac)?;
        if let Some(added) = self.entries.last_mut() {
            added.follows_uplink = true;
        }
        Ok(())
    }

    pub(super) fn follow_uplink(&mut self, port: usize) {
        self.uplink_port = Some(port);
        for vm_nic in self.entries.iter_mut().filter(|it| it.follows_uplink) {
            vm_nic.port = port;
        }
    }

    pub fn detach(&mut self, mac: [u8; 6]) {
        self.entries.retain(|it| it.mac.0 != mac);
    }

    /// Dequeues the oldest frame for a VM.
    pub fn take_frame(&mut self, mac: [u8; 6]) -> Option<VmFrame> {
        let mut vm_nics = self.entries.iter_mut();
        let vm_nic = vm_nics.find(|it| it.mac.0 == mac)?;
        let delivery = vm_nic.inbox.pop_front()?;
        vm_nic.inbox_bytes -= delivery.bytes.len();
        Some(delivery)
    }

    /// The largest TSO frame that a VM may send; 0 if its port has no TSO.
    pub fn tso_bytes_max(&self, links: &NicLinks, mac: [u8; 6]) -> usize {
        let mut vm_nics = self.entries.iter();
        let vm_nic = vm_nics.find(|it| it.mac.0 == mac);
        // TSO is always available on a virtual network, which falls back to software segmentation.
        if vm_nic.is_some_and(|it| it.port >= NIC_COUNT) {
            return u16::MAX.into();
        }
        let facts = vm_nic.and_then(|it| *links.nic_states.get(it.port)?);
        facts.map_or(0, |it| it.tso_bytes_max)
    }

    pub fn has_frame(&self, mac: [u8; 6]) -> bool {
        let mut vm_nics = self.entries.iter();
        vm_nics.any(|it| it.mac.0 == mac && !it.inbox.is_empty())
    }
}

impl Rx<'_> {
    /// Delivers a VM's frame to the node, other VMs or the wire. Frames whose source is not a VM's address are dropped.
    /// Returns false if the port has no free buffer.
    ///
    /// If the VM is on a virtual network, `switch` forwards the frame. It gets the port index of the gateway.
    pub fn send_from_vm(
        self,
        bytes: &[u8],
        offload: Offload,
        switch: impl FnOnce(Self, usize) -> bool,
    ) -> bool {
        let Ok(frame) = EthernetFrame::new_checked(bytes) else {
            return true;
        };
        let from = frame.src_addr();
        let mut vm_nics = self.tx.stack.vm_nics.entries.iter();
        let Some(port) = vm_nics.find(|it| it.mac == from).map(|it| it.port) else {
            return true;
        };

        if port >= NIC_COUNT {
            return switch(self, port);
        }
        self.bridge(port, bytes, offload)
    }

    /// Like `send_from_vm`, for a frame whose source the caller has checked.
    pub fn bridge(mut self, port: usize, bytes: &[u8], offload: Offload) -> bool {
        let Ok(to) = EthernetFrame::new_checked(bytes).map(|it| it.dst_addr()) else {
            return true;
        };
        if self.tx.stack.vm_nics.deliver(port, bytes, offload) {
            return true;
        }

        let interfaces = &self.tx.stack.interfaces;
        let is_ours = interfaces.iter().any(|(_, iface)| iface.mac == to);
        if !is_ours && let Some(port) = self.tx.nics.port(port) {
            match copy(port, bytes) {
                Some(frame) => port.transmit(frame, offload),
                None => return to.is_multicast(),
            }
        }

        let frame = if is_ours || to.is_multicast() {
            self.tx.nics.port(port).and_then(|port| copy(port, bytes))
        } else {
            None
        };
        if let Some(mut frame) = frame {
            if offload != Offload::None {
                frame.checksums = ChecksumStatus::Trusted;
            }
            self.on_buffer(port, PacketBuffer::from_nic(port, frame));
        }
        true
    }
}

/// Copies the bytes into one of the port's frames; `None` if none is free.
fn copy(port: &mut dyn NetworkPort, bytes: &[u8]) -> Option<Frame> {
    let mut frame = port.take_frame(bytes.len())?;
    frame.truncate(bytes.len());
    if frame.len() < bytes.len() {
        port.recycle(frame);
        return None;
    }
    frame.bytes_mut().copy_from_slice(bytes);
    Some(frame)
}

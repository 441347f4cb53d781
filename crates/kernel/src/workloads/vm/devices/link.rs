//! Connects a guest's network card to a node's NIC or a virtual network.

use super::{VmAccount, VmDenial};
use crate::handlers::Operation;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::vm::Lookup;
use crate::workloads::vm::settings::VmSettings;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_fabric::contacts::ContactWatch;
use rayos_ip::frame_port::remote_port;
use rayos_ip::vm_nics::has_vlan_tag;
use rayos_socket::packet::Direction;
use rayos_socket::packet_buffer::VmFrame;
use rayos_vmm::VmBoard;
use rayos_vmm::devices::network_card::{FRAMES_MAX, is_full, without_offload};
use rayos_vmm::devices::{VmDeviceKind, leased_address};

#[derive(Default)]
pub(crate) struct GuestLink {
    mac: [u8; 6],
    /// Whether frames with a VLAN tag come from containers with an address on the LAN.
    is_trunk: bool,
    /// Frames for the guest that have not been passed to its network card yet. They either exceeded the VM's quota for
    /// received bytes, or were forwarded by the VM's previous node during a migration.
    pub rx_queue: VecDeque<VmFrame>,
    /// Frames from the guest that are within the VM's quota for sent bytes, and wait for `transmit` to send them.
    tx_queue: VecDeque<VmFrame>,
    /// Whether the guest cannot receive more frames for now, because the queue of its network card is full or the VM
    /// has used up its quota for received bytes.
    is_blocked: bool,
    /// The number of bytes passed to the guest's network card since `RunningVm::serve` last reset this counter.
    pub received_bytes: usize,
    /// The address that a DHCP server has last given to the guest.
    pub address: Option<Ipv4Addr>,
    /// `None` for a sandbox, because the container router watches each of its containers.
    pub contacts: Option<ContactWatch>,
}

impl GuestLink {
    pub(crate) fn attach(
        cx: &mut KernelContext,
        settings: &VmSettings,
        board: &mut VmBoard,
    ) -> Result<Self, &'static str> {
        let network = cx.get_mut::<Network>();
        let mac = settings.spec.mac.unwrap_or_default();
        if settings.is_sandbox {
            network.attach_sandbox(mac)?;
        } else {
            network.attach_workload(&settings.name, &settings.spec.port, mac)?;
        }
        let devices = &mut board.chipset.devices;
        devices.card.segments_bytes_max = network.vm_tso_bytes_max(mac);
        devices.card.is_trunk = settings.is_sandbox;
        if devices.card.mac != mac {
            devices.card.mac = mac;
            devices
                .transport(VmDeviceKind::Network)
                .on_configuration_changed();
        }
        Ok(Self {
            mac,
            is_trunk: settings.is_sandbox,
            contacts: (!settings.is_sandbox).then(ContactWatch::default),
            ..Self::default()
        })
    }

    pub(crate) fn detach(&self, cx: &mut KernelContext) {
        cx.get_mut::<Network>().detach_vm_nic(self.mac);
    }

    /// Broadcasts a RARP request from the guest's MAC address, as QEMU does after a migration. Ethernet switches learn
    /// from it that the VM is now on this node.
    pub(crate) fn announce(&mut self) {
        let own = &self.mac[..];
        let frame = [
            &[0xff; 6],
            own,
            &[0x80, 0x35, 0, 1, 8, 0, 6, 4, 0, 3],
            own,
            &[0; 4],
            own,
            &[0; 22],
        ];
        self.tx_queue.push_back(without_offload(frame.concat()));
    }

    pub(crate) fn has_pending_rx(&self, network: &Network) -> bool {
        !self.is_blocked && (!self.rx_queue.is_empty() || network.has_vm_frame(self.mac))
    }

    /// Takes all frames not yet delivered to the guest.
    pub(crate) fn take_undelivered(
        &mut self,
        cx: &mut KernelContext,
        board: &mut VmBoard,
    ) -> Vec<VmFrame> {
        let mut frames = Vec::from_iter(board.chipset.devices.card.received.drain(..));
        frames.extend(self.rx_queue.drain(..));
        while let Some(frame) = cx.get_mut::<Network>().take_vm_frame(self.mac) {
            frames.push(frame);
        }
        frames
    }

    pub(crate) fn serve(
        &mut self,
        cx: &mut KernelContext,
        account: &mut VmAccount,
        board: &mut VmBoard,
    ) {
        let card = &mut board.chipset.devices.card;
        let was_full = is_full(&card.sent);
        let received_before = card.received.len();

        let may_send = self.tx_queue.is_empty();
        while may_send && let Some(frame) = card.sent.front() {
            let operation = Operation::NetworkSend {
                bytes: frame.bytes.len(),
            };
            match account.admit_frame(cx, operation, || remote_port(&frame.bytes, Direction::Out)) {
                Ok(_) => self.tx_queue.extend(card.sent.pop_front()),
                Err(VmDenial::Refused) => drop(card.sent.pop_front()),
                Err(VmDenial::Throttled) => break,
            }
        }
        if !may_send {
            account.retry_soon(cx);
        }

        for _ in 0..FRAMES_MAX {
            self.is_blocked = !card.can_receive();
            if self.is_blocked {
                break;
            }
            let next = self
                .rx_queue
                .pop_front()
                .or_else(|| cx.get_mut::<Network>().take_vm_frame(self.mac));
            let Some(frame) = next else {
                break;
            };

            let operation = Operation::NetworkReceive {
                bytes: frame.bytes.len(),
            };
            match account.admit_frame(cx, operation, || remote_port(&frame.bytes, Direction::In)) {
                Ok(_) => {
                    self.received_bytes += frame.bytes.len();
                    if let Some(address) = leased_address(&frame.bytes, self.mac) {
                        self.address = Some(address);
                    }
                    if let Some(contacts) = &mut self.contacts {
                        contacts.on_received_frame(&frame.bytes);
                    }
                    card.received.push_back(frame);
                }
                Err(VmDenial::Refused) => {}
                Err(VmDenial::Throttled) => {
                    self.rx_queue.push_front(frame);
                    self.is_blocked = true;
                    break;
                }
            }
        }

        // A vCPU that polls the card finds the new frames soon. It is interrupted only if a full queue holds up traffic.
        let may_wait = card.is_polled && card.can_receive();
        let has_received = card.received.len() != received_before;
        if is_full(&card.sent) != was_full || has_received && !may_wait {
            board.chipset.devices.has_work = true;
        }
    }

    /// Sends the frames that `serve` has queued in `tx_queue`. It does not need the VM's lock.
    pub(crate) fn transmit(&mut self, cx: &mut KernelContext, account: &mut VmAccount) {
        while let Some(VmFrame { bytes, offload }) = self.tx_queue.front() {
            let is_sent = cx.with(|network: &mut Network, cx| {
                if self.is_trunk && has_vlan_tag(bytes) {
                    return network.send_to_lan(cx, self.mac, bytes);
                }
                network.send_from_vm(cx.now(), &mut cx.machine, &mut cx.handlers, bytes, *offload)
            });
            if !is_sent {
                return account.retry_soon(cx);
            }
            if let Some(contacts) = &mut self.contacts {
                contacts.on_sent_frame(bytes);
            }
            self.tx_queue.pop_front();
        }
    }
}

//! Carries frames between a guest's card and the node's network.

use super::Kind;
use super::account::{Account, Denial};
use super::network_card::{FRAMES_MAX, finished, is_full};
use crate::handlers::Operation;
use crate::net::frame_port::others_port;
use crate::net::network::Network;
use crate::net::stations::Delivery;
use crate::subsystem::Around;
use crate::workloads::vm::machine::Board;
use crate::workloads::vm::settings::Settings;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_socket::packet::Direction;

pub struct Link {
    hardware: [u8; 6],
    /// Frames that wait for the quota, or have followed the machine from another node.
    pub arriving: VecDeque<Delivery>,
    /// Admitted, and waiting for the port.
    leaving: VecDeque<Delivery>,
    /// The card or the quota takes no more now.
    is_blocked: bool,
    /// Given to the card since somebody has last taken the number.
    pub received_bytes: usize,
}

impl Link {
    pub fn attach(
        around: &mut Around,
        settings: &Settings,
        board: &mut Board,
    ) -> Result<Self, &'static str> {
        let (network, hardware) = (
            around.get_mut::<Network>(),
            settings.hardware.unwrap_or_default(),
        );
        network.attach_workload(&settings.name, &settings.port, hardware)?;
        let devices = &mut board.chips.devices;
        devices.card.segments_bytes_max = network.station_segments_bytes_max(hardware);
        if core::mem::replace(&mut devices.card.hardware, hardware) != hardware {
            devices.transport(Kind::Network).on_configuration_changed();
        }
        Ok(Self {
            hardware,
            arriving: VecDeque::new(),
            leaving: VecDeque::new(),
            is_blocked: false,
            received_bytes: 0,
        })
    }

    pub fn detach(&self, around: &mut Around) {
        around.get_mut::<Network>().detach_station(self.hardware);
    }

    /// Tells switches where the card is now, by a reverse ARP request as QEMU does.
    pub fn announce(&mut self) {
        let own = &self.hardware[..];
        let frame = [
            &[0xff; 6],
            own,
            &[0x80, 0x35, 0, 1, 8, 0, 6, 4, 0, 3],
            own,
            &[0; 4],
            own,
            &[0; 22],
        ];
        self.leaving.push_back(finished(frame.concat()));
    }

    pub fn has_arrival(&self, network: &Network) -> bool {
        !self.is_blocked && (!self.arriving.is_empty() || network.has_for_station(self.hardware))
    }

    /// All frames that the guest has not seen.
    pub fn take_unseen(&mut self, around: &mut Around, board: &mut Board) -> Vec<Delivery> {
        let waiting =
            core::iter::from_fn(|| around.get_mut::<Network>().take_for_station(self.hardware));
        board
            .chips
            .devices
            .card
            .received
            .drain(..)
            .chain(self.arriving.drain(..))
            .chain(waiting)
            .collect()
    }

    pub fn serve(&mut self, around: &mut Around, account: &mut Account, board: &mut Board) {
        let card = &mut board.chips.devices.card;
        let before = (is_full(&card.sent), card.received.len());
        let may_send = self.leaving.is_empty();
        while may_send && let Some(frame) = card.sent.front() {
            let operation = Operation::NetworkSend {
                bytes: frame.bytes.len(),
            };
            match account.admit_frame(around, operation, || {
                others_port(&frame.bytes, Direction::Out)
            }) {
                Ok(_) => self.leaving.extend(card.sent.pop_front()),
                Err(Denial::Refused) => drop(card.sent.pop_front()),
                Err(Denial::NotYet) => break,
            }
        }
        if !may_send {
            account.again_soon(around);
        }
        for _ in 0..FRAMES_MAX {
            self.is_blocked = !card.has_room();
            if self.is_blocked {
                break;
            }
            let next = self
                .arriving
                .pop_front()
                .or_else(|| around.get_mut::<Network>().take_for_station(self.hardware));
            let Some(frame) = next else {
                break;
            };
            let operation = Operation::NetworkReceive {
                bytes: frame.bytes.len(),
            };
            match account.admit_frame(around, operation, || {
                others_port(&frame.bytes, Direction::In)
            }) {
                Ok(_) => {
                    self.received_bytes += frame.bytes.len();
                    card.received.push_back(frame);
                }
                Err(Denial::Refused) => {}
                Err(Denial::NotYet) => {
                    self.arriving.push_front(frame);
                    self.is_blocked = true;
                    break;
                }
            }
        }
        board.chips.devices.has_work |= before != (is_full(&card.sent), card.received.len());
    }

    /// Sends what `serve` has admitted; the machine need not be locked for that.
    pub fn transmit(&mut self, around: &mut Around, account: &mut Account) {
        while let Some(Delivery { bytes, offload }) = self.leaving.front() {
            let is_sent = around.with(|network: &mut Network, around| {
                network.send_from_station(
                    around.now(),
                    (&mut around.machine, &mut around.handlers),
                    bytes,
                    *offload,
                )
            });
            if !is_sent {
                return account.again_soon(around);
            }
            self.leaving.pop_front();
        }
    }
}

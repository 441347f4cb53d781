//! A simulated CRB.

use super::*;
use crate::REGISTERS_ADDRESS;
use crate::crb::{locality, register, request, status};

const BUFFER: usize = 0x80;
const BUFFER_BYTES: usize = 0xf80;

#[derive(Default)]
pub(super) struct CrbModel {
    is_assigned: bool,
    is_ready: bool,
    runs_until: Option<Instant>,
    buffer: Vec<u8>,
}

impl CrbModel {
    fn start(&mut self, defect: Defect, now: Instant) -> u32 {
        let hangs = matches!(defect, Defect::NeverResponds | Defect::HangsUntilCancelled);
        if self.runs_until.take_if(|at| now >= *at && !hangs).is_some() {
            let length = u32::from_be_bytes(self.buffer[2..6].try_into().unwrap()) as usize;
            let response = respond(&self.buffer[..length.min(BUFFER_BYTES / 2)], defect);
            self.buffer[..response.len()].copy_from_slice(&response);
        }
        u32::from(self.runs_until.is_some())
    }
}

impl Device for CrbModel {
    fn is_released(&self) -> bool {
        !self.is_assigned && !self.is_ready
    }

    fn read(&mut self, offset: usize, bits: u32, defect: Defect, now: Instant) -> u32 {
        let (address, bytes) = match defect {
            Defect::Buffers(address, bytes) => (address, bytes),
            _ => (REGISTERS_ADDRESS + BUFFER as u64, BUFFER_BYTES as u32),
        };
        match offset {
            _ if bits == 8 => self.buffer.get(offset - BUFFER).map_or(0, |&it| it.into()),
            register::LOCALITY_STATE if self.is_assigned && defect != Defect::NoLocality => {
                locality::IS_VALID | locality::IS_ASSIGNED
            }
            register::LOCALITY_STATE => locality::IS_VALID,
            register::INTERFACE => 0x1100_4001,
            register::VENDOR_AND_DEVICE => 0x0001_1014,
            register::REQUEST => match defect {
                Defect::NeverReady => request::COMMAND_READY,
                Defect::NeverIdle if !self.is_ready => request::GO_IDLE,
                _ => 0,
            },
            register::STATUS => match (defect, !self.is_ready) {
                (Defect::Broken, _) => status::FATAL_ERROR,
                (_, true) => status::IS_IDLE,
                (_, false) => 0,
            },
            register::START => self.start(defect, now),
            register::COMMAND_BYTES | register::RESPONSE_BYTES => bytes,
            register::COMMAND_LOW | register::RESPONSE_LOW => address as u32,
            register::COMMAND_HIGH | register::RESPONSE_HIGH => (address >> 32) as u32,
            _ => 0,
        }
    }

    fn write(&mut self, offset: usize, bits: u32, value: u32, defect: Defect, now: Instant) {
        assert_eq!(bits == 8, offset >= BUFFER, "a write to {offset:#x}");
        self.buffer.resize(BUFFER_BYTES, 0);
        match (offset, value) {
            (register::LOCALITY_CONTROL, locality::REQUEST_ACCESS) => self.is_assigned = true,
            (register::LOCALITY_CONTROL, locality::RELINQUISH) => self.is_assigned = false,
            (register::REQUEST, request::COMMAND_READY) => self.is_ready = true,
            (register::REQUEST, request::GO_IDLE) => self.is_ready = false,
            (register::START, 1) if self.is_assigned && self.is_ready => {
                self.runs_until = Some(now + LATENCY);
            }
            (register::CANCEL, 1) if defect == Defect::HangsUntilCancelled => {
                self.runs_until = None
            }
            // A faulty device may report an address past the real buffer. Writes there are ignored.
            (BUFFER..0x1000, _) => self.buffer[offset - BUFFER] = value as u8,
            _ => {}
        }
    }
}

//! A simulated CRB.

use super::{Model, echo};
use crate::REGISTERS_ADDRESS;
use crate::crb::{locality, register, request, status};
use rayos_base::prng::Prng;
use rayos_base::registers::Registers;
use rayos_base::time::{Duration, Instant};
use std::cell::RefCell;
use std::rc::Rc;
use std::vec::Vec;

/// How the device misbehaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Defect {
    None,
    Vanishes(usize),
    NoLocality,
    NeverReady,
    /// Reports a fatal error.
    Broken,
    NeverResponds,
    /// Never responds, but honours a cancellation.
    HangsUntilCancelled,
    /// Reports this buffer address and size.
    Buffers(u64, u32),
    Declares(u32),
    NeverIdle,
    Random(u64),
}

const BUFFER: usize = 0x80;
const BUFFER_BYTES: usize = 0xf80;

struct State {
    defect: Defect,
    now: Instant,
    latency: Duration,
    is_assigned: bool,
    is_idle: bool,
    runs_until: Option<Instant>,
    buffer: Vec<u8>,
    accesses: usize,
    accesses_total: usize,
    prng: Prng,
}

#[derive(Clone)]
pub(crate) struct CrbModel(Rc<RefCell<State>>);

impl CrbModel {
    pub(crate) fn new(defect: Defect, seed: u64) -> Self {
        Self(Rc::new(RefCell::new(State {
            defect,
            now: Instant::ZERO,
            latency: Duration::from_millis(3),
            is_assigned: false,
            is_idle: true,
            runs_until: None,
            buffer: std::vec![0; BUFFER_BYTES],
            accesses: 0,
            accesses_total: 0,
            prng: Prng::new(seed),
        })))
    }

    pub(crate) fn set_defect(&self, defect: Defect) {
        self.0.borrow_mut().defect = defect;
    }

    pub(crate) fn is_released(&self) -> bool {
        let state = self.0.borrow();
        !state.is_assigned && state.is_idle
    }
}

impl Model for CrbModel {
    fn set_now(&self, now: Instant) {
        self.0.borrow_mut().now = now;
    }

    fn take_accesses(&self) -> usize {
        std::mem::take(&mut self.0.borrow_mut().accesses)
    }
}

impl State {
    fn count(&mut self) -> Option<u32> {
        self.accesses += 1;
        self.accesses_total += 1;
        match self.defect {
            Defect::Vanishes(after) if self.accesses_total > after => Some(u32::MAX),
            Defect::Random(of) if self.prng.one_in(of) => Some(self.prng.next_u64() as u32),
            _ => None,
        }
    }

    fn start(&mut self) -> u32 {
        if self.runs_until.is_some_and(|until| self.now >= until)
            && !matches!(
                self.defect,
                Defect::NeverResponds | Defect::HangsUntilCancelled
            )
        {
            self.runs_until = None;
            let length = u32::from_be_bytes(self.buffer[2..6].try_into().unwrap()) as usize;
            let mut response = echo(&self.buffer[..length.min(BUFFER_BYTES / 2)]);
            if let Defect::Declares(length) = self.defect {
                response[2..6].copy_from_slice(&length.to_be_bytes());
            }
            self.buffer[..response.len()].copy_from_slice(&response);
        }
        u32::from(self.runs_until.is_some())
    }

    fn register(&mut self, offset: usize) -> u32 {
        let (address, bytes) = match self.defect {
            Defect::Buffers(address, bytes) => (address, bytes),
            _ => (REGISTERS_ADDRESS + BUFFER as u64, BUFFER_BYTES as u32),
        };
        match offset {
            register::LOCALITY_STATE if self.is_assigned && self.defect != Defect::NoLocality => {
                locality::IS_VALID | locality::IS_ASSIGNED
            }
            register::LOCALITY_STATE => locality::IS_VALID,
            register::INTERFACE => 0x1100_4001,
            register::VENDOR_AND_DEVICE => 0x0001_1014,
            register::REQUEST => match self.defect {
                Defect::NeverReady => request::COMMAND_READY,
                Defect::NeverIdle if self.is_idle => request::GO_IDLE,
                _ => 0,
            },
            register::STATUS => match (self.defect, self.is_idle) {
                (Defect::Broken, _) => status::FATAL_ERROR,
                (_, true) => status::IS_IDLE,
                (_, false) => 0,
            },
            register::START => self.start(),
            register::COMMAND_BYTES | register::RESPONSE_BYTES => bytes,
            register::COMMAND_LOW | register::RESPONSE_LOW => address as u32,
            register::COMMAND_HIGH | register::RESPONSE_HIGH => (address >> 32) as u32,
            _ => 0,
        }
    }

    fn set(&mut self, offset: usize, value: u32) {
        match (offset, value) {
            (register::LOCALITY_CONTROL, locality::REQUEST_ACCESS) => self.is_assigned = true,
            (register::LOCALITY_CONTROL, locality::RELINQUISH) => self.is_assigned = false,
            (register::REQUEST, request::COMMAND_READY) => self.is_idle = false,
            (register::REQUEST, request::GO_IDLE) => self.is_idle = true,
            (register::START, 1) if self.is_assigned && !self.is_idle => {
                self.runs_until = Some(self.now + self.latency);
            }
            (register::CANCEL, 1) if self.defect == Defect::HangsUntilCancelled => {
                self.runs_until = None
            }
            _ => {}
        }
    }
}

impl Registers for CrbModel {
    fn bytes(&self) -> usize {
        0x5000
    }

    fn read_u8(&self, offset: usize) -> u8 {
        let mut state = self.0.borrow_mut();
        if let Some(defect) = state.count() {
            return defect as u8;
        }
        let index = offset.checked_sub(BUFFER);
        let byte = index.and_then(|index| state.buffer.get(index));
        byte.copied().unwrap_or(0)
    }

    fn read_u16(&self, offset: usize) -> u16 {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn read_u32(&self, offset: usize) -> u32 {
        let mut state = self.0.borrow_mut();
        match state.count() {
            Some(defect) => defect,
            None => state.register(offset),
        }
    }

    fn write_u8(&self, offset: usize, value: u8) {
        let mut state = self.0.borrow_mut();
        state.count();
        let index = offset
            .checked_sub(BUFFER)
            .expect("a write before the buffer");
        // A faulty device may report an address past the real buffer. Writes there are ignored.
        if let Some(byte) = state.buffer.get_mut(index) {
            *byte = value;
        }
    }

    fn write_u16(&self, offset: usize, _: u16) {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn write_u32(&self, offset: usize, value: u32) {
        let mut state = self.0.borrow_mut();
        state.count();
        state.set(offset, value);
    }
}

//! A simulated TIS.

use super::{Model, echo};
use crate::tis::{access, register, status};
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
    /// Reads as all ones after this many accesses.
    Vanishes(usize),
    NoLocality,
    NeverReady,
    ZeroBurst,
    NeverExpects,
    AlwaysExpects,
    NeverResponds,
    /// Drops the running command.
    Aborts,
    /// Truncates this many responses.
    Short(u32),
    Declares(u32),
    /// Still signals data after the whole response was read.
    HasMore,
    NeverValid,
    /// One in this many reads returns a random value.
    Random(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Idle,
    Ready,
    Filling,
    Running(Instant),
    Full,
}

struct State {
    defect: Defect,
    now: Instant,
    latency: Duration,
    burst: usize,
    is_active: bool,
    stage: Stage,
    message: Vec<u8>,
    at: usize,
    accesses: usize,
    accesses_total: usize,
    shorts: u32,
    prng: Prng,
}

#[derive(Clone)]
pub(crate) struct TisModel(Rc<RefCell<State>>);

impl TisModel {
    pub(crate) fn new(defect: Defect, seed: u64) -> Self {
        Self(Rc::new(RefCell::new(State {
            defect,
            now: Instant::ZERO,
            latency: Duration::from_millis(3),
            burst: 20,
            is_active: false,
            stage: Stage::Idle,
            message: Vec::new(),
            at: 0,
            accesses: 0,
            accesses_total: 0,
            shorts: 0,
            prng: Prng::new(seed),
        })))
    }

    pub(crate) fn set_defect(&self, defect: Defect) {
        self.0.borrow_mut().defect = defect;
    }

    pub(crate) fn is_released(&self) -> bool {
        let state = self.0.borrow();
        !state.is_active && matches!(state.stage, Stage::Idle | Stage::Ready)
    }
}

impl Model for TisModel {
    fn set_now(&self, now: Instant) {
        self.0.borrow_mut().now = now;
    }

    fn take_accesses(&self) -> usize {
        std::mem::take(&mut self.0.borrow_mut().accesses)
    }
}

impl State {
    /// Counts an access; returns the faulty value to read instead, if any.
    fn count(&mut self) -> Option<u32> {
        self.accesses += 1;
        self.accesses_total += 1;
        match self.defect {
            Defect::Vanishes(after) if self.accesses_total > after => Some(u32::MAX),
            Defect::Random(of) if self.prng.one_in(of) => Some(self.prng.next_u64() as u32),
            _ => None,
        }
    }

    fn access(&self) -> u8 {
        let is_active = self.is_active && self.defect != Defect::NoLocality;
        access::IS_VALID | if is_active { access::ACTIVE } else { 0 }
    }

    fn expected(&self) -> usize {
        match self.message.get(2..6) {
            Some(length) => u32::from_be_bytes(length.try_into().unwrap()) as usize,
            None => 6,
        }
    }

    fn status(&mut self) -> u32 {
        if !self.is_active {
            return u32::MAX;
        }
        if let Stage::Running(until) = self.stage
            && self.now >= until
            && self.defect != Defect::NeverResponds
        {
            self.finish();
        }
        let is_filled = self.message.len() >= self.expected();
        let mut flags = status::IS_VALID;
        let mut burst = self.burst;
        match self.stage {
            Stage::Ready if self.defect != Defect::NeverReady => flags |= status::COMMAND_READY,
            Stage::Idle | Stage::Ready => {}
            Stage::Filling if self.defect == Defect::NeverExpects => {}
            Stage::Filling if !is_filled || self.defect == Defect::AlwaysExpects => {
                flags |= status::EXPECT;
            }
            Stage::Filling | Stage::Running(_) => {}
            Stage::Full => {
                let end = match self.defect {
                    Defect::Short(times) if self.shorts < times => self.message.len() / 2,
                    _ => self.message.len(),
                };
                burst = burst.min(end.saturating_sub(self.at));
                if self.at < end || self.defect == Defect::HasMore {
                    flags |= status::DATA_AVAILABLE;
                }
            }
        }
        match self.defect {
            Defect::ZeroBurst => burst = 0,
            Defect::NeverValid => flags &= !status::IS_VALID,
            _ => {}
        }
        u32::from(flags) | (burst as u32) << 8
    }

    fn finish(&mut self) {
        if self.defect == Defect::Aborts {
            self.stage = Stage::Ready;
            return;
        }
        self.message = echo(&self.message);
        if let Defect::Declares(length) = self.defect {
            self.message[2..6].copy_from_slice(&length.to_be_bytes());
        }
        self.at = 0;
        self.stage = Stage::Full;
    }

    fn set_status(&mut self, flag: u8) {
        match flag {
            status::COMMAND_READY => {
                self.message.clear();
                self.stage = Stage::Ready;
            }
            status::GO if self.stage == Stage::Filling => {
                self.stage = Stage::Running(self.now + self.latency);
            }
            status::RESPONSE_RETRY if self.stage == Stage::Full => {
                self.at = 0;
                self.shorts += 1;
            }
            _ => {}
        }
    }
}

impl Registers for TisModel {
    fn bytes(&self) -> usize {
        0x5000
    }

    fn read_u8(&self, offset: usize) -> u8 {
        let mut state = self.0.borrow_mut();
        if let Some(defect) = state.count() {
            return defect as u8;
        }
        match offset {
            register::ACCESS => state.access(),
            register::FIFO if state.stage == Stage::Full => {
                state.at += 1;
                let at = state.at - 1;
                state.message.get(at).copied().unwrap_or(0xee)
            }
            register::REVISION => 1,
            _ => u8::MAX,
        }
    }

    fn read_u16(&self, offset: usize) -> u16 {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn read_u32(&self, offset: usize) -> u32 {
        let mut state = self.0.borrow_mut();
        if let Some(defect) = state.count() {
            return defect;
        }
        match offset {
            register::STATUS => state.status(),
            register::DEVICE_AND_VENDOR => 0x0001_1014,
            _ => u32::MAX,
        }
    }

    fn write_u8(&self, offset: usize, value: u8) {
        let mut state = self.0.borrow_mut();
        state.count();
        match offset {
            register::ACCESS if value == access::REQUEST_USE => state.is_active = true,
            register::ACCESS if value == access::ACTIVE => state.is_active = false,
            register::STATUS if state.is_active => state.set_status(value),
            register::FIFO if matches!(state.stage, Stage::Ready | Stage::Filling) => {
                state.stage = Stage::Filling;
                state.message.push(value);
            }
            _ => {}
        }
    }

    fn write_u16(&self, offset: usize, _: u16) {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn write_u32(&self, offset: usize, _: u32) {
        panic!("nothing is written in 32 bits at {offset:#x}");
    }
}

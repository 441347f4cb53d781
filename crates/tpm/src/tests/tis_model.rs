//! A simulated TIS.

use super::*;
use crate::tis::{access, register, status};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Idle,
    Ready,
    Filling,
    Running(Instant),
    Full,
}

#[derive(Default)]
pub(super) struct TisModel {
    is_active: bool,
    stage: Stage,
    message: Vec<u8>,
    at: usize,
    shorts: u32,
}

impl TisModel {
    fn expected(&self) -> usize {
        match self.message.get(2..6) {
            Some(length) => u32::from_be_bytes(length.try_into().unwrap()) as usize,
            None => 6,
        }
    }

    fn status(&mut self, defect: Defect, now: Instant) -> u32 {
        if !self.is_active {
            return u32::MAX;
        }

        if let Stage::Running(until) = self.stage
            && now >= until
            && defect != Defect::NeverResponds
        {
            self.message = respond(&self.message, defect);
            self.at = 0;
            self.stage = match defect {
                Defect::Aborts => Stage::Ready,
                _ => Stage::Full,
            };
        }

        let is_filled = self.message.len() >= self.expected();
        let mut flags = status::IS_VALID;
        let mut burst = 20;
        match self.stage {
            Stage::Ready if defect != Defect::NeverReady => flags |= status::COMMAND_READY,
            Stage::Idle | Stage::Ready => {}
            Stage::Filling if defect == Defect::NeverExpects => {}
            Stage::Filling if !is_filled || defect == Defect::AlwaysExpects => {
                flags |= status::EXPECT;
            }
            Stage::Filling | Stage::Running(_) => {}
            Stage::Full => {
                let end = match defect {
                    Defect::Short(times) if self.shorts < times => self.message.len() / 2,
                    _ => self.message.len(),
                };
                burst = burst.min(end.saturating_sub(self.at));
                if self.at < end || defect == Defect::HasMore {
                    flags |= status::DATA_AVAILABLE;
                }
            }
        }

        match defect {
            Defect::ZeroBurst => burst = 0,
            Defect::NeverValid => flags &= !status::IS_VALID,
            _ => {}
        }
        u32::from(flags) | (burst as u32) << 8
    }

    fn set_status(&mut self, flag: u8, now: Instant) {
        match flag {
            status::COMMAND_READY => {
                self.message.clear();
                self.stage = Stage::Ready;
            }
            status::GO if self.stage == Stage::Filling => {
                self.stage = Stage::Running(now + LATENCY);
            }
            status::RESPONSE_RETRY if self.stage == Stage::Full => {
                self.at = 0;
                self.shorts += 1;
            }
            _ => {}
        }
    }
}

impl Device for TisModel {
    fn is_released(&self) -> bool {
        !self.is_active && matches!(self.stage, Stage::Idle | Stage::Ready)
    }

    fn read(&mut self, offset: usize, bits: u32, defect: Defect, now: Instant) -> u32 {
        let is_active = self.is_active && defect != Defect::NoLocality;
        match (offset, bits) {
            (register::ACCESS, 8) if is_active => (access::IS_VALID | access::ACTIVE).into(),
            (register::ACCESS, 8) => access::IS_VALID.into(),
            (register::FIFO, 8) if self.stage == Stage::Full => {
                self.at += 1;
                self.message.get(self.at - 1).map_or(0xee, |&it| it.into())
            }
            (register::REVISION, 8) => 1,
            (register::STATUS, 32) => self.status(defect, now),
            (register::DEVICE_AND_VENDOR, 32) => 0x0001_1014,
            _ => u32::MAX,
        }
    }

    fn write(&mut self, offset: usize, bits: u32, value: u32, _: Defect, now: Instant) {
        assert_eq!(bits, 8, "a write to {offset:#x}");
        let value = value as u8;
        match offset {
            register::ACCESS if value == access::REQUEST_USE => self.is_active = true,
            register::ACCESS if value == access::ACTIVE => self.is_active = false,
            register::STATUS if self.is_active => self.set_status(value, now),
            register::FIFO if matches!(self.stage, Stage::Ready | Stage::Filling) => {
                self.stage = Stage::Filling;
                self.message.push(value);
            }
            _ => {}
        }
    }
}

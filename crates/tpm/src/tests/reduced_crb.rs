//! AMD's firmware TPM, with the addresses of a real machine.

use super::*;
use crate::transport::{not_ready, timed_out};

const CONTROL: usize = 0xfde1_0510;
const COMMAND: usize = 0xcb45_f000;
const RESPONSE: usize = 0xcb46_3000;
const BUFFER_BYTES: usize = 0x4000;

/// The TPM at physical addresses. The registers around it belong to the security processor, and must not be accessed.
#[derive(Default)]
struct ReducedCrb {
    command: Vec<u8>,
    /// The end of the last write to `command`.
    written: usize,
    response: Vec<u8>,
    runs_until: Option<Instant>,
}

impl Device for ReducedCrb {
    /// Whether the buffers are wiped, unless a command hangs.
    fn is_released(&self) -> bool {
        let mut bytes = self.command.iter().chain(&self.response);
        self.runs_until.is_some() || bytes.all(|it| *it == 0)
    }

    fn read(&mut self, address: usize, _: u32, defect: Defect, now: Instant) -> u32 {
        let (command, bytes) = match defect {
            Defect::Buffers(command, bytes) => (command as u32, bytes),
            _ => (COMMAND as u32, BUFFER_BYTES as u32),
        };
        let is_done = |at: &mut Instant| now >= *at && defect != Defect::NeverResponds;
        if self.runs_until.take_if(is_done).is_some() {
            self.response = respond(&self.command[..self.written], defect);
        }

        match address.wrapping_sub(CONTROL) {
            0x04 | 0x20 | 0x2c => 0,
            0x0c => self.runs_until.is_some().into(),
            0x18 => bytes,
            0x1c => command,
            0x28 => RESPONSE as u32,
            _ => self.response[address - RESPONSE].into(),
        }
    }

    fn write(&mut self, address: usize, _: u32, value: u32, _: Defect, now: Instant) {
        match address.wrapping_sub(CONTROL) {
            0x08 => {}
            0x0c => self.runs_until = Some(now + LATENCY),
            _ if (RESPONSE..RESPONSE + BUFFER_BYTES).contains(&address) => {
                self.response[address - RESPONSE] = value as u8;
            }
            _ => {
                assert_eq!(self.runs_until, None);
                self.command.resize(BUFFER_BYTES, 0);
                self.command[address - COMMAND] = value as u8;
                self.written = address - COMMAND + 1;
            }
        }
    }
}

/// The model from this physical address on.
struct Mapping(Model, usize);

impl Registers for Mapping {
    fn bytes(&self) -> usize {
        BUFFER_BYTES
    }
    fn read_u8(&self, offset: usize) -> u8 {
        self.0.read_u8(self.1 + offset)
    }
    fn read_u16(&self, offset: usize) -> u16 {
        self.0.read_u16(self.1 + offset)
    }
    fn read_u32(&self, offset: usize) -> u32 {
        self.0.read_u32(self.1 + offset)
    }
    fn write_u8(&self, offset: usize, value: u8) {
        self.0.write_u8(self.1 + offset, value);
    }
    fn write_u16(&self, offset: usize, value: u16) {
        self.0.write_u16(self.1 + offset, value);
    }
    fn write_u32(&self, offset: usize, value: u32) {
        self.0.write_u32(self.1 + offset, value);
    }
}

fn open_reduced(defect: Defect) -> Result<(Model, Box<dyn TpmPort>), &'static str> {
    let (model, _) = open(Crb, defect);
    model.state().device = Box::<ReducedCrb>::default();
    let mut table = table(Crb);
    table.control_address = CONTROL as u64;
    let device = crate::open(&table, &|address, _| {
        // The first two gibibytes are RAM.
        (address >= 2 << 30).then(|| Box::new(Mapping(model.clone(), address as usize)) as _)
    })?;
    Ok((model, device.into_port()))
}

#[test]
fn commands_and_responses_pass_through_the_two_buffers() {
    let (model, mut port) = open_reduced(Defect::None).unwrap();
    for bytes in [10, 40, 3000] {
        let response = run(&mut *port, &model, START, &command(bytes)).result;
        assert_eq!(response, Ok(echo_response(&command(bytes))));
        assert!(model.state().device.is_released());
    }
}

#[test]
fn the_buffer_of_a_command_that_hangs_is_not_overwritten() {
    let (model, mut port) = open_reduced(Defect::NeverResponds).unwrap();
    for fault in [timed_out("answer"), not_ready("readiness")] {
        let response = run(&mut *port, &model, START, &command(12)).result;
        assert_eq!(response, Err(fault));
    }
}

#[test]
fn a_buffer_that_is_missing_too_small_or_in_ram_is_refused() {
    for (address, bytes) in [(0, 0x4000), (COMMAND as u64, 64), (0x10_0000, 0x4000)] {
        let error = open_reduced(Defect::Buffers(address, bytes)).err().unwrap();
        assert!(error.contains("has not reserved its buffers"), "{error}");
    }
}

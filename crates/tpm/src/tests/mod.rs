//! Tests the transports on simulated registers, correct and faulty.

use crate::REGISTERS_BYTES;
use crate::transport::ACCESSES_PER_POLL_MAX;
use rayos_base::prng::Prng;
use rayos_base::registers::Registers;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::TpmInterface::{self, Crb, Tis};
use rayos_base::tpm::{TpmFault, TpmPort, TpmTable};
use std::sync::{Arc, Mutex, MutexGuard};

mod crb_model;
mod fuzz;
mod reduced_crb;
mod shutdown;
mod tis_model;
mod transports;

const START: Instant = Instant::from_nanos(1_000_000_000);
const LATENCY: Duration = Duration::from_millis(3);

/// How the device misbehaves. Each interface ignores the defects that it cannot have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Defect {
    None,
    /// Reads as all ones after this many accesses.
    Vanishes(usize),
    /// One in this many reads returns a random value.
    Random(u64),
    NoLocality,
    NeverReady,
    NeverResponds,
    Declares(u32),
    ZeroBurst,
    NeverExpects,
    AlwaysExpects,
    /// Drops the running command.
    Aborts,
    /// Truncates this many responses.
    Short(u32),
    /// Still signals data after the whole response was read.
    HasMore,
    NeverValid,
    /// Reports a fatal error.
    Broken,
    /// Never responds, but honours a cancellation.
    HangsUntilCancelled,
    /// Reports this buffer address and size.
    Buffers(u64, u32),
    NeverIdle,
}

/// The registers of one interface. `bits` is the width of an access.
trait Device: Send {
    fn read(&mut self, offset: usize, bits: u32, defect: Defect, now: Instant) -> u32;
    fn write(&mut self, offset: usize, bits: u32, value: u32, defect: Defect, now: Instant);
    fn is_released(&self) -> bool;
}

/// A register-level device model, with a clock and an access counter.
#[derive(Clone)]
struct Model(Arc<Mutex<State>>);

struct State {
    device: Box<dyn Device>,
    defect: Defect,
    now: Instant,
    accesses: usize,
    prng: Prng,
}

impl Model {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn read(&self, offset: usize, bits: u32) -> u32 {
        let state = &mut *self.state();
        state.accesses += 1;
        match state.defect {
            Defect::Vanishes(after) if state.accesses > after => u32::MAX,
            Defect::Random(of) if state.prng.one_in(of) => state.prng.next_u64() as u32,
            defect => state.device.read(offset, bits, defect, state.now),
        }
    }

    fn write(&self, offset: usize, bits: u32, value: u32) {
        let state = &mut *self.state();
        state.accesses += 1;
        state
            .device
            .write(offset, bits, value, state.defect, state.now);
    }
}

impl Registers for Model {
    fn bytes(&self) -> usize {
        REGISTERS_BYTES
    }

    fn read_u8(&self, offset: usize) -> u8 {
        self.read(offset, 8) as u8
    }

    fn read_u16(&self, offset: usize) -> u16 {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn read_u32(&self, offset: usize) -> u32 {
        self.read(offset, 32)
    }

    fn write_u8(&self, offset: usize, value: u8) {
        self.write(offset, 8, value.into());
    }

    fn write_u16(&self, offset: usize, _: u16) {
        panic!("no register of 16 bits at {offset:#x}");
    }

    fn write_u32(&self, offset: usize, value: u32) {
        self.write(offset, 32, value);
    }
}

fn table(interface: TpmInterface) -> TpmTable {
    TpmTable {
        interface: Ok(interface),
        control_address: if interface == Crb { 0xfed4_0040 } else { 0 },
        log: None,
    }
}

/// Opens a working device and then injects `defect`.
fn open(interface: TpmInterface, defect: Defect) -> (Model, Box<dyn TpmPort>) {
    let model = Model(Arc::new(Mutex::new(State {
        device: match interface {
            Tis => Box::<tis_model::TisModel>::default(),
            Crb => Box::<crb_model::CrbModel>::default(),
        },
        defect: Defect::None,
        now: Instant::ZERO,
        accesses: 0,
        prng: Prng::new(1),
    })));
    let device = crate::open(&table(interface), &|_, _| Some(Box::new(model.clone()))).unwrap();
    model.state().defect = defect;
    (model, device.into_port())
}

/// The result and duration of one command.
struct Run {
    pub result: Result<Vec<u8>, TpmFault>,
    pub took: Duration,
}

/// Sends a command and polls as the kernel does, until it completes or fails.
fn run(port: &mut dyn TpmPort, model: &Model, from: Instant, command: &[u8]) -> Run {
    const POLLS_MAX: usize = 20_000;
    let mut now = from;
    let end = |now: Instant, result| Run {
        result,
        took: now.since(from),
    };
    model.state().now = now;
    if let Err(fault) = port.send(now, command) {
        return end(now, Err(fault));
    }
    let mut response = [0xa5; 4096];
    for _ in 0..POLLS_MAX {
        let before = model.state().accesses;
        let result = port.poll(now, &mut response);
        assert!(model.state().accesses - before <= ACCESSES_PER_POLL_MAX);
        if let Some(result) = result {
            assert_eq!(port.next_deadline(now), None);
            return end(now, result.map(|bytes| response[..bytes].to_vec()));
        }
        let next = port.next_deadline(now).expect("a deadline");
        now = next.max(now + Duration::from_nanos(1));
        model.state().now = now;
    }
    panic!("a command that never ends");
}

/// Builds a command of the given length.
fn command(bytes: usize) -> Vec<u8> {
    let mut command = std::vec![0x80, 0x01];
    command.extend((bytes as u32).to_be_bytes());
    // GetRandom, which has a short timeout.
    command.extend(0x17bu32.to_be_bytes());
    let filling = (command.len()..bytes).map(|at| at as u8);
    command.extend(filling.collect::<Vec<u8>>());
    command
}

/// A valid response that echoes the command, so that every byte is checked.
fn echo_response(command: &[u8]) -> Vec<u8> {
    let mut response = std::vec![0x80, 0x01];
    response.extend((10 + command.len() as u32).to_be_bytes());
    response.extend([0; 4]);
    response.extend(command);
    response
}

fn respond(command: &[u8], defect: Defect) -> Vec<u8> {
    let mut response = echo_response(command);
    if let Defect::Declares(length) = defect {
        response[2..6].copy_from_slice(&length.to_be_bytes());
    }
    response
}

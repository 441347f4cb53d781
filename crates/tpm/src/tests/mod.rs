//! Tests the transports on simulated registers, correct and faulty.

mod crb_model;
mod fuzz;
mod shutdown;
mod tis_model;
mod transports;

use crate::transport::ACCESSES_PER_POLL_MAX;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmPort};
use std::vec::Vec;

/// A register-level device model, with a clock and an access counter.
pub(crate) trait Model {
    fn set_now(&self, now: Instant);
    fn take_accesses(&self) -> usize;
}

/// The result and duration of one command.
pub(crate) struct Run {
    pub result: Result<Vec<u8>, TpmFault>,
    pub took: Duration,
}

/// Sends a command and polls as the kernel does, until it completes or fails.
pub(crate) fn run(port: &mut dyn TpmPort, model: &dyn Model, from: Instant, command: &[u8]) -> Run {
    const POLLS_MAX: usize = 20_000;
    let mut now = from;
    let end = |now: Instant, result| Run {
        result,
        took: now.since(from),
    };
    model.set_now(now);
    model.take_accesses();
    if let Err(fault) = port.send(now, command) {
        return end(now, Err(fault));
    }
    let mut response = [0xa5; 4096];
    for _ in 0..POLLS_MAX {
        let result = port.poll(now, &mut response);
        assert!(model.take_accesses() <= ACCESSES_PER_POLL_MAX);
        if let Some(result) = result {
            assert_eq!(port.next_deadline(now), None);
            return end(now, result.map(|bytes| response[..bytes].to_vec()));
        }
        let next = port.next_deadline(now).expect("a deadline");
        now = next.max(now + Duration::from_nanos(1));
        model.set_now(now);
    }
    panic!("a command that never ends");
}

/// Builds a command of the given length.
pub(crate) fn command(bytes: usize) -> Vec<u8> {
    let mut command = std::vec![0x80, 0x01];
    command.extend((bytes as u32).to_be_bytes());
    // GetRandom, which has a short timeout.
    command.extend(0x17bu32.to_be_bytes());
    let filling = (command.len()..bytes).map(|at| at as u8);
    command.extend(filling.collect::<Vec<u8>>());
    command
}

/// A valid response that echoes the command, so that every byte is checked.
pub(crate) fn echo(command: &[u8]) -> Vec<u8> {
    let mut response = std::vec![0x80, 0x01];
    response.extend((10 + command.len() as u32).to_be_bytes());
    response.extend([0; 4]);
    response.extend(command);
    response
}

//! The common state machine of both transports.

use super::exchange::{Exchange, Flow, STEPS_A_POLL};
use super::timing::TIMEOUT_A;
use crate::base::pause::Pause;
use crate::base::time::Instant;
use crate::base::tpm::{TpmFacts, TpmFault, TpmPort};

/// The phases that a transport implements.
pub trait Transport {
    fn exchange(&self) -> &Exchange;
    fn exchange_mut(&mut self) -> &mut Exchange;
    fn is_idle(&self) -> bool;
    /// Starts with requesting the locality.
    fn claim_first(&mut self);
    fn step(&mut self, now: Instant) -> Result<Flow, TpmFault>;
    /// Leaves the device idle and releases the locality.
    fn release(&mut self, result: &Result<(), TpmFault>);
}

impl<T: Transport> TpmPort for T {
    fn facts(&self) -> TpmFacts {
        self.exchange().facts
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if !self.is_idle() {
            return Err(TpmFault::Busy);
        }
        self.exchange_mut().take_command(command)?;
        self.exchange_mut().begin(now, TIMEOUT_A);
        self.claim_first();
        Ok(())
    }

    fn poll(&mut self, now: Instant, answer: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        if self.is_idle() || !self.exchange().is_due(now) {
            return None;
        }
        for _ in 0..STEPS_A_POLL {
            let result = match self.step(now) {
                Ok(Flow::On) => continue,
                Ok(Flow::Wait) => return None,
                Ok(Flow::End) => Ok(()),
                Err(fault) => Err(fault),
            };
            self.release(&result);
            return Some(self.exchange_mut().end(result, answer));
        }
        None
    }

    fn on_pause(&mut self, pause: Pause) {
        self.exchange_mut().on_pause(pause);
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        (!self.is_idle()).then(|| self.exchange().next_look())
    }
}

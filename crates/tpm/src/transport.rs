//! The common state machine of both transports.

use crate::exchange::{Exchange, Flow, STEPS_PER_POLL};
use crate::timing::TIMEOUT_A;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};

/// The phases that a transport implements.
pub(crate) trait Transport {
    fn exchange(&self) -> &Exchange;
    fn exchange_mut(&mut self) -> &mut Exchange;
    fn is_idle(&self) -> bool;
    /// Enters the first phase, which requests the locality.
    fn start_claim(&mut self);
    fn step(&mut self, now: Instant) -> Result<Flow, TpmFault>;
    /// Leaves the device idle and releases the locality.
    fn release(&mut self, result: &Result<(), TpmFault>);
}

/// Runs commands over a transport.
pub(crate) struct TransportPort<T>(pub T);

impl<T: Transport> TpmPort for TransportPort<T> {
    fn info(&self) -> TpmInfo {
        self.0.exchange().facts
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if !self.0.is_idle() {
            return Err(TpmFault::Busy);
        }
        self.0.exchange_mut().take_command(command)?;
        self.0.exchange_mut().begin(now, TIMEOUT_A);
        self.0.start_claim();
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        if self.0.is_idle() || !self.0.exchange().is_due(now) {
            return None;
        }
        for _ in 0..STEPS_PER_POLL {
            let result = match self.0.step(now) {
                Ok(Flow::Continue) => continue,
                Ok(Flow::Wait) => return None,
                Ok(Flow::End) => Ok(()),
                Err(fault) => Err(fault),
            };
            self.0.release(&result);
            return Some(self.0.exchange_mut().end(result, response));
        }
        None
    }

    fn on_pause(&mut self, pause: Pause) {
        self.0.exchange_mut().on_pause(pause);
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        (!self.0.is_idle()).then(|| self.0.exchange().next_poll())
    }
}

//! The common state machine of both transports.

use crate::exchange::{Exchange, Flow, STEPS_PER_POLL};
use crate::timing::TIMEOUT_A;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};

/// The phases that a transport implements.
pub(crate) trait Transport {
    type Phase: Copy;

    fn exchange(&self) -> &Exchange;
    fn exchange_mut(&mut self) -> &mut Exchange;
    /// Returns the first phase, which requests the locality.
    fn start_claim(&mut self) -> Self::Phase;
    fn step(&mut self, now: Instant, phase: Self::Phase) -> Result<Flow<Self::Phase>, TpmFault>;
    /// Leaves the device idle and releases the locality.
    fn release(&mut self, failed_in: Option<Self::Phase>);
}

/// Runs commands over a transport.
pub(crate) struct TransportPort<T: Transport> {
    transport: T,
    /// `None` while idle.
    phase: Option<T::Phase>,
}

impl<T: Transport> TransportPort<T> {
    pub(crate) const fn new(transport: T) -> Self {
        Self {
            transport,
            phase: None,
        }
    }
}

impl<T: Transport> TpmPort for TransportPort<T> {
    fn info(&self) -> TpmInfo {
        self.transport.exchange().facts
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.phase.is_some() {
            return Err(TpmFault::Busy);
        }
        self.transport.exchange_mut().take_command(command)?;
        self.transport.exchange_mut().begin(now, TIMEOUT_A);
        self.phase = Some(self.transport.start_claim());
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        if now < self.next_deadline(now)? {
            return None;
        }
        for _ in 0..STEPS_PER_POLL {
            let result = match self.transport.step(now, self.phase?) {
                Ok(Flow::Continue(phase)) => {
                    self.phase = Some(phase);
                    continue;
                }
                Ok(Flow::Wait) => return None,
                Ok(Flow::End) => Ok(()),
                Err(fault) => Err(fault),
            };
            let failed_in = self.phase.take().filter(|_| result.is_err());
            self.transport.release(failed_in);
            return Some(self.transport.exchange_mut().end(result, response));
        }
        None
    }

    fn on_pause(&mut self, pause: Pause) {
        pause.postpone(&mut self.transport.exchange_mut().until);
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.phase.map(|_| self.transport.exchange().next_poll)
    }
}

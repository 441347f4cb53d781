//! Admits a machine's operations in the name of its tenant.

use crate::handlers::Operation;
use crate::subsystem::Around;
use rayos_base::capability::Ticket;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// Messages of one queue that the control loop serves in a tick.
pub const BATCH: usize = 16;
/// Before the next batch.
const REST: Duration = Duration::from_millis(1);
/// A machine over its quota is looked at no more often; the burst of a quota lasts longer.
const THROTTLED: Duration = Duration::from_millis(16);

pub struct Account {
    pub tenant: Tenant,
    /// When its devices are served again though nothing happens.
    pub again_at: Option<Instant>,
}

/// An operation that was allowed. One that lasts has to be released.
pub struct Admitted(Operation, Option<Ticket>);

#[derive(PartialEq, Eq)]
pub enum Denial {
    /// `again_at` says when it may pass.
    NotYet,
    Refused,
}

impl Account {
    pub fn admit(&mut self, around: &mut Around, operation: Operation) -> Result<Admitted, Denial> {
        self.admit_frame(around, operation, || None)
    }

    pub fn admit_frame(
        &mut self,
        around: &mut Around,
        operation: Operation,
        port: impl FnOnce() -> Option<u16>,
    ) -> Result<Admitted, Denial> {
        let now = around.now();
        match around
            .handlers
            .admit_frame(now, self.tenant, operation, port)
        {
            Ok(ticket) => Ok(Admitted(operation, ticket)),
            Err(error) => {
                self.again(
                    error
                        .ready_at()
                        .ok_or(Denial::Refused)?
                        .max(now + THROTTLED),
                );
                Err(Denial::NotYet)
            }
        }
    }

    pub fn release(&self, around: &mut Around, Admitted(operation, ticket): Admitted) {
        around.handlers.release(self.tenant, operation, ticket);
    }

    /// Work is left.
    pub fn again_soon(&mut self, around: &Around) {
        self.again(around.now() + REST);
    }

    pub fn again(&mut self, at: Instant) {
        self.again_at = Some(self.again_at.map_or(at, |other| other.min(at)));
    }
}

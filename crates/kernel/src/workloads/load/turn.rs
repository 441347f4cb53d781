//! The turn of loads in a tick, and their entry in the roster.

use super::{Loads, READ_BYTES};
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::limits::LOAD_BUFFERS_MAX;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    ..Entry::of(new)
};

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let mut loads = Box::<Loads>::default();
    for _ in 0..LOAD_BUFFERS_MAX {
        if let Some(buffer) = around.machine.take_buffer(READ_BYTES) {
            loads.add_buffer(buffer);
        }
    }
    loads
}

impl Subsystem for Loads {
    fn step(&mut self, around: &mut Around) {
        if self.is_unused() {
            return;
        }
        let now = around.now();
        around.with(|network: &mut Network, around| {
            let outlet = &mut network.outlet(now, &mut around.machine, &mut around.handlers);
            Loads::step(self, now, outlet);
        });
        around.with(|storage: &mut Storage, around| {
            while let Some(done) = storage.for_loads.pop_front() {
                self.on_done(done, &mut around.handlers);
            }
            self.step_disks(now, &mut around.handlers, &mut storage.queues);
        });
        // Tenants whose loads have ended are in their own contexts again.
        let policy = &mut around.get_mut::<Security>().policy;
        for tenant in self
            .runs
            .keys()
            .copied()
            .filter(|tenant| !self.is_busy(*tenant))
        {
            policy.leave(Subject::Tenant(tenant));
        }
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        Loads::next_deadline(self, around.now())
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.is_unused()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.usage());
    }
}

//! The load generator's subsystem and its registry entry.

use super::{LoadContext, Loads, Lookup, READ_BYTES};
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::limits::LOAD_BUFFERS_MAX;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[super::commands::COMMANDS],
    limits: &[crate::workloads::limits::LIMITS],
    controllers: &[super::commands::CONTROLLER],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let mut loads = Box::<Loads>::default();
    for _ in 0..LOAD_BUFFERS_MAX {
        if let Some(buffer) = cx.machine.take_buffer(READ_BYTES) {
            loads.add_buffer(buffer);
        }
    }
    loads
}

impl Subsystem for Loads {
    fn step(&mut self, cx: &mut KernelContext) {
        if self.is_unused() {
            return;
        }
        let now = cx.now();
        cx.with(|network: &mut Network, cx| {
            let mut cx = LoadContext {
                network,
                nics: &mut cx.machine,
                handlers: &mut cx.handlers,
            };
            Loads::step(self, now, &mut cx);
        });
        cx.with(|storage: &mut Storage, cx| {
            while let Some(done) = storage.load_completions.pop_front() {
                self.on_read_done(done, &mut cx.handlers);
            }
            self.step_disks(now, &mut cx.handlers, &mut storage.queues);
        });
        // Tenants whose loads have ended return to their own security contexts.
        let policy = &mut cx.get_mut::<Security>().policy;
        for tenant in self
            .runs
            .keys()
            .copied()
            .filter(|tenant| !self.is_busy(*tenant))
        {
            policy.reset_context(Subject::Tenant(tenant));
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        Loads::next_deadline(self, cx.now())
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.is_unused()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.usage());
    }
}

//! The storage's turn in a tick, and its entry in the roster.

use super::Storage;
use crate::subsystem::{Around, Entry, Machine, Subsystem};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Text;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::Memory;

pub const ENTRY: Entry = Entry {
    commands: super::commands::ROWS,
    ..Entry::of(new)
};

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let areas = around.log_areas().collect();
    let own = u64::from_le_bytes(around.seed());
    Box::new(Storage::new(own, areas, &mut around.machine))
}

impl Memory for Box<dyn Machine> {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        (**self).take_buffer(bytes)
    }
}

impl Subsystem for Storage {
    fn receive(&mut self, around: &mut Around) {
        self.queues.receive(around.now(), &mut around.machine);
    }

    fn step(&mut self, around: &mut Around) {
        let were_idle = self.are_logs_idle();
        Storage::step(self, around.now(), &mut around.machine);
        if !(were_idle && self.are_logs_idle()) {
            around.wake_log_owners();
        }
        self.tell_news(&mut |level, text| around.note(level, "storage", text));
    }

    fn send(&mut self, around: &mut Around) {
        Storage::send(self, around.now(), &mut around.machine);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        Storage::next_deadline(self, around.now())
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.queues.are_empty() && self.are_logs_idle()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        Storage::visit_usages(self, visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.queues.visit_measurements(visit);
        self.files.visit_measurements(visit);
        self.volumes.visit_volumes(&mut |volume| {
            volume.counters.visit(&[("volume", volume.name)], visit);
        });
        for (log, name) in super::commands::logs::logs(self) {
            let view = log.view();
            let disk = Text::<8>::format(format_args!("disk{}", view.region.disk));
            view.counters
                .visit(&[("log", name), ("disk", &disk)], visit);
        }
    }

    fn settle(&mut self) {
        self.volumes.secure();
    }

    /// What was typed before the disk was in use is to be kept, too.
    fn is_settled(&self, _: &Around) -> bool {
        !self.is_preparing() && self.volumes.is_secure() && self.files.is_secure()
    }
}

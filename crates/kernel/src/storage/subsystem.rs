//! The `Subsystem` implementation of storage.

use super::Storage;
use crate::subsystem::{KernelContext, Machine, RequestHealth, SavedSettings, Subsystem};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Text;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::IoMemory;
use rayos_volumes::VolumeOwner;

impl IoMemory for Box<dyn Machine> {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        (**self).take_buffer(bytes)
    }
}

impl Subsystem for Storage {
    fn receive(&mut self, cx: &mut KernelContext) {
        self.queues.poll_completions(cx.now(), &mut cx.machine);
        self.queues.allocate_bounce_buffers(&mut cx.machine);
    }

    fn step(&mut self, cx: &mut KernelContext) {
        let were_busy = self.busy_logs();
        let now = cx.now();
        self.maintenance.step(now, cx, &mut self.volumes);
        Storage::step(self, now, &mut cx.machine);
        let busy = were_busy | self.busy_logs();
        if busy != 0 {
            cx.wake_log_owners(|area| busy >> area.first & 1 == 1);
        }
        self.write_events_to_log(&mut |level, text| cx.write_log(level, "storage", text));
        for (disk, health) in self.disk_health.iter_mut().enumerate() {
            if let Some(queue) = self.queues.queue(disk) {
                health.step(now, cx, || queue.oldest_sent_at());
            }
        }
    }

    fn send(&mut self, cx: &mut KernelContext) {
        Storage::send_requests(self, cx.now(), &mut cx.machine);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let now = cx.now();
        // A disk that hangs causes no tick.
        let sample = (!self.queues.are_empty()).then(|| now + RequestHealth::SAMPLE_PERIOD);
        let work = Storage::next_deadline(self, now);
        work.into_iter().chain(sample).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.queues.are_empty() && self.busy_logs() == 0 && !self.volumes.has_batches()
    }

    fn save(&self, saved: &mut SavedSettings) {
        self.maintenance.scrubs.save(saved);
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        self.maintenance.scrubs.restore(saved);
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for health in &self.disk_health {
            health.visit_warning(visit);
        }
        self.bundle.visit_warnings(visit);
        self.volumes.visit_repairs(&mut |name, reason| {
            visit("storage status", format_args!("{name}: {reason}"));
        });
        for user in self.volumes.users_without_space() {
            let text = format_args!(
                "user {} has no space left in their share of the pool",
                user.name()
            );
            visit("storage volumes", text);
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        Storage::visit_usages(self, visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.queues.visit_measurements(visit);

        let pool = self.volumes.view();
        let health = [
            (
                "pool_is_degraded",
                "Whether a disk of the pool is missing or out of date.",
                Value::Gauge(pool.is_degraded.into()),
            ),
            (
                "pool_has_failed",
                "Whether the pool cannot be used.",
                Value::Gauge(pool.failure.is_some().into()),
            ),
        ];
        emit(&[], visit, &health);

        self.files.visit_measurements(visit);
        if let Some((used, size)) = self.pool_space() {
            let measured = [
                (
                    "pool_used_bytes",
                    "Used space of the pool.",
                    Value::Gauge(used),
                ),
                ("pool_size_bytes", "Size of the pool.", Value::Gauge(size)),
            ];
            emit(&[], visit, &measured);
        }

        for owner in VolumeOwner::ALL {
            self.volumes.visit_listed_volumes(owner, &mut |volume| {
                let labels = [("volume", volume.name.as_str()), ("owner", owner.name())];
                volume.counters.visit(&labels, visit);
            });
        }

        for (log, name) in super::commands::logs::all_logs(self) {
            let view = log.view();
            let disk = Text::<8>::format(format_args!("disk{}", view.region.disk));
            view.counters
                .visit(&[("log", name), ("disk", &disk)], visit);
        }
    }

    fn quiesce(&mut self) {
        self.volumes.request_commit();
    }

    /// Returns whether storage is ready for power-off. It is not ready while a disk is being prepared, because commands
    /// typed in the meantime still have to be saved.
    fn is_quiesced(&self, _: &KernelContext) -> bool {
        !self.is_preparing() && self.volumes.is_durable() && self.files.are_writes_finished()
    }
}

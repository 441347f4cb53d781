//! The network clients' `Subsystem` implementation and registry entry.

use super::{Lookup, NetClients};
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_audit::TrailEvent;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::ClockAdjustment;
use rayos_tcp::ServicePorts;

/// Clock steps of at least this size are logged as warnings.
const STEP_WARNING_THRESHOLD: Duration = Duration::from_secs(86_400);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[super::commands::COMMANDS],
    limits: &[
        crate::clients::limits::LIMITS,
        rayos_dns::limits::LIMITS,
        rayos_ntp::LIMITS,
    ],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let seed = u64::from_le_bytes(cx.random_bytes());
    Box::new(NetClients::new(seed, cx.boot_view()))
}

impl Subsystem for NetClients {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|network: &mut Network, cx| {
            let leased = network.stack().time_servers();
            let names = network.stack().name_servers(&cx.boot_view().config.dns);
            cx.with(|storage: &mut Storage, cx| {
                storage.files.clock = self.time.clock;
                let files = &mut *storage.files;
                let ports = (&mut cx.machine as _, &mut *cx.handlers);
                network.with_sockets(
                    now,
                    ports,
                    &ServicePorts::default(),
                    |streams, datagrams| {
                        self.poll(now, &names, &leased, datagrams, streams, files);
                    },
                );
            });
        });
        for pending in self.fetches.iter_mut() {
            if let Some(filter) = pending.pipe.as_ref().and_then(|it| it.filter) {
                self.has_more |= pending.fetch.review(|server| filter(cx, server));
            }
        }
        self.publish_time(cx);
    }

    fn send(&mut self, cx: &mut KernelContext) {
        self.step(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if self.has_more {
            return Some(cx.now());
        }
        let fetches = self.fetches.iter().chain(&self.reserved_fetches);
        let fetches = fetches.filter_map(|pending| pending.fetch.next_deadline());
        let others = [
            self.pool.next_deadline(),
            self.resolver.next_deadline(),
            self.update.as_ref().map(|it| it.exchange.deadline),
            self.time.client.next_deadline(),
        ];
        fetches.chain(others.into_iter().flatten()).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.fetches.is_empty()
            && self.reserved_fetches.is_empty()
            && self.mails.is_empty()
            && self.update.is_none()
            && self.resolver.next_deadline().is_none()
            && !self.time.client.is_querying()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.resolver.visit_usages(visit);
        visit(&self.fetches.usage("HTTP_FETCHES_MAX"));
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.resolver().counters.visit(&[], visit);
    }
}

impl NetClients {
    /// Passes a change of `time` on to the other subsystems, the real-time clock and the log.
    pub(crate) fn publish_time(&mut self, cx: &mut KernelContext) {
        cx.clock = self.time.clock;
        let Some(adjustment) = self.time.take_adjustment() else {
            return;
        };
        if self.time.maybe_claim_rtc_write(&adjustment) {
            cx.machine.set_rtc(adjustment.time);
        }
        on_clock_set(cx, &adjustment);
    }
}

fn on_clock_set(cx: &mut KernelContext, setting: &ClockAdjustment) {
    let now = cx.now();
    let time = setting.time;
    let source = setting.source;
    let offset_us = setting.offset_ns.unwrap_or(0) / 1_000;
    if !setting.is_step() {
        let text = format_args!("{source}: the clock is {offset_us} us off and is slewed");
        return cx.write_log(Level::Debug, "clock", text);
    }

    cx.get_mut::<Network>().on_clock_stepped();
    let text = format_args!("set to {time} from {source}");
    // With an offset this large, the time server may be the one that is wrong.
    let level = if offset_us.unsigned_abs() < STEP_WARNING_THRESHOLD.as_micros() {
        Level::Info
    } else {
        Level::Warn
    };
    cx.write_log(level, "clock", text);
    let trail = &mut cx.get_mut::<Security>().audit;
    trail.append(now, TrailEvent::boot_phase("clock", text));
}

//! Exports this node's log and spans to other systems.
//!
//! Unsent data stays in the existing ring buffers of the log, the audit trail and the spans, so a slow or unreachable
//! receiver costs no memory. Entries overwritten before they were sent are counted as dropped.

mod commands;
mod otlp;
mod spans;
pub(crate) mod syslog;
#[cfg(test)]
mod tests;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::net::Network;
use crate::security::Security;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::time::Instant;
use spans::SpanExport;
use syslog::{Syslog, SyslogTarget};

uses!(Exporter: Security, Network, NetClients, Cluster);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[
        commands::SyslogConfig::CONTROLLER,
        commands::OtlpConfig::CONTROLLER,
    ],
    ..SubsystemEntry::with_constructor(new)
};

#[derive(Default)]
pub(crate) struct Exporter {
    pub syslog: Syslog,
    pub spans: SpanExport,
}

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let mut exporter = Box::<Exporter>::default();
    let config = &cx.boot_view().config;
    let warn = |key, reason| cx.write_log(Level::Warn, "export", format_args!("{key}: {reason}"));
    match config.syslog.as_deref().map(SyslogTarget::parse) {
        // Also send the records logged before the network was up.
        Some(Ok(target)) => exporter.syslog.set_target(Some(target), (0, 0)),
        Some(Err(reason)) => warn("syslog", reason),
        None => {}
    }
    match config.otlp.as_deref().map(spans::parse_url) {
        Some(Ok(url)) => exporter.spans.set_url(Some(url), 0),
        Some(Err(reason)) => warn("otlp", reason),
        None => {}
    }
    exporter
}

impl Subsystem for Exporter {
    fn step(&mut self, cx: &mut KernelContext) {
        self.syslog.step(cx);
        self.spans.step(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let deadlines = [self.syslog.next_deadline(cx), self.spans.next_deadline(cx)];
        deadlines.into_iter().flatten().min()
    }

    fn is_idle(&self, cx: &KernelContext) -> bool {
        self.next_deadline(cx).is_none()
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.syslog.counters.visit(&[], visit);
        self.spans.counters.visit(&[], visit);
    }
}

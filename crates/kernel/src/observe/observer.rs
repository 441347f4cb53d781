//! Looks at everything once in a while.
//!
//! At full tables, at the panel of the display, and at input that nobody else takes.

use super::commands::metrics;
use super::panel::PanelWriter;
use super::refusals::Refusals;
use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Route, Subsystem};
use alloc::boxed::Box;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::span;
use rayos_base::time::Instant;
use rayos_drivers::input_queue::InputQueue;

const LOG: Route = Route {
    path: "/log",
    line: "log | text",
    content_type: "text/plain; charset=utf-8",
};

pub const ENTRY: Entry = Entry {
    routes: &[LOG, metrics::OPEN_ROUTE, metrics::PLAIN_ROUTE],
    commands: super::commands::ROWS,
    limits: &[span::OWN],
    ..Entry::of(|around| {
        if around.boot().config.is_observed_fully {
            around.spans.sampler.set_percent(100);
        }
        Box::<Observer>::default()
    })
};

#[derive(Default)]
pub struct Observer {
    /// What pointers and touch screens have done.
    pub pointers: InputQueue,
    /// Which tables were full, and since when.
    pub refusals: Refusals,
    panel: PanelWriter,
}

impl Subsystem for Observer {
    fn receive(&mut self, around: &mut Around) {
        let pointers = &mut self.pointers;
        around
            .machine
            .route_input(&mut |event| pointers.push(*event));
    }

    /// Writes to the log which tables have refused something since the last look.
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        if !self.refusals.maybe_look(now) {
            return;
        }
        let refusals = &mut self.refusals;
        around.visit_usages(&mut |usage| refusals.on_usage(now, usage));
        self.refusals.tell(now, &mut |notice| {
            around.note(Level::Warn, "limits", format_args!("{notice}"));
        });
    }

    fn send(&mut self, around: &mut Around) {
        self.panel.maybe_show(around, |around| {
            let address = around.get::<Network>().view().first_address();
            address.map(|(address, length)| Text::format(format_args!("{address}/{length}")))
        });
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        let deadlines = [self.panel.next_deadline(), self.refusals.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        true
    }

    fn visit_measurements(&self, around: &Around, visit: &mut Visit<'_>) {
        around.spans.counts().visit(&[], visit);
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.pointers.usage());
    }
}

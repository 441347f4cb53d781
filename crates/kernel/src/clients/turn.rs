//! Its turn in a tick, and its entry in the roster.

use super::{Outbound, Servers};
use crate::net::network::Network;
use crate::security::Security;
use crate::security::audit::Event;
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::Setting;
use rayos_tcp::ServicePorts;

/// A correction of the clock that somebody should know of.
const SURPRISE: Duration = Duration::from_secs(86_400);

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    ..Entry::of(new)
};

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let own = u64::from_le_bytes(around.seed());
    Box::new(Outbound::new(own, around.boot()))
}

impl Subsystem for Outbound {
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        around.with(|network: &mut Network, around| {
            let leased = network.time_servers();
            let names = network.name_servers(&around.boot().config.dns);
            let servers = Servers {
                names: &names,
                times: &leased,
            };
            around.with(|storage: &mut Storage, around| {
                storage.files.clock = *self.time.clock();
                let files = &mut *storage.files;
                let ports = (&mut around.machine as _, &mut *around.handlers);
                network.with_sockets(
                    now,
                    ports,
                    &ServicePorts::default(),
                    |streams, datagrams| {
                        Outbound::step(self, now, &servers, (datagrams, streams), files);
                    },
                );
            });
        });
        around.clock = *self.time.clock();
        if let Some(setting) = self.time.take_news() {
            on_clock_set(around, &setting);
        }
    }

    fn send(&mut self, around: &mut Around) {
        Subsystem::step(self, around);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        Outbound::next_deadline(self, around.now())
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.is_idle()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        Outbound::visit_usages(self, visit);
    }

    fn visit_measurements(&self, around: &Around, visit: &mut Visit<'_>) {
        self.resolver()
            .view(around.now())
            .counters
            .visit(&[], visit);
    }
}

fn on_clock_set(around: &mut Around, setting: &Setting) {
    let (now, time, source) = (around.now(), setting.time, setting.source);
    let offset_us = setting.offset_ns.unwrap_or(0) / 1_000;
    if !setting.is_step() {
        let text = format_args!("{source}: the clock is {offset_us} us off and is slewed");
        return around.note(Level::Debug, "clock", text);
    }
    let text = format_args!("set to {time} from {source}");
    // A time server that disagrees so much with the machine may be the one that is wrong.
    let level = match offset_us.unsigned_abs() < SURPRISE.as_micros() {
        true => Level::Info,
        false => Level::Warn,
    };
    around.note(level, "clock", text);
    let trail = &mut around.get_mut::<Security>().audit;
    trail.append(now, Event::boot("clock", text));
}

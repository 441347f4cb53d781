//! The load balancers' turn in a tick, and their entry in the roster.

use super::{BALANCERS_MAX, Balancers};
use crate::mesh::overview::Groups;
use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::fixed::Text;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_proxy::BACKENDS_MAX;
use rayos_proxy::backend::State;
use rayos_proxy::group::Group;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    limits: &[rayos_proxy::OWN, super::OWN],
    ..Entry::of(|_| Box::new(Balancers::new()))
};

impl Balancers {
    /// Says what has become of back ends.
    fn tell(&mut self, around: &Around) {
        let now = around.now();
        for balancer in &mut self.all {
            let name = &balancer.name;
            balancer.group.take_news(&mut |backend| {
                backend.tell(now, name, &mut |level, text| around.note(level, "lb", text))
            });
        }
    }
}

impl Groups for Balancers {
    fn groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.list().map(|it| (it.name.as_str(), &it.group))
    }
}

impl Subsystem for Balancers {
    fn step(&mut self, around: &mut Around) {
        if self.is_idle() {
            return;
        }
        let now = around.now();
        around.with(|network: &mut Network, around| {
            let outside = (&mut around.machine as _, &mut *around.handlers);
            let ports = self.ports.clone();
            network.with_sockets(now, outside, &ports, |streams, datagrams| {
                self.flows.step(now, &mut self.all, datagrams);
                Balancers::step(self, now, streams);
            });
        });
        self.tell(around);
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        Balancers::next_deadline(self)
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.is_idle()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(
            BALANCERS_MAX, used: self.all.len(), high_water: self.high_water, refused: self.refused
        ));
        visit(&self.flows.usage());
        let groups = self.all.iter().map(|it| &it.group);
        let usages = groups.map(|it| {
            usage!(
                BACKENDS_MAX, used: it.backends().len(), high_water: it.high_water(),
                refused: it.refused
            )
        });
        if let Some(fullest) = usages.reduce(|one, other| one.merge(&other)) {
            visit(&fullest);
        }
    }

    fn visit_measurements(&self, around: &Around, visit: &mut Visit<'_>) {
        let now = around.now();
        for balancer in &self.all {
            let name = balancer.name.as_str();
            balancer.counters.visit(&[("balancer", name)], visit);
            for backend in balancer.group.backends() {
                let address = Text::<64>::format(format_args!("{}", backend.address));
                let labels = [("balancer", name), ("backend", address.as_str())];
                backend.counters.visit(&labels, visit);
                let is_healthy = backend.state(now) == State::Healthy;
                let open = Value::Level(backend.open as u64);
                let measured = [
                    (
                        "backend_healthy",
                        "1 while a back end gets connections.",
                        is_healthy.into(),
                    ),
                    ("backend_open", "Open connections to a back end.", open),
                ];
                hand_out(&labels, visit, &measured);
            }
        }
    }
}

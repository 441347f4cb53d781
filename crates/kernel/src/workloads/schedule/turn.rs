//! The scheduler's turn: reads the store, follows the plan, reports, plans.

use super::agent::{Agent, ContainerMover};
use super::gauge::Gauge;
use super::images::Images;
use super::lease::{BEAT_EVERY, Leases};
use super::machines::{MachineAgent, MachineMover};
use super::migrator::{Migrator, Mover};
use super::records::{self, Reader};
use super::state::{Migration, NodeNumber, NodeReport, Outcome, Plan, State, address_of, port_of};
use super::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, planner};
use crate::cluster::Cluster;
use crate::cluster::kv::{Database, SystemResult, Update};
use crate::net::directory::Listings;
use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Answer, Reply};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

pub const ENTRY: Entry = Entry {
    commands: &[
        super::commands::ROWS,
        super::changes::ROWS,
        super::moves::ROWS,
    ],
    limits: &[super::OWN],
    ..Entry::of(|_| Box::<Scheduler>::default())
};

/// Between two rounds; busy nodes have thousands of ticks in that time.
const ROUND: Duration = Duration::from_millis(50);
/// Without services, a node only looks whether there are any.
const IDLE_ROUND: Duration = Duration::from_millis(500);
/// Before the programs of containers.
const PLANNING: Order = Order {
    priority: 2,
    ..Order::usual(Duration::from_millis(1))
};

counters! {
    /// What the scheduler of this node has done.
    pub struct Counters: "schedule" {
        /// Plans that this node has proposed.
        plans,
        /// Reports that this node has sent.
        reports,
        /// Reports and plans that the store has refused.
        writes_failed,
        /// Containers that have migrated to this node.
        migrations,
        /// Migrations from this node that have failed.
        migrations_failed,
    }
}

#[derive(Default)]
pub struct Scheduler {
    pub(super) state: State,
    pub(super) leases: Leases,
    pub(super) images: Images,
    /// Why this node cannot take part.
    pub(super) problem: Option<String>,
    reader: Reader,
    agent: Agent,
    machines: MachineAgent,
    migrator: Migrator,
    gauge: Gauge,
    /// Commands that wait for the state to change.
    pub(super) watchers: Vec<Reply<()>>,
    due: Option<Instant>,
    is_active: bool,
    reported: Option<(Instant, NodeReport)>,
    reporting: Option<Answer<SystemResult>>,
    planning: Planning,
    /// The state has changed since a plan was last computed.
    is_stale: bool,
    counters: Counters,
}

#[derive(Default)]
enum Planning {
    #[default]
    Idle,
    Computing(Answer<Option<Plan>>),
    Writing(Answer<SystemResult>),
}

/// A machine outside of any cluster is its own node 1.
pub(super) fn node(around: &Around) -> NodeNumber {
    around.get::<Cluster>().node().unwrap_or(1)
}

impl Scheduler {
    pub(super) fn round(&mut self, around: &mut Around) {
        let now = around.now();
        self.read(around);
        let State { wishes, plan, .. } = &self.state;
        let has_work =
            !(wishes.services.is_empty() && plan.rollouts.is_empty() && plan.replicas.is_empty());
        let is_held = self.leases.is_held(now);
        self.is_active = has_work
            || is_held
            || !self.agent.is_idle()
            || !self.machines.started.is_empty()
            || !self.images.is_idle()
            || !self.migrator.known.is_empty();
        if self.is_active {
            let report = self.follow(around);
            if has_work {
                self.report(report, around);
            }
            self.plan(around);
        }
        let next = now + if self.is_active { ROUND } else { IDLE_ROUND };
        self.due = Some(
            self.leases
                .expiry()
                .filter(|_| is_held)
                .map_or(next, |end| end.min(next)),
        );
    }

    fn read(&mut self, around: &mut Around) {
        let (now, database) = (around.now(), around.get::<Database>());
        if !database.has_data() {
            return;
        }
        let table = |name: &str| database.table(name);
        match self
            .reader
            .read(now, table, &mut self.state, &mut self.leases)
        {
            Some(false) => {}
            Some(true) => {
                self.is_stale = true;
                self.watchers.drain(..).for_each(|it| it.send(()));
                let network = around.get_mut::<Network>();
                route(&self.state, network);
                let listings = listings(&self.state, network);
                network.directory.replace(listings);
            }
            None => {
                self.problem = Some(
                    "another version of RayOS has written the schedule; update this node".into(),
                )
            }
        }
    }

    fn migrate(&mut self, around: &mut Around) {
        let (now, node, state) = (around.now(), node(around), &self.state);
        let before = self.migrator.known.clone();
        let unavailable = self.images.failure.as_ref().map(|it| it.0);
        around.with(|containers, around| {
            let mut movers: [&mut dyn Mover; 2] = [
                &mut ContainerMover {
                    now,
                    node,
                    state,
                    agent: &mut self.agent,
                    containers,
                    unavailable,
                },
                &mut MachineMover {
                    node,
                    state,
                    agent: &mut self.machines,
                    around,
                },
            ];
            self.migrator
                .step(node, state, self.leases.is_held(now), &mut movers);
        });
        for replica in &state.plan.replicas {
            let Some(Migration { number, .. }) = replica.migration else {
                continue;
            };
            let (name, known) = (replica.name(), self.migrator.known.get(&number));
            match known.filter(|_| known != before.get(&number)) {
                Some(Some(Outcome::Arrived { .. })) => {
                    self.counters.migrations += 1;
                    around.note(
                        Level::Info,
                        "schedule",
                        format_args!("{name} has migrated from node {}", replica.node),
                    );
                }
                Some(Some(Outcome::Kept(why))) => {
                    self.counters.migrations_failed += 1;
                    around.note(
                        Level::Warn,
                        "schedule",
                        format_args!("cannot migrate {name}: {why}"),
                    );
                }
                _ => {}
            }
        }
    }

    fn follow(&mut self, around: &mut Around) -> NodeReport {
        self.gauge.step(around);
        self.migrate(around);
        let (now, node, plan) = (around.now(), node(around), &self.state.plan);
        let images = self
            .images
            .follow(&self.state, self.leases.is_held(now), around);
        let mut replicas = around.with(|network: &mut Network, around| {
            self.agent.step(
                now,
                (node, plan, &self.leases),
                network.tcp(),
                around.get_mut(),
            )
        });
        replicas.extend(self.machines.step((node, plan, &self.leases), around));
        let config = &around.boot().config;
        NodeReport {
            plan: plan.number,
            address: match around.get::<Cluster>().node() {
                Some(_) => around
                    .get::<Network>()
                    .neighbourhood()
                    .map(|own| own.address),
                None => Some(Ipv4Addr::LOCALHOST.into()),
            },
            region: config.cluster.region.as_ref().map(ToString::to_string),
            capacity: self.gauge.capacity(around),
            load: self.gauge.load,
            savable: self.agent.savable(around.get()),
            migrations: self.migrator.known.clone(),
            replicas,
            images,
            machine_bytes: self.gauge.machine_bytes,
        }
    }

    fn report(&mut self, report: NodeReport, around: &mut Around) {
        let now = around.now();
        self.reporting = self
            .reporting
            .take()
            .filter(|answer| !self.is_written(answer));
        let is_due = self
            .reported
            .as_ref()
            .is_none_or(|(at, last)| now >= *at + BEAT_EVERY || *last != report);
        if is_due && self.reporting.is_none() {
            let beat = u64::from_le_bytes(around.seed());
            self.leases.on_sent(now, beat);
            self.reporting = Some(write(
                records::set_report(node(around), beat, &report),
                around,
            ));
            self.reported = Some((now, report));
            self.counters.reports += 1;
        }
    }

    fn plan(&mut self, around: &mut Around) {
        self.planning = match core::mem::take(&mut self.planning) {
            Planning::Computing(answer) => match answer.take() {
                None => Planning::Computing(answer),
                Some(Ok(Some(plan))) => {
                    tell(&self.state, &plan, around);
                    self.counters.plans += 1;
                    // Should the write fail, the plan is computed again.
                    self.is_stale = true;
                    Planning::Writing(write(records::set_plan(&plan), around))
                }
                Some(_) => Planning::Idle,
            },
            Planning::Writing(answer) if !self.is_written(&answer) => Planning::Writing(answer),
            Planning::Writing(_) | Planning::Idle => {
                self.begin_planning(around).unwrap_or_default()
            }
        };
    }

    /// Any node could plan; the leader does, so that the others need not.
    fn begin_planning(&mut self, around: &mut Around) -> Option<Planning> {
        if !self.leases.may_plan(around.now()) || !around.get::<Database>().is_leader() {
            return None;
        }
        if let Some(request) = self.reader.garbage(&self.state) {
            return Some(Planning::Writing(write(request, around)));
        }
        let state = self.is_stale.then(|| self.state.clone())?;
        let answer = around
            .start_job(PLANNING, move || planner::next_plan(&state))
            .ok()?;
        self.is_stale = false;
        Some(Planning::Computing(answer))
    }

    /// Has the store answered, one way or the other?
    fn is_written(&mut self, answer: &Answer<SystemResult>) -> bool {
        let Some(reply) = answer.take() else {
            return false;
        };
        self.problem = match reply {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some("the store is not available; see raft status".into()),
        };
        self.counters.writes_failed += u64::from(self.problem.is_some());
        true
    }
}

fn write(update: Update, around: &mut Around) -> Answer<SystemResult> {
    around.get_mut::<Database>().update(update)
}

/// During a migration, its two nodes know better than the plan where the address is.
fn route(state: &State, network: &mut Network) {
    network.route_floating(|routes| {
        let planned = state.plan.replicas.iter().filter_map(|replica| {
            let address = address_of(replica.id);
            let known = routes.get(&address).copied().filter(|known| {
                replica
                    .nodes()
                    .any(|it| state.cluster_address(it) == Some(*known))
            });
            Some((address, known.or(state.cluster_address(replica.node))?))
        });
        *routes = planned.collect();
    });
}

/// The replicas that the mesh may send requests to.
fn listings(state: &State, network: &Network) -> Listings {
    let served = state
        .plan
        .rollouts
        .iter()
        .filter(|(_, it)| it.target.is_served);
    let listings = served.map(|(name, _)| {
        let servers = state
            .plan
            .of(name)
            .filter(|it| state.is_ready(it))
            .filter_map(|replica| {
                let node = state.reports.get(&replica.node)?;
                let own = Some(address_of(replica.id)).filter(|it| network.is_floating(*it));
                Some((
                    Endpoint {
                        address: own.or(node.address)?,
                        port: port_of(replica.id),
                    },
                    node.region.clone(),
                ))
            });
        (name.clone(), servers.collect())
    });
    listings.collect()
}

fn tell(before: &State, plan: &Plan, around: &Around) {
    for replica in plan
        .replicas
        .iter()
        .filter(|it| it.id > before.plan.last_id)
    {
        around.note(
            Level::Info,
            "schedule",
            format_args!("placing {} on node {}", replica.name(), replica.node),
        );
    }
    for (name, rollout) in &plan.rollouts {
        let was_rejected = before
            .plan
            .rollouts
            .get(name)
            .is_some_and(|it| it.rejected.is_some());
        if let (Some((_, why)), false) = (&rollout.rejected, was_rejected) {
            around.note(
                Level::Warn,
                "schedule",
                format_args!("rolling back {name}: {}", why.reason),
            );
        }
    }
}

impl Subsystem for Scheduler {
    /// Before the containers' step: after a pause of the machine, none gets a slice on a lease that has run out.
    fn receive(&mut self, around: &mut Around) {
        if self.due.is_none_or(|due| due <= around.now()) {
            self.round(around);
        }
    }

    fn step(&mut self, around: &mut Around) {
        if self.is_active {
            self.images.step(&self.state, around);
        }
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        self.due
            .filter(|_| self.is_active || around.get::<Database>().has_data())
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        !self.is_active
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(SCHEDULED_SERVICES_MAX, used: self.state.wishes.services.len()));
        visit(&usage!(REPLICAS_MAX, used: self.state.plan.replicas.len()));
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.counters.visit(&[], visit);
        let state = &self.state;
        for (name, service) in &state.wishes.services {
            let ready = state.plan.of(name).filter(|it| state.is_ready(it)).count();
            let missing = Value::Level(service.replicas.saturating_sub(ready) as u64);
            let help = "Replicas of a service that are not ready.";
            hand_out(
                &[("service", name)],
                visit,
                &[("schedule_replicas_missing", help, missing)],
            );
            if service.replicas > 0 {
                let help = "Ready replicas of a service that is not scaled to zero.";
                let ready = ("schedule_replicas_ready", help, Value::Level(ready as u64));
                hand_out(&[("service", name)], visit, &[ready]);
            }
        }
    }
}

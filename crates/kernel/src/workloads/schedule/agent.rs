//! Starts and stops this node's containers as the plan says.

use super::lease::{Duty, Leases};
use super::state::{Crash, NodeNumber, Plan, Replica, ReplicaId, Status, Template, port_of};
use crate::base::time::{Duration, Instant};
use crate::workloads::containers::{Container, ContainerState, Containers, Settings};
use crate::workloads::name::Name;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// A program that fails at once must not count as ready before that.
const READY_AFTER: Duration = Duration::from_millis(300);
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Other nodes may still send requests until they have seen the plan.
const DRAIN_LEAST: Duration = Duration::from_secs(1);
/// As long as the mesh waits for an answer by default.
const DRAIN_MOST: Duration = Duration::from_secs(15);
/// Of a failed program's output, in each report.
const OUTPUT_LINES: usize = 4;
const OUTPUT_BYTES: usize = 256;

#[derive(Default)]
pub struct Agent {
    started: BTreeMap<ReplicaId, Started>,
}

struct Started {
    name: String,
    revision: u32,
    draining_since: Option<Instant>,
}

impl Agent {
    /// Gives the status of each replica that is here or is to be.
    pub fn step(
        &mut self,
        now: Instant,
        (node, plan, leases): (NodeNumber, &Plan, &Leases),
        containers: &mut Containers,
    ) -> BTreeMap<ReplicaId, Status> {
        let own: Vec<_> = plan.replicas.iter().filter(|it| it.node == node).collect();
        let mut statuses = BTreeMap::new();
        self.started.retain(|id, started| {
            let Some(container) = containers.scheduled(&started.name) else {
                return false;
            };
            let replica = own
                .iter()
                .find(|it| (it.id, it.revision) == (*id, started.revision));
            let duty = replica.map_or(Duty::Stop, |it| leases.duty(now, it));
            let status = status(now, container);
            let is_removed = started.is_over(now, duty, container)
                && containers.maybe_unschedule(now, &started.name);
            if !is_removed {
                statuses.insert(*id, status);
            }
            !is_removed
        });
        for replica in own.iter().filter(|it| leases.duty(now, it) == Duty::Run) {
            if !self.started.contains_key(&replica.id)
                && let Some(template) = plan.template(replica)
            {
                statuses.insert(replica.id, self.start(now, replica, template, containers));
            }
        }
        statuses
    }

    fn start(
        &mut self,
        now: Instant,
        replica: &Replica,
        template: &Template,
        containers: &mut Containers,
    ) -> Status {
        if !containers.has_image(&template.digest) {
            return Status::Pulling;
        }
        let name = replica.name();
        let options: Vec<_> = template.options.iter().map(String::as_str).collect();
        let started = Settings::parse(&template.image, &options).and_then(|mut settings| {
            (settings.name, settings.digest) = (Name::cut_from(&name), template.digest);
            if !settings.exposed.is_empty() {
                settings.inner_ports.push(settings.exposed.remove(0));
                settings.ports.push(port_of(replica.id));
            }
            containers.schedule(now, settings)
        });
        if let Err(failure) = started {
            return Status::Failed(Crash {
                reason: failure.text.to_string(),
                output: String::new(),
            });
        }
        let started = Started {
            name,
            revision: replica.revision,
            draining_since: None,
        };
        self.started.insert(replica.id, started);
        Status::Starting
    }

    pub fn is_idle(&self) -> bool {
        self.started.is_empty()
    }
}

impl Started {
    fn is_over(&mut self, now: Instant, duty: Duty, container: &Container) -> bool {
        match duty {
            // One that was stopped by hand is created again.
            _ if !container.state.is_alive() => true,
            Duty::Run | Duty::Keep => false,
            Duty::Drain => {
                let drained = now.since(*self.draining_since.get_or_insert(now));
                drained
                    >= if container.links.is_idle() {
                        DRAIN_LEAST
                    } else {
                        DRAIN_MOST
                    }
            }
            Duty::Stop => true,
        }
    }
}

fn status(now: Instant, container: &Container) -> Status {
    let ran = now.since(container.started);
    let mut errors = container.probes.0.iter().map(|it| &it.error);
    match (container.state, errors.find(|it| !it.is_empty())) {
        (ContainerState::Running, _) if container.probes.is_ready() && ran >= READY_AFTER => {
            Status::Ready
        }
        (ContainerState::Running, Some(error)) if ran >= READY_WITHIN => failed(container, error),
        (ContainerState::Running, Some(error)) => Status::Unready(error.clone()),
        (ContainerState::Restarting, _) => failed(container, &container.ending),
        (ContainerState::Paused, _) => Status::Unready("paused".into()),
        _ => Status::Starting,
    }
}

fn failed(container: &Container, reason: &str) -> Status {
    let mut output = String::new();
    container.printed.visit_lines(OUTPUT_LINES, |line| {
        output.extend([
            line, "
",
        ])
    });
    output.truncate(output.floor_char_boundary(OUTPUT_BYTES));
    Status::Failed(Crash {
        reason: reason.into(),
        output,
    })
}

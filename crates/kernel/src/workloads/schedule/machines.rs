//! Starts, stops and moves this node's virtual machines as the plan says.

use super::agent::{DRAIN_MOST, failed};
use super::lease::{Duty, Leases};
use super::migrator::Mover;
use super::state::{
    Crash, Figures, Migration, NodeNumber, Outcome, Plan, Replica, ReplicaId, State, Status,
    UNCOUNTED,
};
use crate::subsystem::Around;
use crate::workloads::vm::Guests;
use crate::workloads::vm::scheduled::{Leaving, MachineState};
use crate::workloads::vm::settings::Settings;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use rayos_base::digest::sha256;
use rayos_base::failure::Failure;
use rayos_base::time::{Duration, Instant};

/// A system that fails at once must not count as ready before that.
const READY_AFTER: Duration = Duration::from_secs(1);
const RESTART_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct MachineAgent {
    /// The name of each that may be here, and when it is killed if it is being stopped.
    pub started: BTreeMap<ReplicaId, (String, Option<Instant>)>,
    /// Those that came by migration were ready before; else a drain that follows at once would replace them.
    migrated: BTreeSet<ReplicaId>,
    journey: Option<Journey>,
}

/// This node's part in a migration.
struct Journey {
    replica: Replica,
    migration: Migration,
    leaving: Option<Leaving>,
    failure: Option<String>,
}

impl MachineAgent {
    /// Gives the status of each machine that is here or is to be.
    pub fn step(
        &mut self,
        (node, plan, leases): (NodeNumber, &Plan, &Leases),
        around: &mut Around,
    ) -> BTreeMap<ReplicaId, Status> {
        let (now, guests) = (around.now(), around.get_mut::<Guests>());
        let own = plan
            .replicas
            .iter()
            .filter(|it| it.needs.is_machine() && it.is_on(node));
        let mut statuses = BTreeMap::new();
        self.started.retain(|id, (name, kill_at)| {
            let duty = own
                .clone()
                .find(|it| it.id == *id)
                .map(|it| leases.duty(now, it));
            if !matches!(duty, Some(Duty::Run | Duty::Keep)) {
                // Without a lease, another node may soon use its disk.
                let patience = if duty.is_some() && leases.is_held(now) {
                    DRAIN_MOST
                } else {
                    Duration::ZERO
                };
                *kill_at = kill_at.iter().copied().chain([now + patience]).min();
            }
            statuses.extend(
                guests
                    .scheduled(name)
                    .map(|it| (*id, status(now, it, self.migrated.contains(id)))),
            );
            kill_at.is_none_or(|at| !guests.maybe_unschedule(name, now < at))
        });
        if let Some(journey) = self
            .journey
            .as_mut()
            .filter(|it| !self.started.contains_key(&it.replica.id))
        {
            // Nobody would stop it if it arrived now.
            journey
                .failure
                .get_or_insert_with(|| "it has stopped".into());
            guests.let_arrive(None);
        }
        for replica in own.filter(|it| it.migration.is_none() && leases.duty(now, it) == Duty::Run)
        {
            if let Err(failure) = self.maybe_start(replica, plan, around) {
                let crash = Crash {
                    reason: failure.text.to_string(),
                    ..Crash::default()
                };
                statuses.insert(replica.id, Status::Failed(crash));
            }
            statuses.entry(replica.id).or_insert(Status::Starting);
        }
        self.migrated.retain(|id| self.started.contains_key(id));
        statuses
    }

    fn maybe_start(
        &mut self,
        replica: &Replica,
        plan: &Plan,
        around: &mut Around,
    ) -> Result<(), Failure> {
        let (now, name) = (around.now(), replica.name());
        let is_due = around
            .get::<Guests>()
            .scheduled(&name)
            .is_none_or(|(state, since)| {
                matches!(state, MachineState::Off(..)) && now >= since + RESTART_AFTER
            });
        let Some(template) = plan.template(replica).filter(|_| is_due) else {
            return Ok(());
        };
        let mut settings = Settings::parse(&name, &template.options)?;
        if settings.hardware.is_none() {
            // The same after a reboot of its node, so that it keeps its lease.
            let [a, b, c, d, ..] = sha256(&[name.as_bytes(), &template.revision.to_le_bytes()]);
            settings.choose_hardware([a, b, c, d]);
        }
        self.migrated.remove(&replica.id);
        self.started.insert(replica.id, (name, None));
        around.get_mut::<Guests>().schedule(now, settings)
    }
}

fn status(now: Instant, (state, since): (MachineState<'_>, Instant), was_ready: bool) -> Status {
    match state {
        MachineState::Running if was_ready || now >= since + READY_AFTER => Status::Ready,
        MachineState::Running | MachineState::Changing => Status::Starting,
        MachineState::Paused => Status::Unready("paused".into()),
        MachineState::Off(why, printed) => failed(printed, why),
    }
}

pub struct MachineMover<'a> {
    pub node: NodeNumber,
    pub state: &'a State,
    pub agent: &'a mut MachineAgent,
    pub around: &'a mut Around,
}

impl MachineMover<'_> {
    fn leave(&mut self, journey: &mut Journey) -> Option<Outcome> {
        let Migration { number, to, .. } = journey.migration;
        let ended = match &journey.leaving {
            Some(leaving) => leaving.ended.take().and_then(Result::ok),
            None if journey.failure.is_some() => None,
            None => {
                // The destination takes it only once it knows the plan.
                self.state.reports.get(&to)?.migrations.get(&number)?;
                let begun = Leaving::begin(self.around, &journey.replica.name(), to);
                begun.map(|it| journey.leaving = Some(it)).err().map(Err)
            }
        };
        let why = match ended {
            Some(Ok(())) => String::new(),
            Some(Err(failure)) => failure.text.to_string(),
            None => journey.failure.take()?,
        };
        let moved = journey.leaving.take().and_then(|it| it.moved.take()?.ok());
        let figures = moved.map(|it| Figures {
            pause_ns: it.downtime.as_nanos(),
            sent_bytes: it.sent_bytes as u64,
            connections: UNCOUNTED,
        });
        Some(if self.has(&journey.replica) {
            Outcome::Kept(why)
        } else {
            Outcome::Left(figures)
        })
    }

    fn arrive(&mut self, journey: &mut Journey) -> Option<Outcome> {
        let guests = self.around.get_mut::<Guests>();
        let outcome = match guests.has_arrived() {
            true => Outcome::Arrived { broken: UNCOUNTED },
            false => Outcome::Missed(journey.failure.take()?),
        };
        if let Outcome::Missed(_) = outcome {
            self.agent.started.insert(
                journey.replica.id,
                (journey.replica.name(), Some(Instant::ZERO)),
            );
        }
        guests.let_arrive(None);
        Some(outcome)
    }
}

impl Mover for MachineMover<'_> {
    fn has(&self, replica: &Replica) -> bool {
        self.around
            .get::<Guests>()
            .scheduled(&replica.name())
            .is_some()
    }

    fn maybe_begin(&mut self, replica: &Replica, migration: Migration) -> Result<bool, String> {
        if migration.to == self.node {
            // What is left of an earlier attempt goes first.
            let (name, guests) = (replica.name(), self.around.get_mut::<Guests>());
            if !guests.maybe_unschedule(&name, false) {
                return Ok(false);
            }
            guests.let_arrive(Some(&name));
            self.agent.migrated.insert(replica.id);
            self.agent.started.insert(replica.id, (name, None));
        }
        self.agent.journey = Some(Journey {
            replica: replica.clone(),
            migration,
            leaving: None,
            failure: None,
        });
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        if let Some(journey) = &mut self.agent.journey {
            journey.failure.get_or_insert(why);
        }
    }

    fn take_outcome(&mut self) -> Option<Outcome> {
        let mut journey = self.agent.journey.take()?;
        let outcome = match journey.migration.to == self.node {
            true => self.arrive(&mut journey),
            false => self.leave(&mut journey),
        };
        self.agent.journey = outcome.is_none().then_some(journey);
        outcome
    }
}

//! What the containers have really done, as their guests have reported it. The rules 1, 2, 6 and 7 are checked here.
//!
//! A *run* is one start of a container, until its end.

use super::REHEARSAL;
use super::project::Project;
use super::rules::Rule;
use crate::chaos::Sim;
use crate::guest::{Action, Observation, Record};
use rayos_base::time::Instant;
use rayos_platform::memory::guest::ELASTIC_WATERMARK_BYTES;
use std::collections::{BTreeMap, BTreeSet};

/// A node with less free memory counts as full: its containers wait for memory, or are about to.
const FULL_BYTES: u64 = 2 * ELASTIC_WATERMARK_BYTES as u64;

pub(super) type Records = BTreeSet<Record>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RunState {
    /// Also the state of a run whose virtual machine has been destroyed.
    Running,
    /// It has got its stop signal, or its project is down.
    Stopped,
    /// It has ended by itself.
    Exited,
    OomKilled,
}

pub(super) struct Run {
    pub name: String,
    pub machine: usize,
    pub state: RunState,
    pub active_at: Instant,
    pub synced_at: Option<Instant>,
    /// What it has read or appended, but not synced.
    unsynced: BTreeMap<u8, Records>,
    /// The virtual machine that had taken the volume over when this run appended to it.
    rival: Option<u32>,
}

#[derive(Default)]
struct FileHistory {
    /// `None` for a file on the shared path.
    volume: Option<String>,
    /// The records that must be there.
    durable: Records,
    /// The records of a snapshot or a backup that the owner is restoring.
    restorable: Option<Records>,
}

/// A drain, an update or a rebalance that is complete.
#[derive(Clone, Copy)]
pub(super) enum Maintenance {
    Drain { machine: usize },
    Update,
    Rebalance,
}

#[derive(Default)]
pub(super) struct Episode {
    pub is_calm: bool,
    pub has_disk_damage: bool,
    /// Whether the owner has started containers, which may have been too large for their nodes.
    pub has_starts: bool,
    pub has_oom_kill: bool,
    pub maintenance: Option<Maintenance>,
    /// The runs that were going on when the episode began, each with its machine.
    inherited: Vec<(u32, usize)>,
    /// The containers that have started again, each with the machine of its earlier run.
    pub restarts: BTreeSet<(String, usize)>,
}

#[derive(Default)]
pub(super) struct History {
    pub episode: Episode,
    /// The events of the timeline that belong to earlier episodes.
    pub seen_events: BTreeSet<String>,
    runs: BTreeMap<u32, Run>,
    /// The last run of each container.
    latest: BTreeMap<String, u32>,
    files: BTreeMap<u8, FileHistory>,
    /// The virtual machine that has last opened a file of each volume.
    volume_users: BTreeMap<String, u32>,
    /// The runs that have claimed each container's address on the LAN, in order.
    address_users: BTreeMap<String, Vec<u32>>,
    /// The last `Observation::sequence` of each virtual machine.
    sequences: BTreeMap<u32, u64>,
    /// What rehearsals have appended.
    rehearsed: Records,
}

impl History {
    pub fn add_volumes(&mut self, project: &Project) {
        for service in &project.services {
            let volume = format!("{}_{}", project.name, service.volume);
            self.files.entry(service.file).or_default().volume = Some(volume);
        }
    }

    pub fn latest_run(&self, name: &str) -> Option<&Run> {
        self.runs.get(self.latest.get(name)?)
    }

    fn is_going_on(&self, id: u32) -> bool {
        let run = &self.runs[&id];
        run.state == RunState::Running && self.latest.get(&run.name) == Some(&id)
    }

    pub fn begin_episode(&mut self, sim: &Sim, is_calm: bool) {
        // A node kills for memory only after a while. So the kill for a start that was too large may be yet to come.
        let is_full = |node| sim.world().machine(node).free_bytes() < FULL_BYTES;
        let has_starts = self.episode.has_starts && sim.running().into_iter().any(is_full);

        let going_on = self.runs.iter().filter(|it| self.is_going_on(*it.0));
        self.episode = Episode {
            is_calm,
            has_starts,
            inherited: going_on.map(|(id, run)| (*id, run.machine)).collect(),
            ..Episode::default()
        };
    }

    pub fn end_episode(&mut self, sim: &Sim) {
        if let Some(maintenance) = self.episode.maintenance
            && self.episode.is_calm
        {
            self.check_bystanders(sim, maintenance);
        }

        self.close_ended_runs();
        for file in self.files.values_mut() {
            file.restorable = None;
        }
    }

    fn check_bystanders(&self, sim: &Sim, maintenance: Maintenance) {
        for &(id, machine) in &self.episode.inherited {
            let run = &self.runs[&id];
            let may_stop = match maintenance {
                Maintenance::Drain { machine: drained } => machine == drained,
                Maintenance::Update => true,
                Maintenance::Rebalance => false,
            };
            let has_stopped = may_stop && run.state == RunState::Stopped;
            if !has_stopped && !self.is_going_on(id) {
                let text = format!(
                    "{} on machine {machine} has ended as {:?}",
                    run.name, run.state
                );
                Rule::NoBystanderIsKilled.fail(sim, text);
            }
        }
    }

    /// A run that has ended in a calm episode must have left all its records. Any other may have lost its unsynced ones.
    fn close_ended_runs(&mut self) {
        let ended = Vec::from_iter(
            self.runs
                .keys()
                .copied()
                .filter(|it| !self.is_going_on(*it)),
        );
        for (_, run) in self.runs.iter_mut().filter(|it| ended.contains(it.0)) {
            let unsynced = std::mem::take(&mut run.unsynced);
            for (file, records) in unsynced.into_iter().filter(|_| self.episode.is_calm) {
                self.files.entry(file).or_default().durable.extend(records);
            }
        }
    }

    /// Returns the records that a snapshot or a backup of the project must have, if it begins now.
    pub fn records_of(&self, project: &Project) -> BTreeMap<u8, Records> {
        let mut all = BTreeMap::new();
        for service in &project.services {
            let mut records = self.files[&service.file].durable.clone();
            // The cluster syncs the volumes first, but goes on without that after a fault.
            let run = self
                .latest_run(&service.name)
                .filter(|_| self.episode.is_calm);
            records.extend(
                run.and_then(|it| it.unsynced.get(&service.file))
                    .into_iter()
                    .flatten(),
            );
            all.insert(service.file, records);
        }
        all
    }

    /// Lets the files go back to these records, until the end of the episode.
    pub fn allow_restore(&mut self, saved: &BTreeMap<u8, Records>) {
        for (file, records) in saved {
            self.files.entry(*file).or_default().restorable = Some(records.clone());
        }
    }

    /// Ends the runs of a project that is down. A run whose node has lost power has not reported its end.
    pub fn on_project_down(&mut self, project: &Project) {
        for service in &project.services {
            let id = self.latest.get(&service.name);
            if let Some(run) = id.and_then(|id| self.runs.get_mut(id))
                && run.state == RunState::Running
            {
                run.state = RunState::Stopped;
            }
        }
    }

    pub fn on_volumes_deleted(&mut self, project: &Project) {
        for service in &project.services {
            self.files.entry(service.file).or_default().durable.clear();
            for run in self.runs.values_mut() {
                run.unsynced.remove(&service.file);
            }
        }
    }

    pub fn on_observation(&mut self, sim: &Sim, observation: Observation) {
        let Observation {
            machine,
            vm,
            sequence,
            run: id,
            hostname,
            action,
        } = observation;
        if self.sequences.insert(vm, sequence) >= Some(sequence) {
            let text =
                format!("the virtual machine of {hostname} runs twice, also on machine {machine}");
            Rule::NothingHasTwoUsers.fail(sim, text);
        }
        trace(sim, &hostname, id, machine, &action);

        if hostname == REHEARSAL {
            if let Action::Appended { record, .. } = action {
                self.rehearsed.insert(record);
                sim.count("rehearsed writes");
            }
            return;
        }

        match action {
            Action::ClaimedAddress => return self.on_address_claimed(sim, hostname, id),
            Action::Started => self.on_started(sim, hostname, id, machine),
            Action::Opened { file, ref records } => self.on_opened(sim, id, vm, file, records),
            _ => {}
        }
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        run.machine = machine;
        run.active_at = sim.now();

        match action {
            Action::Appended { file, record } => {
                run.unsynced.entry(file).or_default().insert(record);
                let volume = volume_of(&self.files, file, &run.name);
                let user = self.volume_users.get(volume).copied();
                run.rival = run.rival.or(user.filter(|it| *it != vm));
            }
            Action::Synced { file } => {
                run.synced_at = Some(sim.now());
                let records = run.unsynced.remove(&file).unwrap_or_default();
                let history = self.files.entry(file).or_default();
                history.durable.extend(records);
                // What a run writes to a share may still arrive after its successor has started.
                if let (Some(rival), Some(volume)) = (run.rival, &history.volume) {
                    let text = format!(
                        "{} has written to {volume} after VM {rival:x} took it",
                        run.name
                    );
                    Rule::NothingHasTwoUsers.fail(sim, text);
                }
            }
            Action::GotStopSignal => run.state = RunState::Stopped,
            Action::Exited {
                is_oom_killed: true,
                ..
            } => {
                run.state = RunState::OomKilled;
                self.episode.has_oom_kill = true;
                sim.count("kills for memory");
            }
            Action::Exited { .. } if run.state == RunState::Running => run.state = RunState::Exited,
            _ => {}
        }
    }

    fn on_address_claimed(&mut self, sim: &Sim, name: String, id: u32) {
        let users = self.address_users.entry(name.clone()).or_default();
        if !users.contains(&id) {
            users.push(id);
        } else if users.last() != Some(&id) {
            let text = format!("run {id:x} of {name} answers for the address of its successor");
            Rule::NothingHasTwoUsers.fail(sim, text);
        }
    }

    fn on_started(&mut self, sim: &Sim, name: String, id: u32, machine: usize) {
        if let Some(earlier) = self.latest.insert(name.clone(), id) {
            let restart = (name.clone(), self.runs[&earlier].machine);
            self.episode.restarts.insert(restart);
            sim.count("restarts");
        }
        let run = Run {
            name,
            machine,
            state: RunState::Running,
            active_at: sim.now(),
            synced_at: None,
            unsynced: BTreeMap::new(),
            rival: None,
        };
        self.runs.insert(id, run);
    }

    fn on_opened(&mut self, sim: &Sim, id: u32, vm: u32, file: u8, records: &[Record]) {
        if self.episode.is_calm {
            let name = &self.runs[&id].name;
            let earlier = self
                .runs
                .iter()
                .filter(|it| *it.0 != id && it.1.name == *name);
            let unsynced = Vec::from_iter(
                earlier
                    .filter_map(|it| it.1.unsynced.get(&file))
                    .flatten()
                    .copied(),
            );
            self.files.entry(file).or_default().durable.extend(unsynced);
        }
        for run in self.runs.values_mut() {
            run.unsynced.remove(&file);
        }

        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        let found = Records::from_iter(records.iter().copied());
        if !found.is_disjoint(&self.rehearsed) {
            let text = format!("{} finds a record of a rehearsal in file {file}", run.name);
            Rule::RehearsalsChangeNothing.fail(sim, text);
        }

        let history = self.files.entry(file).or_default();
        let lost = history.durable.difference(&found).count();
        if lost > 0
            && !history
                .restorable
                .as_ref()
                .is_some_and(|it| it.is_subset(&found))
        {
            let count = history.durable.len();
            let text = format!(
                "{} lacks {lost} of the {count} records of file {file}",
                run.name
            );
            Rule::NoRecordIsLost.fail(sim, text);
        }
        history.durable.retain(|it| found.contains(it));
        run.unsynced.insert(file, found);

        let volume = volume_of(&self.files, file, &run.name);
        self.volume_users.insert(volume.into(), vm);
    }
}

/// Many containers use the shared path at once, so each counts as having a volume of its own there.
fn volume_of<'a>(files: &'a BTreeMap<u8, FileHistory>, file: u8, container: &'a str) -> &'a str {
    let volume = files.get(&file).and_then(|it| it.volume.as_deref());
    volume.unwrap_or(container)
}

fn trace(sim: &Sim, name: &str, run: u32, machine: usize, action: &Action) {
    let what = match action {
        Action::Opened { file, records } => {
            format!("finds {} records in file {file}", records.len())
        }
        Action::Started | Action::GotStopSignal | Action::Exited { .. } => format!("{action:?}"),
        _ => return,
    };
    sim.trace(format_args!(
        "GUEST {name}, run {run:x} on machine {machine}: {what}"
    ));
}

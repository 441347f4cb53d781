//! The owner of a home, who types what the guides say. A command that a fault interrupts is repeated.

use super::history::{Maintenance, Records, RunState};
use super::project::Project;
use super::rules::Rule;
use super::{BACKUP_TARGET, Home, Intent, MOVE_NAS, NAS_PATH, REHEARSAL};
use crate::chaos::machines::{EXPIRED_LEASES, LEASE_SECONDS};
use crate::chaos::{Failure, Sim, Task, admin, backups, nemesis, rows};
use rayos_base::time::Duration;
use std::collections::BTreeMap;

/// How long the owner tries a command. The faults of an episode end much sooner.
const RETRY_TIMEOUT: Duration = Duration::from_secs(420);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// A drain that takes longer is given up, because the other nodes may lack the memory.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);
/// Longer than `status` may take to notice.
const BROKEN_TIME: Duration = Duration::from_secs(105);
const TEND_INTERVAL: Duration = Duration::from_secs(10);
const BOOT_DELAY_MAX: Duration = Duration::from_secs(10);
/// The cluster waits five minutes for a PC that is late.
const STAY_OFF_TIME: Duration = Duration::from_secs(330);

type Outcome = Result<(), String>;

/// Whether the nemesis strikes during an operation.
#[derive(Clone, Copy)]
pub(super) enum Weather {
    Any,
    /// The operation includes a fault.
    Faulty,
    /// The operation takes so long that the nemesis could not undo its faults in time.
    Calm,
    /// The operation is a fault, which the cluster survives only without another one.
    OwnFault,
}

#[derive(Clone, Copy)]
pub(super) struct Operation {
    pub name: &'static str,
    pub weather: Weather,
    pub run: for<'a> fn(&'a Home, &'a Sim) -> Task<'a, Outcome>,
}

impl Operation {
    const fn new(
        name: &'static str,
        run: for<'a> fn(&'a Home, &'a Sim) -> Task<'a, Outcome>,
    ) -> Self {
        Self {
            name,
            weather: Weather::Any,
            run,
        }
    }

    const fn with_faults(self) -> Self {
        Self {
            weather: Weather::Faulty,
            ..self
        }
    }

    const fn with_own_fault(self) -> Self {
        Self {
            weather: Weather::OwnFault,
            ..self
        }
    }

    const fn without_faults(self) -> Self {
        Self {
            weather: Weather::Calm,
            ..self
        }
    }
}

pub(super) const MOVE_IN: Operation =
    Operation::new("move-in", |home, sim| Box::pin(home.move_in(sim)));
pub(super) const RESTART_ALL: Operation =
    Operation::new("restart-all", |home, sim| Box::pin(home.restart_all(sim)));
const WAIT: Operation = Operation::new("wait", |_, _| Box::pin(async { Ok(()) })).with_faults();

const OPERATIONS: [Operation; 18] = [
    Operation::new("up", |home, sim| Box::pin(home.update_project(sim))),
    Operation::new("bad-update", |home, sim| Box::pin(home.break_project(sim))),
    Operation::new("down", |home, sim| Box::pin(home.take_down(sim))),
    Operation::new("snapshot", |home, sim| Box::pin(home.use_snapshot(sim))),
    Operation::new("backup", |home, sim| Box::pin(home.use_backup(sim))),
    Operation::new("rehearsal", |home, sim| Box::pin(home.rehearse(sim))),
    Operation::new("drain", |home, sim| Box::pin(home.drain(sim))),
    Operation::new("rebalance", |home, sim| Box::pin(home.rebalance(sim))),
    Operation::new("reboot", |_, sim| Box::pin(admin::reboot(sim))),
    Operation::new("update", |home, sim| Box::pin(home.update_cluster(sim))),
    Operation::new("power-off", |_, sim| Box::pin(power_off(sim))),
    Operation::new("stay-off", |_, sim| Box::pin(leave_one_off(sim))).without_faults(),
    Operation::new("bad-sectors", |_, sim| {
        Box::pin(nemesis::rot_store_log(sim))
    })
    .with_own_fault(),
    Operation::new(EXPIRED_LEASES, |home, sim| {
        Box::pin(home.outlast_leases(sim))
    })
    .with_own_fault(),
    Operation::new(MOVE_NAS, |home, sim| Box::pin(home.move_nas(sim))).with_faults(),
    Operation::new("remove-node", |_, sim| Box::pin(exchange_node(sim))),
    Operation::new("replace-node", |_, sim| Box::pin(admin::replace_node(sim))).with_faults(),
    WAIT,
];

pub(super) fn choose_operation(sim: &Sim) -> Operation {
    let mut enabled = OPERATIONS.to_vec();
    enabled.retain(|it| sim.is_enabled(it.name));
    if enabled.is_empty() {
        return WAIT;
    }
    sim.pick(&enabled)
}

#[derive(Clone, PartialEq, Eq)]
enum Copy {
    Snapshot(String),
    Backup(u64),
}

/// A project as a snapshot or a backup has it.
#[derive(Clone)]
pub(super) struct SavedProject {
    copy: Copy,
    index: usize,
    project: Project,
    records: BTreeMap<u8, Records>,
}

impl Home {
    fn project(&self, index: usize) -> Project {
        self.projects.borrow()[index].0.clone()
    }

    fn set_intent(&self, index: usize, intent: Intent) {
        self.projects.borrow_mut()[index].1 = intent;
    }

    fn any_project(&self, sim: &Sim) -> usize {
        sim.below(self.projects.borrow().len() as u64) as usize
    }

    fn indices(&self) -> std::ops::Range<usize> {
        0..self.projects.borrow().len()
    }

    async fn move_in(&self, sim: &Sim) -> Outcome {
        for index in self.indices() {
            self.up(sim, index).await?;
        }
        Ok(())
    }

    async fn restart_all(&self, sim: &Sim) -> Outcome {
        for index in self.indices() {
            self.projects.borrow_mut()[index].0.version += 1;
            self.up(sim, index).await?;
        }
        Ok(())
    }

    /// Does what `docker compose up --wait` does.
    async fn up(&self, sim: &Sim, index: usize) -> Outcome {
        self.set_intent(index, Intent::Changing);
        self.history.borrow_mut().episode.has_starts = true;
        let attempt = async || {
            let result = apply(sim, &self.project(index), "").await;
            let has_oom_kill = std::mem::take(&mut self.history.borrow_mut().episode.has_oom_kill);
            if has_oom_kill
                || result
                    .as_ref()
                    .is_err_and(|it| it.contains("fits on no node"))
            {
                self.shrink(sim, index);
                return Err("the project is too large".into());
            }
            result
        };
        sim.retry(RETRY_TIMEOUT, attempt).await?;
        self.set_intent(index, Intent::Up);
        Ok(())
    }

    /// The cluster cannot know how much memory a new container will use. So if there is too little, the owner makes
    /// the project use less.
    fn shrink(&self, sim: &Sim, index: usize) {
        sim.count("projects shrunk");
        for service in &mut self.projects.borrow_mut()[index].0.services {
            service.memory_mebibytes = service.memory_mebibytes.div_ceil(2);
        }
    }

    /// Does what the cluster leaves to a person: starts a container without a restart policy that has ended by no
    /// fault of its node, and makes room after a start that the owner has asked for.
    pub(super) async fn tend(&self, sim: &Sim) {
        loop {
            sim.sleep(TEND_INTERVAL).await;
            let Some(index) = self.indices().find(|it| self.needs_owner(sim, *it)) else {
                continue;
            };
            sim.count("repairs by the owner");
            if let Err(error) = self.up(sim, index).await {
                sim.fail(
                    "operations complete",
                    format_args!("a repair did not complete: {error}"),
                );
            }
        }
    }

    fn needs_owner(&self, sim: &Sim, index: usize) -> bool {
        let projects = self.projects.borrow();
        let history = self.history.borrow();
        let episode = &history.episode;
        let is_busy = projects.iter().any(|it| it.1 == Intent::Changing);
        let (project, intent) = &projects[index];
        if is_busy || *intent != Intent::Up || project.is_broken {
            return false;
        }

        project.services.iter().any(|service| {
            let Some(run) = history.latest_run(&service.name) else {
                return false;
            };
            let has_ended = match run.state {
                RunState::OomKilled if episode.has_starts => return true,
                RunState::OomKilled | RunState::Exited => !episode.is_calm,
                // An error of a disk makes Linux panic.
                RunState::Running => {
                    episode.has_disk_damage && sim.now().since(run.active_at) > DRAIN_TIMEOUT
                }
                RunState::Stopped => false,
            };
            has_ended && !service.has_restart_policy
        })
    }

    async fn update_project(&self, sim: &Sim) -> Outcome {
        let index = self.any_project(sim);
        self.projects.borrow_mut()[index].0.version += 1;
        self.up(sim, index).await
    }

    /// Deploys a version that crashes, and goes back much later.
    async fn break_project(&self, sim: &Sim) -> Outcome {
        let index = self.any_project(sim);
        self.up(sim, index).await?;

        self.projects.borrow_mut()[index].0.is_broken = true;
        let project = self.project(index);
        let attempt = async || apply(sim, &project, " --detach").await;
        sim.retry(RETRY_TIMEOUT, attempt).await?;
        sim.sleep(BROKEN_TIME).await;

        self.projects.borrow_mut()[index].0.is_broken = false;
        self.up(sim, index).await
    }

    async fn take_down(&self, sim: &Sim) -> Outcome {
        let index = self.any_project(sim);
        let deletes_volumes = sim.one_in(3);
        self.down(sim, index, deletes_volumes).await?;
        self.set_intent(index, Intent::Down);
        Ok(())
    }

    /// Does what `docker compose down` does.
    async fn down(&self, sim: &Sim, index: usize, deletes_volumes: bool) -> Outcome {
        self.set_intent(index, Intent::Changing);
        let project = self.project(index);
        let options = if deletes_volumes {
            " --volumes --force"
        } else {
            ""
        };
        delete_project(sim, project.name, options).await?;

        if deletes_volumes {
            self.history.borrow_mut().on_volumes_deleted(&project);
            self.forget_snapshots(index);
        }
        Ok(())
    }

    fn forget_snapshots(&self, index: usize) {
        let is_kept = |it: &SavedProject| it.index != index || matches!(it.copy, Copy::Backup(_));
        self.saved.borrow_mut().retain(is_kept);
    }

    /// Takes an earlier copy of a project if there is one, or makes one.
    async fn saved_project(
        &self,
        sim: &Sim,
        is_wanted: fn(&Copy) -> bool,
        save: impl AsyncFn(&Project) -> Result<Copy, String>,
    ) -> Result<SavedProject, String> {
        let index = self.any_project(sim);
        let mut earlier = self.saved.borrow().clone();
        earlier.retain(|it| it.index == index && is_wanted(&it.copy));
        if !earlier.is_empty() && sim.one_in(2) {
            return Ok(sim.pick(&earlier));
        }

        self.up(sim, index).await?;
        self.set_intent(index, Intent::Changing);
        let project = self.project(index);
        let records = self.history.borrow().records_of(&project);
        let copy = sim
            .retry(RETRY_TIMEOUT, async || save(&project).await)
            .await?;
        let saved = SavedProject {
            copy,
            index,
            project,
            records,
        };
        self.saved.borrow_mut().push(saved.clone());
        sim.sleep_up_to(TEND_INTERVAL).await;
        Ok(saved)
    }

    fn begin_restore(&self, saved: &SavedProject) {
        let mut history = self.history.borrow_mut();
        history.allow_restore(&saved.records);
        history.episode.has_starts = true;
        self.projects.borrow_mut()[saved.index] = (saved.project.clone(), Intent::Changing);
    }

    async fn use_snapshot(&self, sim: &Sim) -> Outcome {
        let save = async |project: &Project| {
            let name = format!("s{}", sim.below(u32::MAX.into()));
            exec_once(
                sim,
                &format!("storage snapshot project:{} {name}", project.name),
            )
            .await?;
            Ok(Copy::Snapshot(name))
        };
        let saved = self
            .saved_project(sim, |it| matches!(it, Copy::Snapshot(_)), save)
            .await?;
        let Copy::Snapshot(snapshot) = &saved.copy else {
            return Ok(());
        };

        // `project stop` needs the project's containers.
        self.up(sim, saved.index).await?;
        self.begin_restore(&saved);
        let name = saved.project.name;
        exec(sim, &format!("project stop {name}")).await?;
        exec(sim, &format!("storage restore project:{name} {snapshot}")).await?;
        self.up(sim, saved.index).await
    }

    async fn backed_up_project(&self, sim: &Sim) -> Result<SavedProject, String> {
        let save = async |_: &Project| {
            let answer = exec_once(sim, &format!("backup create {BACKUP_TARGET}")).await?;
            let is_partial = answer.contains("left out: volume");
            let id = backups::created_id(&answer).filter(|_| !is_partial);
            id.map(Copy::Backup).ok_or(answer)
        };
        self.saved_project(sim, |it| matches!(it, Copy::Backup(_)), save)
            .await
    }

    /// Restores a project under another name, lets that write wherever it can, and deletes it.
    async fn rehearse(&self, sim: &Sim) -> Outcome {
        let saved = self.backed_up_project(sim).await?;
        let Copy::Backup(id) = saved.copy else {
            return Ok(());
        };
        if self.projects.borrow()[saved.index].1 == Intent::Changing {
            self.set_intent(saved.index, Intent::Up);
        }

        let name = saved.project.name;
        let options = format!("--project {name} --id {id} --as {REHEARSAL} --force");
        exec(sim, &format!("backup restore {BACKUP_TARGET} {options}")).await?;

        // The deployment may fail for lack of memory, or because its container cannot write to the shared path.
        self.history.borrow_mut().episode.has_starts = true;
        let file = saved.project.rehearsal_file();
        let _ = apply_file(sim, REHEARSAL, &file, " --detach").await;
        sim.sleep(TEND_INTERVAL).await;

        delete_project(sim, REHEARSAL, " --volumes --force").await
    }

    async fn use_backup(&self, sim: &Sim) -> Outcome {
        let saved = self.backed_up_project(sim).await?;
        let Copy::Backup(id) = saved.copy else {
            return Ok(());
        };

        self.begin_restore(&saved);
        self.forget_snapshots(saved.index);
        let name = saved.project.name;
        let line = format!("backup restore {BACKUP_TARGET} --project {name} --id {id} --force");
        let attempt = async || {
            self.down(sim, saved.index, false).await?;
            Ok(exec_once(sim, &line).await.map(drop)?)
        };
        sim.retry(RETRY_TIMEOUT, attempt).await?;

        // The containers start by themselves.
        self.set_intent(saved.index, Intent::Up);
        Ok(())
    }

    async fn drain(&self, sim: &Sim) -> Outcome {
        let machine = sim.any_member();
        let node = sim.node_id(machine);
        exec(sim, &format!("cluster drain {node}")).await?;

        let is_empty = async || {
            let report = sim.json(sim.any_member(), "schedule containers").await?;
            let mut containers = rows(&report, "containers").into_iter();
            let left = containers.find(|it| it["node"] == node);
            left.map_or(Ok(()), |it| Err(it.to_string()))
        };
        if sim.retry(DRAIN_TIMEOUT, is_empty).await.is_ok() {
            self.history.borrow_mut().episode.maintenance = Some(Maintenance::Drain { machine });
            sim.count("complete drains");
        }
        exec(sim, &format!("cluster undrain {node}")).await
    }

    async fn rebalance(&self, sim: &Sim) -> Outcome {
        exec(sim, "schedule rebalance").await?;
        self.history.borrow_mut().episode.maintenance = Some(Maintenance::Rebalance);
        Ok(())
    }

    /// Cuts the power for longer than the leases last, while the DHCP server is a container.
    async fn outlast_leases(&self, sim: &Sim) -> Outcome {
        self.up(sim, 0).await?;
        sim.members().into_iter().for_each(|it| sim.crash(it));
        sim.sleep(Duration::from_secs(LEASE_SECONDS.into())).await;
        switch_on(sim, sim.members()).await;
        Ok(())
    }

    /// The NAS is gone from its old address before the owner tells the cluster.
    async fn move_nas(&self, sim: &Sim) -> Outcome {
        if let Some(nas) = self.nas.borrow_mut().as_mut() {
            nas.change_address(sim);
        }
        sim.sleep_up_to(TEND_INTERVAL).await;
        self.share_nas(sim).await
    }

    pub(super) async fn share_nas(&self, sim: &Sim) -> Outcome {
        let export = self.nas.borrow().as_ref().ok_or("no NAS")?.export();
        exec(
            sim,
            &format!("project shared add {NAS_PATH} --from {export}"),
        )
        .await
    }

    async fn update_cluster(&self, sim: &Sim) -> Outcome {
        admin::update(sim).await?;
        self.history.borrow_mut().episode.maintenance = Some(Maintenance::Update);
        Ok(())
    }
}

async fn apply(sim: &Sim, project: &Project, options: &str) -> Outcome {
    apply_file(sim, project.name, &project.compose_file(), options).await
}

async fn apply_file(sim: &Sim, project: &str, file: &str, options: &str) -> Outcome {
    let node = sim.any_member();
    let path = format!("{project}.yml");
    sim.put_file(node, &path, file.as_bytes()).await?;
    let line = format!("schedule apply {path}{options}");
    sim.exec_within(node, &line, COMMAND_TIMEOUT).await?;
    Ok(())
}

async fn delete_project(sim: &Sim, project: &str, options: &str) -> Outcome {
    let line = format!("project delete {project}{options}");
    let attempt = async || match exec_once(sim, &line).await {
        Err(Failure::Refused(text)) if text.contains("no such project") => Ok(()),
        result => Ok(result.map(drop)?),
    };
    sim.retry(RETRY_TIMEOUT, attempt).await
}

async fn exec_once(sim: &Sim, line: &str) -> Result<String, Failure> {
    sim.exec_within(sim.any_member(), line, COMMAND_TIMEOUT)
        .await
}

async fn exec(sim: &Sim, line: &str) -> Outcome {
    let attempt = async || Ok(exec_once(sim, line).await.map(drop)?);
    sim.retry(RETRY_TIMEOUT, attempt).await
}

/// Switches the cluster off, and its PCs on again one by one.
async fn power_off(sim: &Sim) -> Outcome {
    switch_off(sim).await;
    switch_on(sim, sim.members()).await;
    Ok(())
}

/// Like `power_off`, but one PC stays off until the cluster must have stopped waiting for it.
async fn leave_one_off(sim: &Sim) -> Outcome {
    let absent = sim.any_member();
    let mut others = sim.members();
    others.retain(|it| *it != absent);
    switch_off(sim).await;
    switch_on(sim, others.clone()).await;
    sim.sleep(STAY_OFF_TIME).await;

    // The others may lack the memory for its containers, so those need not run yet.
    let report = sim.json(sim.pick(&others), "schedule containers").await?;
    let node = sim.node_id(absent);
    for row in rows(&report, "containers") {
        if row["node"] == node && row["state"] == "assigned" {
            let text = format!("{} still waits for node {node}, which is off", row["name"]);
            Rule::EverythingRuns.fail(sim, text);
        }
    }

    switch_on(sim, vec![absent]).await;
    Ok(())
}

async fn switch_off(sim: &Sim) {
    // The node may be off before its answer has arrived.
    let _ = exec_once(sim, "poweroff --cluster").await;
    let is_off = || sim.running().is_empty();
    sim.until(COMMAND_TIMEOUT, || is_off().then_some(())).await;
}

async fn switch_on(sim: &Sim, machines: Vec<usize>) {
    for machine in machines {
        sim.sleep_up_to(BOOT_DELAY_MAX).await;
        if !sim.is_up(machine) {
            sim.restart(machine);
        }
    }
}

/// Adds a new PC, and removes an old one in an orderly way.
async fn exchange_node(sim: &Sim) -> Outcome {
    admin::add_node(sim).await?;
    admin::remove_node(sim).await
}

//! The chaos of a home: Compose projects of Linux containers, an owner who works on them, and faults.
//!
//! A run is a series of *episodes*. In each, the owner does one thing. In a *calm* episode nothing else happens, and in
//! the others the nemesis strikes meanwhile. Then the home must *settle*. These rules hold:
//!
//! 1. No synced record is lost, except by a restore or a deletion. In a calm episode, no record is lost at all.
//! 2. No volume and no address has two users.
//! 3. Whatever should run does so within `SETTLE_TIMEOUT` after the last fault.
//! 4. Every restart has a cause in the timeline.
//! 5. `status` is not ok while a container has stalled, and is ok again in the end.
//! 6. A drain or an update that is complete has killed no bystander, and a rebalance has stopped nothing.
//! 7. The rehearsal of a restore changes no real file.

mod history;
mod nas;
mod neighbour;
mod owner;
mod project;
mod rules;

use self::history::{History, RunState};
use self::nas::Nas;
use self::neighbour::Neighbour;
use self::project::Project;
use super::backups::offsite::Offsite;
use super::executor::with_background;
use super::{Sim, TOKEN, Task, Workload, backups, join_all, nemesis};
use crate::dhcp::Fault;
use crate::guest;
use rayos_base::time::Duration;
use std::cell::RefCell;
use std::net::Ipv4Addr;

const CLUSTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 50);
const SHARED_PATH: &str = "/mnt/media";
const NAS_PATH: &str = "/mnt/nas";
/// The kind with which a home has a NAS.
const MOVE_NAS: &str = "move-nas";
/// A container that runs reports something more often than this.
const ACTIVE_WITHIN: Duration = Duration::from_secs(10);
const BACKUP_TARGET: &str = "vault";
const PROJECT_NAMES: [&str; 3] = ["blog", "films", "shop"];
/// The name of the project that rehearses a restore, and the host name of its container.
const REHEARSAL: &str = "drill";
const IMAGE_VERSIONS: u32 = 2;
const HTTP_PORT: u16 = 80;

/// The state of a project, as its owner wants it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Intent {
    Up,
    Down,
    /// The owner is working on the project, so anything may run.
    Changing,
}

#[derive(Default)]
struct Home {
    projects: RefCell<Vec<(Project, Intent)>>,
    history: RefCell<History>,
    saved: RefCell<Vec<owner::SavedProject>>,
    offsite: RefCell<Option<Offsite>>,
    neighbour: RefCell<Option<Neighbour>>,
    nas: RefCell<Option<Nas>>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::<Home>::default()
}

impl Workload for Home {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            upload_image(sim, "linux-runtime", &guest::runtime_file()).await?;
            for version in 1..=IMAGE_VERSIONS {
                let archive = guest::image_archive(version);
                upload_image(sim, &format!("app:{version}"), &archive).await?;
            }
            for line in [
                format!("cluster address add {CLUSTER_ADDRESS}"),
                format!("project shared add {SHARED_PATH}"),
            ] {
                sim.exec(sim.any_member(), &line).await?;
            }

            if sim.is_enabled(MOVE_NAS) {
                self.nas.replace(Some(Nas::new(sim)));
                self.share_nas(sim).await?;
            }

            let mut offsite = Offsite::start(sim).await?;
            backups::add_target(sim, &mut offsite, BACKUP_TARGET, "").await?;
            self.offsite.replace(Some(offsite));

            let count = 2 + sim.below(2) as usize;
            for (index, name) in PROJECT_NAMES.into_iter().enumerate().take(count) {
                let project = Project::choose(sim, name, index);
                self.history.borrow_mut().add_volumes(&project);
                self.projects.borrow_mut().push((project, Intent::Down));
            }

            let projects = self.projects.borrow();
            let addresses = projects.iter().flat_map(|it| it.0.lan_addresses());
            let neighbour = Neighbour::new(sim.lan(), addresses.collect());
            self.neighbour.replace(Some(neighbour));
            Ok(())
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let mut operation = owner::MOVE_IN;
            let mut is_calm = true;
            while sim.is_running() && self.run_episode(sim, operation, is_calm).await {
                operation = owner::choose_operation(sim);
                is_calm = match operation.weather {
                    owner::Weather::Any => !sim.one_in(3),
                    owner::Weather::Faulty | owner::Weather::OwnFault => false,
                    owner::Weather::Calm => true,
                };
            }
        })
    }

    /// Every file is read once more, by a new run of its container.
    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            if sim.outcome.borrow().has_passed() {
                self.run_episode(sim, owner::RESTART_ALL, true).await;
            }
            Ok(())
        })
    }

    fn watch(&self, sim: &Sim) {
        if let Some(offsite) = self.offsite.borrow_mut().as_mut() {
            offsite.catch_up(sim.now());
        }
        if let Some(neighbour) = self.neighbour.borrow_mut().as_mut() {
            neighbour.poll(sim.now());
        }
        if let Some(nas) = self.nas.borrow_mut().as_mut() {
            nas.poll(sim.now());
        }
        if let Some(host) = sim.dhcp_host.borrow_mut().as_mut() {
            host.server.fault = self.is_dhcp_down(sim).then_some(Fault::Silent);
        }
        for observation in sim.witness.take() {
            self.history.borrow_mut().on_observation(sim, observation);
        }
    }
}

impl Home {
    /// The DHCP server is the first project's hub. The simulated guest has none, so a host answers while that container
    /// runs. The owner lets the router stand in while the project is not up, and while a new PC needs its first lease.
    fn is_dhcp_down(&self, sim: &Sim) -> bool {
        let (project, intent) = &self.projects.borrow()[0];
        let has_new_pc = sim.spares().into_iter().any(|it| sim.is_up(it));
        if *intent != Intent::Up || has_new_pc {
            return false;
        }

        let history = self.history.borrow();
        let run = project.hub().and_then(|it| history.latest_run(&it.name));
        run.is_none_or(|it| {
            it.state != RunState::Running || sim.now().since(it.active_at) > ACTIVE_WITHIN
        })
    }

    /// Returns whether all rules have held. A home that has broken one would only repeat that finding.
    async fn run_episode(&self, sim: &Sim, operation: owner::Operation, is_calm: bool) -> bool {
        let weather = if is_calm { "calm" } else { "with faults" };
        sim.trace(format_args!("EPISODE {}, {weather}", operation.name));
        self.history.borrow_mut().begin_episode(sim, is_calm);

        let episode = async {
            let mut tasks: Vec<Task<'_>> = vec![Box::pin(self.operate(sim, operation))];
            if !is_calm && !matches!(operation.weather, owner::Weather::OwnFault) {
                tasks.push(Box::pin(self.suffer(sim)));
            }
            join_all(tasks).await;
            self.settle(sim).await;
        };
        let background: Vec<Task<'_>> =
            vec![Box::pin(self.watch_status(sim)), Box::pin(self.tend(sim))];
        with_background(Box::pin(episode), background).await;

        self.check_timeline(sim).await;

        for (project, intent) in self.projects.borrow().iter() {
            if *intent == Intent::Down && !is_calm {
                self.history.borrow_mut().on_project_down(project);
            }
        }
        self.history.borrow_mut().end_episode(sim);
        sim.outcome.borrow().has_passed()
    }

    async fn operate(&self, sim: &Sim, operation: owner::Operation) {
        match (operation.run)(self, sim).await {
            Ok(()) => sim.count(operation.name),
            Err(error) => {
                let text = format_args!("{} did not complete: {error}", operation.name);
                sim.fail("operations complete", text);
            }
        }
    }

    async fn suffer(&self, sim: &Sim) {
        const DELAY_MAX: Duration = Duration::from_secs(8);
        sim.sleep_up_to(DELAY_MAX).await;
        let strikes = async {
            match sim.below(7) {
                0 => {
                    self.history.borrow_mut().episode.has_disk_damage = true;
                    nemesis::damage_disk(sim).await;
                }
                1 | 2 => nemesis::lose_node_for_long(sim).await,
                _ => nemesis::burst(sim).await,
            }
        };
        sim.act_as("nemesis", strikes).await;
    }
}

async fn upload_image(sim: &Sim, name: &str, file: &[u8]) -> Result<(), String> {
    let head = format!(
        "PUT /images/{name} HTTP/1.1\r\nHost: home\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: {}\r\n\r\n",
        file.len()
    );
    let request = [head.as_bytes(), file].concat();
    let address = sim.address(sim.any_member());
    let response = sim.http(address, HTTP_PORT, &request).await?;
    if response.status >= 300 {
        let body = String::from_utf8_lossy(&response.body);
        return Err(format!("image {name}: {} {body}", response.status));
    }
    Ok(())
}

//! Random commands on a project, compared with a model of its state.

use super::{IMAGE_PATH, MOUNTS, Mounts, Outcome, Site, volume_options};
use crate::assert_contains;
use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use serde_json::json;
use std::collections::BTreeMap;

/// The model knows no full disk. The node's pool has 84 rows for distributed volumes and the snapshots of users.
const VOLUME_SNAPSHOTS_MAX: usize = 40;

/// The text in each volume, by its storage name.
type Contents = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq)]
enum Client {
    Shell,
    DockerCompose,
    /// `docker compose up` and `schedule apply` take turns at random.
    DockerComposeAndApply,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Up,
    UpByUser,
    Set,
    Down,
    Pull,
    Tag,
    RemoveTag,
    Snapshot,
    Rollback,
    Backup,
    Restore,
    DeleteVolume,
}

/// The more frequent ones are repeated.
const STEPS: [Step; 16] = [
    Step::Up,
    Step::Up,
    Step::UpByUser,
    Step::Set,
    Step::Down,
    Step::Down,
    Step::Pull,
    Step::Tag,
    Step::RemoveTag,
    Step::Snapshot,
    Step::Snapshot,
    Step::Rollback,
    Step::Rollback,
    Step::Backup,
    Step::Restore,
    Step::DeleteVolume,
];

#[derive(Clone, Default)]
struct ProjectState {
    /// `None` while the project is down.
    mounts: Option<Mounts>,
    contents: Contents,
}

struct Snapshot {
    /// Without the volumes that have been deleted or replaced since.
    contents: Contents,
    volume_count: usize,
    /// The mounts and the image of the service. Both are `None` if the project was down.
    mounts: Option<Mounts>,
    image: Option<String>,
}

struct Trial {
    site: Site,
    client: Client,
    prng: Prng,
    state: ProjectState,
    snapshots: Vec<Snapshot>,
    backup: Option<ProjectState>,
    /// Those that Docker has made for the image's volume. Each new container gets another.
    anonymous_volumes: Vec<String>,
    write_count: usize,
}

/// Returns the answer of a command that has succeeded. The model knows whether it must.
#[track_caller]
fn expect(outcome: Outcome, must_succeed: bool) -> Option<String> {
    assert_eq!(outcome.is_ok(), must_succeed, "{outcome:?}");
    outcome.ok()
}

impl Trial {
    fn run(client: Client, seed: u64) {
        let mut trial = Self {
            site: Site::new(),
            client,
            prng: Prng::new(seed),
            state: ProjectState::default(),
            snapshots: Vec::new(),
            backup: None,
            anonymous_volumes: Vec::new(),
            write_count: 0,
        };

        let mut step = Step::Up;
        for _ in 0..short_or_long(30, 60) {
            println!("{step:?}");
            trial.perform(step);
            trial.check();
            trial.write();
            step = STEPS[trial.prng.below(STEPS.len() as u64) as usize];
        }
    }

    fn perform(&mut self, step: Step) {
        match step {
            Step::Up | Step::UpByUser | Step::Set => self.update(step),
            Step::Down => self.down(),
            Step::Pull => drop(self.site.pull("app:1", IMAGE_PATH).unwrap()),
            Step::Tag => drop(self.site.move_tag().unwrap()),
            Step::RemoveTag => {
                let has_tag = self.has_tag();
                expect(self.site.remove_tag(), has_tag);
            }
            Step::Snapshot => self.snapshot(),
            Step::Rollback => self.roll_back(),
            Step::Backup => {
                self.site.run("backup create local").unwrap();
                self.backup = Some(self.state.clone());
            }
            Step::Restore => self.restore(),
            Step::DeleteVolume => self.delete_volume(),
        }
    }

    fn has_tag(&mut self) -> bool {
        self.site.docker("GET /images/app:1/json", "").is_ok()
    }

    /// Some versions of the service have one more named volume.
    fn update(&mut self, step: Step) {
        let has_extra = self.prng.one_in(4);
        let mut mounts = Mounts::from([
            ("/named".into(), "ext4.shop-data".into()),
            ("/bind".into(), "ext4.shop-_dir".into()),
        ]);
        if has_extra {
            mounts.insert("/extra".into(), "ext4.shop-extra".into());
        }

        let anonymous_volume = match self.client {
            Client::Shell => self.update_service(step, has_extra),
            Client::DockerComposeAndApply if matches!(step, Step::Up) => self.apply(has_extra),
            _ => self.recreate_container(has_extra),
        };
        if let Some(volume) = anonymous_volume {
            mounts.insert(IMAGE_PATH.into(), volume);
            self.state.mounts = Some(mounts);
        }
    }

    /// Returns the volume that must be at the image's path, unless the command has failed.
    fn update_service(&mut self, step: Step, has_extra: bool) -> Option<String> {
        let mut mounts = Vec::from(MOUNTS);
        if has_extra {
            mounts.push("shop-extra:/extra");
        }

        let set = format!("schedule set shop-db{}", volume_options(&mounts));
        let outcome = match step {
            Step::Set => self.site.run(&set),
            Step::UpByUser => self.site.deploy_as_user(&mounts),
            _ => self.site.deploy(&mounts),
        };

        // A service keeps its image. A user sees a common image only if a service of the project has it.
        let is_up = self.state.mounts.is_some();
        let must_succeed = is_up || (matches!(step, Step::Up) && self.has_tag());
        assert!(outcome.is_ok() || !must_succeed, "{outcome:?}");
        outcome.is_ok().then(|| "ext4.shop-__db".into())
    }

    /// Like `update_service`. Compose hands the anonymous volume of a container on to its replacement.
    fn recreate_container(&mut self, has_extra: bool) -> Option<String> {
        if !self.has_tag() {
            return None;
        }
        let labels = json!({"com.docker.compose.project": "shop"});
        let mut binds = vec![String::from("/srv/shop/site:/bind")];
        for (name, path) in [("shop_data", "/named"), ("shop_extra", "/extra")] {
            let volume = json!({"Name": name, "Labels": labels}).to_string();
            self.site.docker("POST /volumes/create", &volume).unwrap();
            if path != "/extra" || has_extra {
                binds.push(format!("{name}:{path}"));
            }
        }
        let inherited = self.anonymous_volume();
        if let Some(volume) = &inherited {
            binds.push(format!("{}:{IMAGE_PATH}", &volume["ext4.".len()..]));
        }

        self.down();
        let labels = json!({
            "com.docker.compose.project": "shop",
            "com.docker.compose.service": "db",
            "com.docker.compose.container-number": "1",
            "com.docker.compose.oneoff": "False",
            "com.docker.compose.config-hash": "0",
        });
        let body = json!({"Image": "app:1", "Labels": labels, "HostConfig": {"Binds": binds}});
        self.site
            .docker("POST /containers/create?name=shop-db-1", &body.to_string())
            .unwrap();

        Some(inherited.unwrap_or_else(|| self.record_anonymous_volume()))
    }

    /// Like `recreate_container`, by `schedule apply`.
    fn apply(&mut self, has_extra: bool) -> Option<String> {
        if !self.has_tag() {
            return None;
        }
        let mut mounts = vec!["data:/named", "./site:/bind"];
        if has_extra {
            mounts.push("extra:/extra");
        }

        let inherited = self.anonymous_volume();
        self.site.apply(&mounts);
        Some(inherited.unwrap_or_else(|| self.record_anonymous_volume()))
    }

    fn anonymous_volume(&self) -> Option<String> {
        self.state.mounts.as_ref().map(|it| it[IMAGE_PATH].clone())
    }

    /// Returns the anonymous volume of a container that has no predecessor. The volume must be new.
    fn record_anonymous_volume(&mut self) -> String {
        let volume = self.site.mounts().unwrap()[IMAGE_PATH].clone();
        assert!(!self.anonymous_volumes.contains(&volume));
        self.anonymous_volumes.push(volume.clone());
        volume
    }

    fn down(&mut self) {
        let outcome = match self.client {
            Client::Shell => self.site.run("project delete shop"),
            _ => self.site.docker("DELETE /containers/shop-db-1", ""),
        };
        expect(outcome, self.state.mounts.take().is_some());
    }

    fn snapshot(&mut self) {
        let taken_count: usize = self.snapshots.iter().map(|it| it.volume_count).sum();
        if taken_count >= VOLUME_SNAPSHOTS_MAX {
            return;
        }

        let line = format!("storage snapshot project:shop s{}", self.snapshots.len());
        let mut contents = self.state.contents.clone();
        if self.state.mounts.is_some() {
            contents.retain(|volume, _| !self.is_dangling(volume));
        }
        if let Some(answer) = expect(self.site.run(&line), !contents.is_empty()) {
            // It also names what it leaves out.
            for volume in self.state.contents.keys() {
                assert_contains(&answer, volume);
            }
            self.snapshots.push(Snapshot {
                volume_count: contents.len(),
                contents,
                mounts: self.state.mounts.clone(),
                image: self.site.service_image(),
            });
        }
    }

    fn roll_back(&mut self) {
        if self.snapshots.is_empty() {
            return;
        }
        let number = self.prng.below(self.snapshots.len() as u64) as usize;
        let snapshot = &self.snapshots[number];
        let mut left_out = Vec::from_iter(self.state.contents.keys());
        left_out.retain(|it| !snapshot.contents.contains_key(*it));
        let is_whole = snapshot.contents.len() == snapshot.volume_count
            && left_out.iter().all(|it| self.is_dangling(it));

        let line = format!("storage restore project:shop s{number}");
        let mut answer = expect(self.site.run(&line), is_whole);
        if !is_whole && self.prng.one_in(2) {
            let forced = self.site.run(&format!("{line} --force"));
            answer = expect(forced, !snapshot.contents.is_empty());
        }
        let Some(answer) = answer else { return };

        assert_eq!(
            answer.contains("left out"),
            !is_whole || !left_out.is_empty()
        );
        for volume in left_out {
            assert_contains(&answer, &format!("left out: {volume}"));
        }
        self.state.contents.extend(snapshot.contents.clone());

        if let Some(image) = &snapshot.image {
            self.state.mounts.clone_from(&snapshot.mounts);
            assert_eq!(self.site.service_image(), snapshot.image);
            let (name, _) = image.split_once('@').unwrap();
            assert_eq!(self.site.named_image(name), snapshot.image);
        }
    }

    fn is_dangling(&self, volume: &String) -> bool {
        let mut mounted = self.state.mounts.iter().flat_map(Mounts::values);
        self.anonymous_volumes.contains(volume) && mounted.all(|it| it != volume)
    }

    fn restore(&mut self) {
        let Some(backup) = self.backup.clone().filter(|it| !it.contents.is_empty()) else {
            return;
        };
        let answer = self.site.run("backup restore local --project shop --force");
        let answer = answer.unwrap();

        for volume in self.state.contents.keys() {
            let note = format!("volume {}, which this backup", &volume["ext4.".len()..]);
            assert_eq!(
                answer.contains(&note),
                !backup.contents.contains_key(volume),
                "{volume}: {answer}"
            );
        }
        for volume in backup.contents.keys() {
            self.forget_snapshots_of(volume);
        }
        self.state.contents.extend(backup.contents);
        if backup.mounts.is_some() {
            self.state.mounts = backup.mounts;
        }
    }

    fn delete_volume(&mut self) {
        let count = self.state.contents.len() as u64;
        if count == 0 {
            return;
        }
        let index = self.prng.below(count) as usize;
        let volume = self.state.contents.keys().nth(index).unwrap().clone();
        self.site
            .run(&format!("storage delete {volume} --force"))
            .unwrap();
        self.state.contents.remove(&volume);
        self.forget_snapshots_of(&volume);
    }

    fn forget_snapshots_of(&mut self, volume: &str) {
        for snapshot in &mut self.snapshots {
            snapshot.contents.remove(volume);
        }
    }

    fn check(&mut self) {
        assert_eq!(self.site.mounts(), self.state.mounts);
        for (volume, text) in &self.state.contents {
            let line = format!("storage read {volume} 0 --count {}", text.len());
            assert_contains(&self.site.run(&line).unwrap(), text);
        }
    }

    /// Does what the container would: the first use of a volume creates it.
    fn write(&mut self) {
        for volume in self.state.mounts.iter().flat_map(Mounts::values) {
            self.write_count += 1;
            let text = format!("text{:04}", self.write_count);
            let old = self.state.contents.insert(volume.clone(), text.clone());
            if old.is_none() {
                self.site.create_volume(volume);
            }
            self.site
                .run(&format!("storage write {volume} 0 {text}"))
                .unwrap();
        }
    }
}

#[test]
fn a_project_of_the_shell_has_the_data_of_the_model_for_any_seed() {
    for seed in seeds(2..4) {
        Trial::run(Client::Shell, seed);
    }
}

#[test]
fn a_project_of_docker_compose_has_the_data_of_the_model_for_any_seed() {
    for seed in seeds(2..4) {
        Trial::run(Client::DockerCompose, seed);
    }
}

#[test]
fn a_project_of_docker_compose_and_apply_has_the_data_of_the_model_for_any_seed() {
    for seed in seeds(2..4) {
        Trial::run(Client::DockerComposeAndApply, seed);
    }
}

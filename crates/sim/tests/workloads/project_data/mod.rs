//! A project keeps its data through updates, snapshots, backups and restores.
//!
//! These nodes have no simulated guest. So no container starts, and the tests create and write their volumes.

mod model;

use super::layers::{self, Hub, REGISTRY, descriptor, digest};
use crate::api::docker_client::DockerClient;
use crate::api::login::run_as;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::World;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What the images declare as a volume.
const IMAGE_PATH: &str = "/var/db";
const MOUNTS: [&str; 2] = ["shop-data:/named", "shop-_dir/site:/bind"];

/// The answer to a command or a request, which is an error if that has failed.
type Outcome = Result<String, String>;

/// The storage name of the volume at each mount point.
type Mounts = BTreeMap<String, String>;

/// One node, with the images `app:1` and `other:1`, and a user of the project `shop`.
struct Site {
    world: World,
    hub: Hub,
    user_token: String,
    pull_count: usize,
}

fn volume_options(mounts: &[&str]) -> String {
    mounts.iter().map(|it| format!(" --volume {it}")).collect()
}

fn run_line(mounts: &[&str]) -> String {
    let volumes = volume_options(mounts);
    format!("schedule run app:1 --name shop-db --project shop --replicas 0{volumes}")
}

impl Site {
    fn new() -> Self {
        let (mut world, mut hub) = layers::boot(1);
        hub.is_private = false;
        world.exec_ok(0, &format!("containers registry set {REGISTRY}"));
        world.exec_ok(0, "diststore start; backup target add local backups");
        world.exec_ok(0, "user create ann --role operator --project shop");
        let created = world.exec_ok(0, "user token create ann --expires never");
        let mut site = Self {
            world,
            hub,
            user_token: created[..32].into(),
            pull_count: 0,
        };

        for name in ["app:1", "other:1"] {
            site.pull(name, IMAGE_PATH).unwrap();
        }
        site
    }

    fn run(&mut self, line: &str) -> Outcome {
        let answer = self.hub.run_command(&mut self.world, line);
        if answer.has_succeeded {
            Ok(answer.text)
        } else {
            Err(answer.text)
        }
    }

    fn docker(&mut self, line: &str, body: &str) -> Outcome {
        let mut client = DockerClient::connect(&mut self.world, 0);
        client.send(&mut self.world, line, body.as_bytes());
        let (status, body) = client.response(&mut self.world);
        outcome_of(status, body)
    }

    /// Gives the name to a new image. The registry has it only meanwhile, so that any other pull fails.
    fn pull(&mut self, name: &str, volume_path: &str) -> Outcome {
        self.pull_count += 1;
        let process = json!({
            "Cmd": [format!("version-{}", self.pull_count)],
            "Volumes": {volume_path: {}},
        });
        let config = json!({"os": "linux", "architecture": "amd64", "config": process}).to_string();
        let layer = b"layer";
        let manifest =
            json!({"config": descriptor(config.as_bytes()), "layers": [descriptor(layer)]});

        let files = &mut self.hub.files;
        files.insert("1".into(), manifest.to_string().into());
        files.insert(digest(config.as_bytes()), config.into());
        files.insert(digest(layer), layer.into());
        let outcome = self.run(&format!("containers pull {REGISTRY}/app:1 {name}"));
        self.hub.files.clear();
        outcome
    }

    fn move_tag(&mut self) -> Outcome {
        self.docker("POST /images/other:1/tag?repo=app&tag=1", "")
    }

    fn remove_tag(&mut self) -> Outcome {
        self.docker("DELETE /images/app:1?force=1", "")
    }

    fn deploy(&mut self, mounts: &[&str]) -> Outcome {
        self.run(&run_line(mounts))
    }

    fn deploy_as_user(&mut self, mounts: &[&str]) -> Outcome {
        run_as(&mut self.world, &self.user_token, &run_line(mounts), "")
    }

    /// Creates or recreates the container `shop-db-1`. The container fits on no node, so that its start creates no
    /// volume.
    fn apply(&mut self, mounts: &[&str]) {
        let file = format!(
            "services: {{db: {{image: 'app:1', volumes: {mounts:?}, mem_limit: 64G}}}}
volumes: {{data: {{}}, extra: {{}}}}"
        );
        self.world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        let refusal = self.run("schedule apply shop.yml").unwrap_err();
        assert_contains(&refusal, "fits on no node");
    }

    /// Returns `None` if there is no service.
    fn mounts(&mut self) -> Option<Mounts> {
        let config = self.world.kernel(0).cx().config.current();
        let (_, service) = config.iter().find(|(key, _)| key.kind == "service")?;
        let service: Value = serde_json::from_str(service).unwrap();
        let options = service["mounts"]["volume"].as_array().into_iter().flatten();

        let mut mounts = Mounts::new();
        for option in options.filter_map(Value::as_str) {
            let volume = option.split(['/', ':']).next().unwrap();
            let path = option.split(':').nth(1).unwrap();
            mounts.insert(path.into(), format!("ext4.{volume}"));
        }
        Some(mounts)
    }

    /// Returns `NAME@sha256:DIGEST`, or `None` if there is no service.
    fn service_image(&mut self) -> Option<String> {
        let config = self.world.kernel(0).cx().config.current();
        let (_, service) = config.iter().find(|(key, _)| key.kind == "service")?;
        let service: Value = serde_json::from_str(service).unwrap();
        service["image"].as_str().map(String::from)
    }

    /// Returns `NAME@sha256:DIGEST` for the image that has this name now.
    fn named_image(&mut self, name: &str) -> Option<String> {
        let config = self.world.kernel(0).cx().config.current();
        let mut rows = config.iter();
        let (_, image) = rows.find(|(key, _)| key.kind == "image" && key.name == name)?;
        let image: Value = serde_json::from_str(image).unwrap();
        Some(format!("{name}@sha256:{}", image["sha256"].as_str()?))
    }

    /// Deletes the unused programs at once, and returns whether the node still has the program of `image`.
    fn keeps_program(&mut self, image: &str) -> bool {
        // The scheduler and the collector of versions must notice what has been removed.
        self.world.run_for(Duration::from_secs(7));
        self.run("containers images prune").unwrap();
        let (_, digest) = image.rsplit_once(':').unwrap();
        self.run("ls images").unwrap().contains(digest)
    }

    fn create_volume(&mut self, name: &str) {
        self.run(&format!(
            "storage create {name} --type distributed --size 1M"
        ))
        .unwrap();
    }

    /// Returns a site whose project has been deployed, and has its three volumes.
    fn with_project() -> Self {
        let mut site = Self::new();
        site.deploy(&MOUNTS).unwrap();
        for volume in site.mounts().unwrap().values() {
            site.create_volume(volume);
        }
        site
    }

    /// Adds volumes as `docker compose down` leaves them: with a resource and storage, but without a container.
    fn leave_volumes(&mut self, prefix: &str, count: usize, is_anonymous: bool) {
        let mut labels = json!({"com.docker.compose.project": "shop"});
        if is_anonymous {
            labels["com.docker.volume.anonymous"] = json!("");
        }
        for number in 0..count {
            let volume = json!({"Name": format!("shop_{prefix}{number}"), "Labels": labels});
            self.docker("POST /volumes/create", &volume.to_string())
                .unwrap();
            self.create_volume(&format!("ext4.shop-{prefix}{number}"));
        }
    }
}

fn outcome_of(status: u16, body: Vec<u8>) -> Outcome {
    let text = String::from_utf8(body).unwrap();
    if status < 300 { Ok(text) } else { Err(text) }
}

#[test]
fn an_update_keeps_what_an_image_declares_after_its_tag_has_moved_or_gone() {
    let mut site = Site::with_project();
    let mounts = site.mounts();
    site.deploy_as_user(&MOUNTS).unwrap();

    site.move_tag().unwrap();
    assert_contains(&site.deploy_as_user(&MOUNTS).unwrap(), "unchanged shop-db");
    site.run("schedule set shop-db --volume shop-data:/named --volume shop-_dir/site:/bind")
        .unwrap();
    assert_eq!(site.mounts(), mounts);

    // The removed name must not lead to the program of this service.
    site.run("schedule run app:1 --name blog --replicas 0")
        .unwrap();
    site.remove_tag().unwrap();
    site.deploy(&MOUNTS).unwrap();
    site.run("schedule delete blog").unwrap();
    assert_eq!(site.mounts(), mounts);
    let images = site.docker("GET /images/json", "").unwrap();
    assert_eq!(images.matches("\"Id\"").count(), 2, "{images}");
}

#[test]
fn an_image_that_declares_another_volume_does_not_leave_the_data_behind() {
    let mut site = Site::with_project();
    site.pull("app:1", "/var").unwrap();
    assert_contains(
        &site.deploy(&MOUNTS).unwrap_err(),
        "add --volume shop-__db/var%2Fdb:/var/db",
    );
    site.deploy(&["shop-__db/var%2Fdb:/var/db"]).unwrap();
    assert_eq!(site.mounts().unwrap()[IMAGE_PATH], "ext4.shop-__db");
}

#[test]
fn apply_refuses_an_image_that_would_leave_an_anonymous_volume_behind() {
    let mut site = Site::new();
    site.apply(&[]);
    let mounts = site.mounts().unwrap();

    site.pull("app:1", "/var").unwrap();
    let refusal = site.run("schedule apply shop.yml").unwrap_err();
    assert_contains(&refusal, "add /var/db to the service's volumes");
    assert_eq!(site.mounts().unwrap(), mounts);

    site.apply(&[IMAGE_PATH]);
    assert_eq!(site.mounts().unwrap()[IMAGE_PATH], mounts[IMAGE_PATH]);
}

#[test]
fn a_schedule_keeps_whole_snapshots_of_a_project_that_is_down() {
    let mut site = Site::with_project();
    site.run("storage schedules add project:shop --every 10s --keep 2")
        .unwrap();
    site.world.run_for(Duration::from_secs(22));
    site.run("project delete shop").unwrap();
    let listed = site.run("storage snapshots").unwrap();

    site.world.run_for(Duration::from_secs(16));
    assert_eq!(site.run("storage snapshots").unwrap(), listed);
    assert_contains(&site.run("storage schedules").unwrap(), "paused");
    let names = Vec::from_iter(
        listed
            .split_whitespace()
            .filter(|it| it.starts_with("auto:")),
    );
    assert_eq!(names.len(), 2 * 3, "{listed}");
    // A restore brings the service back, so the schedule would go on and delete these snapshots.
    site.run("storage schedules remove project:shop").unwrap();
    for name in names {
        let answer = site.run(&format!("storage restore project:shop {name}"));
        assert_eq!(answer.unwrap().matches("rolled").count(), 3);
    }
    assert!(site.mounts().is_some());
    site.run("project delete shop").unwrap();

    // Only the name of `shop-data` says that it is the project's.
    let answer = site.run("project delete shop --volumes --force").unwrap();
    assert_contains(&answer, "deleted volume ext4.shop-__db");
    assert_contains(&answer, "kept volume shop-data");
}

#[test]
fn a_snapshot_keeps_the_old_image_until_the_last_one_is_deleted() {
    let mut site = Site::with_project();
    let old = site.service_image().unwrap();
    site.run("storage snapshot project:shop first").unwrap();
    let config = site.world.kernel(0).cx().config.current().clone();
    site.run("storage snapshot project:shop second").unwrap();
    assert!(*site.world.kernel(0).cx().config.current() == config);

    // Deleting the service also drops the version to which the scheduler could roll it back.
    site.pull("app:1", IMAGE_PATH).unwrap();
    site.run("project delete shop").unwrap();
    site.deploy(&MOUNTS).unwrap();
    site.run("schedule run app:1 --name shop-new --project shop --replicas 0")
        .unwrap();
    assert_ne!(site.service_image().unwrap(), old);
    site.run("storage delete project:shop@first").unwrap();
    assert!(site.keeps_program(&old));

    // The new service has a volume that the snapshot lacks.
    let answer = site
        .run("storage restore project:shop second --force")
        .unwrap();
    assert_contains(&answer, "removed service shop-new");
    assert_eq!(site.service_image().unwrap(), old);
    assert_eq!(site.named_image("app:1").unwrap(), old);
    site.deploy(&MOUNTS).unwrap();
    assert_eq!(site.service_image().unwrap(), old);

    site.run("project delete shop").unwrap();
    site.run("storage delete project:shop@second").unwrap();
    assert!(!site.keeps_program(&old));
}

#[test]
fn a_restore_takes_no_name_from_another_project() {
    let mut site = Site::with_project();
    let old = site.service_image();
    site.run("storage snapshot project:shop s").unwrap();
    site.pull("app:1", IMAGE_PATH).unwrap();
    let new = site.named_image("app:1");
    site.run("project delete shop").unwrap();

    site.run("schedule run app:1 --name shop-db --replicas 0")
        .unwrap();
    let refusal = site.run("storage restore project:shop s").unwrap_err();
    assert_contains(&refusal, "service shop-db has a name that the snapshot");
    site.run("schedule delete shop-db").unwrap();

    site.run("schedule run app:1 --name wiki-db --project wiki --replicas 0")
        .unwrap();
    let answer = site.run("storage restore project:shop s").unwrap();
    assert_contains(&answer, "left out: the image name app:1");
    assert_eq!(site.service_image(), old);
    assert_eq!(site.named_image("app:1"), new);
}

#[test]
fn a_snapshot_of_too_many_volumes_leaves_out_only_dangling_ones_and_names_them() {
    let mut site = Site::new();
    site.leave_volumes("data", 1, false);
    site.leave_volumes("old", 32, true);

    for line in [
        "storage snapshot project:shop s",
        "storage restore project:shop s",
    ] {
        let answer = site.run(line).unwrap();
        assert_contains(&answer, "ext4.shop-data0");
        assert_eq!(answer.matches("left out: ext4.shop-old").count(), 32);
        assert_eq!(answer.matches("left out").count(), 32, "{answer}");
    }
}

#[test]
fn a_project_with_too_many_named_volumes_gets_no_partial_snapshot_but_can_be_deleted() {
    let mut site = Site::new();
    site.leave_volumes("data", 33, false);
    let refusal = site.run("storage snapshot project:shop s").unwrap_err();
    assert_contains(&refusal, "at most 32 volumes");

    let answer = site.run("project delete shop --volumes").unwrap();
    assert_eq!(answer.matches("deleted volume").count(), 33, "{answer}");
}

#[test]
fn the_bind_mount_of_a_limited_users_job_imports_nothing() {
    let mut site = Site::new();
    // The user may use only an image that the project already has.
    site.deploy(&[]).unwrap();
    let file = "services: {dump: {image: 'app:1', command: x, mem_limit: 8M, cap_drop: [ALL], cron: '@yearly', volumes: ['./site:/bind']}}";
    let line = "schedule apply - --detach --name shop";
    run_as(&mut site.world, &site.user_token, line, file).unwrap();

    let config = site.world.kernel(0).cx().config.current();
    let mut strings = config.iter().flat_map(|(_, json)| json.split('"'));
    let mount = strings.find(|it| it.contains(":/bind")).unwrap();
    assert_contains(mount, "noimport");
}

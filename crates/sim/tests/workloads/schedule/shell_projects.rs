//! A project of the shell does the same bound to a node, and scheduled.

use super::kernels::containers;
use super::ports::{GET, Site};
use crate::api::lab::Lab;
use crate::assert_contains;
use crate::security::ways::create_user;
use rayos_base::time::Duration;
use rayos_sim::programs;

const WAYS: [(&str, u8); 3] = [("containers", 1), ("schedule", 1), ("schedule", 3)];

impl Site {
    /// Runs a service of the project `shop` with `containers run` or `schedule run`.
    #[track_caller]
    pub(super) fn run_in_shop(&mut self, command: &str, image: &str, name: &str, options: &str) {
        let common = "--project shop -m 128K --restart on-failure";
        let line = format!("{command} run {image} --name shop-{name} {common} {options}");
        self.world.exec_ok(0, &line);
    }

    /// `migrate` runs the image `job` once. `dial.wasm` fails unless `db` is ready, which takes two seconds.
    fn run_shop(&mut self, command: &str, job: &str) {
        let db = "--expose 5432 --readiness /,delay=2s";
        self.run_in_shop(command, "web.wasm", "db", db);
        self.run_in_shop(command, job, "migrate", "--depends-on shop-db -- db 5432");
        let web = "-p 8080:80 --depends-on shop-db --depends-on shop-migrate:completed";
        self.run_in_shop(command, "web.wasm", "web", web);
        self.wait(6000);
    }
}

#[test]
fn ports_and_dependencies_give_the_same_result_on_one_node_and_on_three() {
    for (command, node_count) in WAYS {
        let mut site = Site::new(node_count);
        site.run_shop(command, "dial.wasm");
        for node in 1..=node_count {
            assert_contains(&site.fetch(node, 8080, GET), "hello");
        }
        assert_contains(&site.answer("schedule logs shop-migrate"), "200 OK");
        assert_contains(
            &site.answer("schedule status"),
            "shop-db web:latest 1 1 1 running shop shop-migrate dial:latest 1 0 0 completed shop shop-web web:latest 1 1 1 running",
        );
        let status = site.answer("status");
        assert!(!status.contains("shop-"), "{status}");

        site.world
            .exec_ok(0, "schedule set shop-web --port 8081:80");
        site.wait(5000);
        assert_contains(&site.fetch(1, 8081, GET), "hello");
        assert_eq!(site.fetch(1, 8080, GET), "");

        site.world.exec_ok(0, "project delete shop");
        site.wait(500);
        assert_eq!(site.answer("ps"), "none");
    }
}

#[test]
fn a_failed_job_holds_back_its_dependents() {
    for (command, node_count) in WAYS {
        let mut site = Site::new(node_count);
        site.run_shop(command, "trap.wasm");
        assert_eq!(site.fetch(1, 8080, GET), "");
        assert_contains(
            &site.answer("schedule show shop-web"),
            "waiting for shop-migrate",
        );

        site.world
            .exec_ok(0, "schedule set shop-migrate --image dial.wasm");
        site.wait(4000);
        assert_contains(&site.fetch(node_count, 8080, GET), "hello");
    }
}

#[test]
fn a_completed_job_does_not_run_again_when_its_node_dies() {
    let mut site = Site::new(3);
    site.run_shop("schedule", "dial.wasm");
    let before = site.answer("schedule containers | match migrate");
    for node in [1, 2, 0] {
        site.world.crash(node);
        site.wait(12_000);
        assert_contains(&site.fetch(1 + (node as u8 + 1) % 3, 8080, GET), "hello");
        site.world.restart(node);
        site.wait(4000);
    }
    assert_eq!(site.answer("schedule containers | match migrate"), before);
    let logs = site.answer("schedule logs shop-migrate");
    assert_eq!(logs.matches("200 OK").count(), 1, "{logs}");
}

#[test]
fn bound_services_start_in_order_and_can_be_changed_without_a_quorum() {
    let mut site = Site::new(3);
    site.run_shop("containers", "dial.wasm");

    site.world.crash(1);
    site.world.crash(2);
    site.world.power_cycle(0);
    site.wait(1000);
    assert_contains(
        &site.answer("containers show shop-web"),
        "waiting for shop-db",
    );

    site.wait(4000);
    assert_contains(&site.fetch(1, 8080, GET), "hello");
    let logs = site.answer("containers logs shop-migrate");
    assert_eq!(logs.matches("200 OK").count(), 1, "{logs}");

    for (line, view, part) in [
        (
            "schedule scale shop-web 0",
            "containers show shop-web",
            "state stopped",
        ),
        (
            "containers start shop-web",
            "schedule show shop-web",
            "state running",
        ),
        (
            "schedule set shop-web --env A=1",
            "containers show shop-web",
            "--env A=1",
        ),
        (
            "containers set shop-web --cpu 50%",
            "schedule options shop-web",
            "--cpu 50%",
        ),
        (
            "schedule delete shop-web",
            "containers show shop-web",
            "no such container",
        ),
    ] {
        site.world.exec_ok(0, line);
        site.wait(500);
        assert_contains(&site.answer(view), part);
    }
}

#[test]
fn a_pod_is_placed_and_drained_as_a_whole() {
    let mut site = Site::new(3);
    let run_pod = |site: &mut Site, options: &str| {
        let options = format!("--pod shop-main {options}");
        site.run_in_shop(
            "schedule",
            "web.wasm",
            "server",
            &format!("--expose 81 {options}"),
        );
        site.run_in_shop(
            "schedule",
            "sleep.wasm",
            "a_sidecar_with_a_long_name",
            &options,
        );
        site.wait(3000);
    };
    run_pod(&mut site, "");
    assert_contains(&site.answer("containers pods"), "2/2");

    site.world.exec_ok(0, "cluster drain 1");
    site.wait(5000);
    assert_contains(&site.world.exec_ok(1, "containers pods"), "2/2");
    assert_eq!(site.answer("containers pods"), "none");

    site.world.exec_ok(0, "project delete shop");
    run_pod(&mut site, "--node 3");
    assert_contains(&site.world.exec_ok(2, "containers pods"), "2/2");
    assert_contains(
        &site.answer("containers create sleep --pod shop-main"),
        "both bound and scheduled",
    );
}

#[test]
fn what_cannot_work_is_refused() {
    let mut site = Site::new(1);
    for (line, part) in [
        ("schedule run sleep.wasm --name a", "created"),
        ("schedule run sleep --name b --depends-on a", "created"),
        ("schedule set a --depends-on b", "cycle"),
        ("schedule set a --depends-on c", "no service of the cluster"),
        ("schedule set a --pod p --replicas 2", "--pod can have 1"),
        (
            "containers run sleep --depends-on a",
            "no service of this node",
        ),
        ("containers run sleep -m 128K", "started"),
        ("schedule scale sleep 2", "bound to its node"),
        ("schedule set sleep --node 2", "bound to its node"),
    ] {
        assert_contains(&site.answer(line), part);
    }
}

#[test]
fn an_exclusive_service_keeps_running_if_the_job_of_its_update_fails() {
    let mut site = Site::new(1);
    site.run_shop("schedule", "dial.wasm");
    site.world.exec_ok(0, "schedule set shop-web --exclusive");
    site.wait(5000);
    let before = site.answer("schedule containers | match shop-web");
    let ready = site.answer("schedule containers | where state=ready");
    assert_contains(&ready, "shop-web");

    site.world
        .exec_ok(0, "schedule set shop-migrate --image trap.wasm");
    site.wait(2000);
    site.world.exec_ok(0, "schedule set shop-web --env A=1");
    site.wait(4000);
    assert_eq!(site.answer("schedule containers | match shop-web"), before);
}

#[test]
fn an_update_that_completes_replaces_a_server_and_can_be_rolled_back() {
    let mut site = Site::new(1);
    for (line, state) in [
        (
            "schedule run sleep.wasm --name a -m 128K --restart on-failure",
            "running",
        ),
        ("schedule set a --image cgi.wasm", "completed"),
        ("schedule rollback a", "running"),
    ] {
        site.world.exec_ok(0, line);
        site.wait(4000);
        assert_contains(&site.answer("schedule status"), state);
    }
}

#[test]
fn a_bound_update_survives_a_power_cut_and_a_start_gives_up_on_a_paused_dependency() {
    let mut site = Site::new(1);
    site.run_shop("containers", "dial.wasm");
    site.world.exec_ok(0, "schedule set shop-web --env A=1");
    site.world.power_cycle(0);
    site.wait(6000);
    assert_contains(&site.fetch(1, 8080, GET), "hello");

    site.world.exec_ok(0, "containers pause shop-db");
    let refusal = site.docker("POST /containers/shop-web/restart", "", 500);
    assert_contains(&refusal.to_string(), "depends on shop-db: paused");
}

#[test]
fn a_project_stops_in_reverse_order_and_starts_again_without_its_job() {
    for (command, suffixes) in [
        ("containers", &[""][..]),
        ("schedule", &["-1", "-2", "-3"][..]),
    ] {
        let mut site = Site::new(1);
        site.run_shop(command, "dial.wasm");

        site.world.feed(0, b"project stop shop\n");
        let mut history = Vec::new();
        site.world.run_until(Duration::from_secs(6), |world| {
            let containers = containers(world, 0);
            history.push(["shop-web", "shop-db"].map(|service| {
                let mut names = suffixes.iter().map(|it| format!("{service}{it}"));
                names.any(|name| containers.table.get(&name).is_some_and(|it| it.is_alive()))
            }));
            false
        });

        history.dedup();
        assert!(
            history.ends_with(&[[false, true], [false, false]]),
            "{history:?}"
        );

        site.world.serial(0).take_output();
        site.world.power_cycle(0);
        site.wait(3000);
        assert_contains(&site.answer("project list"), "3 0 stopped");

        assert_eq!(
            site.answer("project start project:shop"),
            "started shop-db unchanged shop-migrate started shop-web"
        );
        assert_contains(&site.fetch(1, 8080, GET), "hello");
    }
}

#[test]
fn a_stopped_project_keeps_its_replica_counts_and_its_owner() {
    let lab = &mut Lab::boot(&[""]);
    let program = programs::compile("sleep").unwrap();
    lab.world.put_file(0, "a.wasm", &program).unwrap();
    lab.run("schedule run a.wasm --name shop-a --project shop -m 128K --replicas 2");
    lab.wait_ms(2000);
    create_user(lab, "root", "--role admin", 1);
    let token = create_user(lab, "op", "--role operator", 2);
    lab.run("user console-login on");
    lab.run(&token);
    let is_charged = |lab: &mut Lab| {
        let config = lab.world.kernel(0).cx().config.current();
        config
            .iter()
            .any(|(key, _)| key.name == "shop-a" && config.owner(key).is_some())
    };
    lab.run("project stop shop; project stop shop");
    assert!(!is_charged(lab));
    lab.run("project start shop");
    assert!(is_charged(lab));
    lab.run("project stop shop; schedule set shop-a --env A=1; project start shop");
    let ready = lab.run("schedule containers | where state=ready");
    assert_eq!(ready.matches("ready").count(), 2, "{ready}");
}

#[test]
fn a_deleted_project_loses_only_its_own_volumes_and_only_on_request() {
    const MOUNTS: &str = "-v shop-data:/a -v photos:/b -v shop-old:/c:external";
    const DELETE: &str = "project delete shop --volumes";
    for (command, node_count) in [("containers", 1), ("schedule", 3)] {
        let mut site = Site::new(node_count);
        site.run_in_shop(command, "sleep.wasm", "db", MOUNTS);
        site.wait(4000);
        site.world.exec_ok(0, "project delete shop");
        assert_eq!(site.answer("project list"), "none");
        assert_contains(&site.answer("containers volumes"), "shop-data");

        site.run_in_shop(command, "sleep.wasm", "db", MOUNTS);
        site.wait(4000);
        site.world
            .exec_ok(0, "containers create sleep -m 128K -v shop-data:/a");
        assert_contains(&site.answer(DELETE), "service sleep also uses");
        site.world.exec_ok(0, "containers delete sleep");
        if node_count > 1 {
            site.world
                .exec_ok(0, "storage snapshot project:shop monday");
            assert_contains(&site.answer(DELETE), "has snapshots");
        }
        assert_contains(&site.answer("project list"), "1 1 running");
        site.world
            .exec_ok(usize::from(node_count - 1), &format!("{DELETE} --force"));
        site.wait(500);
        let volumes = site.answer("containers volumes");
        assert_contains(&volumes, "photos");
        assert_contains(&volumes, "shop-old");
        assert!(!volumes.contains("shop-data"), "{volumes}");
    }
}

#[test]
fn a_project_that_moved_to_the_cluster_does_not_delete_its_old_local_volume() {
    let mut site = Site::new(1);
    site.run_in_shop("containers", "sleep.wasm", "db", "-v shop-data:/a");
    site.world.exec_ok(0, "project delete shop");

    let file = "services: {db: {image: sleep, volumes: ['data:/a']}}\nvolumes: {data: {}}";
    assert_contains(&site.apply(file), "is local to one node");

    site.run_in_shop("schedule", "sleep.wasm", "db", "-v shop-data:/a");
    assert_contains(
        &site.answer("project delete shop --volumes"),
        "is not the volume",
    );
}

#[test]
fn a_volume_that_is_added_later_starts_distributed_storage() {
    let mut site = Site::new(1);
    site.run_in_shop("schedule", "sleep.wasm", "db", "");
    let answer = site.answer("schedule set shop-db --volume data:/a");
    assert_contains(&answer, "started distributed storage");
}

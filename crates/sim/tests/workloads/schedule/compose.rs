//! One model: a Compose file does the same bound to a node, scheduled on one node, and scheduled on three.

use super::kernels::containers;
use super::ports::{GET, Site};
use crate::api::lab::Lab;
use crate::api::ssh_logins::log_in;
use crate::assert_contains;
use crate::security::ways::{create_user, drain};
use rayos_base::time::Duration;
use rayos_sim::programs;

/// `migrate` runs once, and fails unless `db` is ready, which takes two seconds.
const SHOP: &str = "services:
  web:
    image: web.wasm
    mem_limit: 128K
    ports: ['8080:80']
    depends_on: {migrate: {condition: service_completed_successfully}, db: {condition: service_healthy}}
  migrate: {image: dial.wasm, mem_limit: 128K, command: db 5432, depends_on: {db: {condition: service_healthy}}}
  db: {image: web.wasm, mem_limit: 128K, expose: [5432], readinessProbe: {httpGet: {path: /}, initialDelaySeconds: 2}}
";
const STARTED: &str = "started shop-db started shop-migrate started shop-web";
const WAYS: [(&str, u8); 3] = [("containers", 1), ("schedule", 1), ("schedule", 3)];

impl Site {
    /// Returns the answer of the first node, in one line.
    pub(super) fn answer(&mut self, line: &str) -> String {
        let answer = self.world.try_exec(0, line, Duration::from_secs(100));
        Vec::from_iter(answer.unwrap().text.split_whitespace()).join(" ")
    }

    pub(super) fn apply(&mut self, command: &str, file: &str) -> String {
        self.world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        self.answer(&format!("{command} apply shop.yml"))
    }
}

#[test]
fn files_on_the_exchange_partition_do_not_become_empty_bind_mounts() {
    let mut site = Site::new(1);
    site.world.put_file(0, "web.conf", b"a").unwrap();
    let file = "services: {web: {image: web, volumes: ['./web.conf:/web.conf']}}";
    assert_contains(
        &site.apply("schedule", file),
        "./web.conf is on the exchange partition",
    );

    // Reading creates no directory, and so needs no Linux.
    assert_contains(
        &site.answer("schedule apply /projects/shop/compose.yaml"),
        "no such file",
    );
    site.world.put_file(0, "a.yml", SHOP.as_bytes()).unwrap();
    assert_eq!(site.answer("schedule apply a.yml --name shop"), STARTED);
    assert_contains(&site.answer("project list"), "8080:80");
}

#[test]
fn a_file_with_ports_and_dependencies_gives_the_same_result_on_one_node_and_on_three() {
    for (command, node_count) in WAYS {
        let mut site = Site::new(node_count);
        assert_eq!(site.apply(command, SHOP), STARTED);
        site.wait(100);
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
        assert_eq!(
            site.apply(command, SHOP),
            STARTED.replace("started", "unchanged")
        );

        let moved = SHOP.replace("8080", "8081");
        assert_contains(
            &site.apply(command, &moved),
            "unchanged shop-migrate updated shop-web",
        );
        assert_contains(&site.fetch(1, 8081, GET), "hello");
        assert_eq!(site.fetch(1, 8080, GET), "");

        assert_eq!(
            site.apply(command, "services:"),
            STARTED.replace("started", "removed")
        );
        assert_eq!(site.answer("ps"), "none");
    }
}

#[test]
fn a_failed_job_holds_back_its_dependents_and_rolls_an_update_back() {
    for (command, node_count) in WAYS {
        let mut site = Site::new(node_count);
        let broken = SHOP.replace("dial.wasm", "trap.wasm");
        for _ in 0..2 {
            assert_contains(
                &site.apply(command, &broken),
                "service shop-web: depends on shop-migrate: ",
            );
            assert_eq!(site.fetch(1, 8080, GET), "");
        }
        assert_contains(
            &site.answer("schedule show shop-web"),
            "waiting for shop-migrate",
        );
        assert_eq!(
            site.apply(command, SHOP),
            "unchanged shop-db updated shop-migrate started shop-web"
        );

        let answer = site.apply(command, &broken.replace("8080", "8081"));
        assert!(answer.ends_with("; rolled back"), "{answer}");
        site.wait(100);
        assert_contains(&site.fetch(node_count, 8080, GET), "hello");
        assert_contains(
            &site.answer("schedule status"),
            "shop-migrate dial:latest 0 0 0 stopped",
        );
    }
}

#[test]
fn a_completed_job_does_not_run_again_when_its_node_dies() {
    let mut site = Site::new(3);
    assert_eq!(site.apply("schedule", SHOP), STARTED);
    site.wait(3000);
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
    assert_eq!(site.apply("containers", SHOP), STARTED);
    site.wait(3000);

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
    let file = "services:
  server: {image: web.wasm, mem_limit: 128K, expose: [81], pod: main}
  a_sidecar_with_a_long_name: {image: sleep.wasm, mem_limit: 128K, pod: main}";
    assert_contains(&site.apply("schedule", file), "started shop-a_sidecar");
    assert_contains(&site.answer("containers pods"), "2/2");
    site.world.exec_ok(0, "cluster drain 1");
    site.wait(5000);
    assert_contains(&site.world.exec_ok(1, "containers pods"), "2/2");
    assert_eq!(site.answer("containers pods"), "none");
    let pinned = file.replace("pod: main", "pod: main, deploy: {node: 3}");
    assert_contains(&site.apply("schedule", &pinned), "updated shop-a_sidecar");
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
    let huge = "services: {a: {image: sleep, mem_limit: 4G}}";
    assert_contains(
        &site.apply("schedule", huge),
        "fits on no node (node 1: not enough memory",
    );
    assert_contains(
        &site.apply("containers", SHOP),
        "project shop runs in the cluster",
    );
}

#[test]
fn an_exclusive_service_keeps_running_if_the_job_of_its_update_fails() {
    let mut site = Site::new(1);
    let file = SHOP.replace("    ports:", "    deploy: {exclusive: true}\n    ports:");
    assert_eq!(site.apply("schedule", &file), STARTED);
    let before = site.answer("schedule containers | match shop-web");
    let broken = file
        .replace("dial.wasm", "trap.wasm")
        .replace("8080", "8081");
    assert_contains(&site.apply("schedule", &broken), "depends on shop-migrate");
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
fn a_bound_update_survives_a_power_cut_and_gives_up_on_a_paused_dependency() {
    let mut site = Site::new(1);
    assert_eq!(site.apply("containers", SHOP), STARTED);
    site.world.exec_ok(0, "schedule set shop-web --env A=1");
    site.world.power_cycle(0);
    site.wait(6000);
    assert_contains(&site.fetch(1, 8080, GET), "hello");
    site.world.exec_ok(0, "containers pause shop-db");
    assert_contains(
        &site.apply("containers", SHOP),
        "depends on shop-db: paused; rolled back",
    );
}

const SLOW: &[u8] = b"services:
  db: {image: web.wasm, mem_limit: 128K, expose: [80], readinessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 30}}";

#[test]
fn apply_tells_a_terminal_once_what_it_waits_for() {
    let mut site = Site::new(1);
    site.world.put_file(0, "shop.yml", SLOW).unwrap();
    let line = &mut site.world.machine(0).settings.command_line;
    *line = line.replace("shell=framed", "");
    site.world.power_cycle(0);
    site.wait(3000);
    site.world.feed(0, b"schedule apply shop.yml\r");
    site.wait(6000);
    let output = site.world.serial(0).take_output();
    let shown = String::from_utf8_lossy(&output);
    let lines = shown.matches("waiting for shop-db: starting");
    assert_eq!(lines.count(), 1, "{shown}");
}

#[test]
fn apply_tells_an_ssh_client_what_it_waits_for() {
    let lab = &mut Lab::boot(&[""]);
    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "web.wasm", &program).unwrap();
    lab.world.put_file(0, "shop.yml", SLOW).unwrap();
    create_user(lab, "root", "--role admin", 1);
    let mut client = log_in(lab, 1, 0);
    client.open(lab, 0, b"exec", &[b"containers apply shop.yml"]);
    lab.wait_ms(3000);
    let output = client.decrypt(&drain(lab, client.stream));
    assert_contains(&String::from_utf8_lossy(&output), "waiting for shop-db");
}

#[test]
fn a_project_stops_in_reverse_order_and_starts_again_without_its_job() {
    for (command, suffixes) in [
        ("containers", &[""][..]),
        ("schedule", &["-1", "-2", "-3"][..]),
    ] {
        let mut site = Site::new(1);
        assert_eq!(site.apply(command, SHOP), STARTED);

        site.world.feed(0, b"project stop shop\n");
        let mut history = Vec::new();
        site.world.run_until(Duration::from_secs(6), |world| {
            let containers = containers(world, 0);
            history.push(["shop-web", "shop-db"].map(|service| {
                let mut names = suffixes.iter().map(|it| format!("{service}{it}"));
                names.any(|name| {
                    containers
                        .table
                        .get(&name)
                        .is_some_and(|it| it.state.is_alive())
                })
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
    let file = b"services: {a: {image: a.wasm, mem_limit: 128K, deploy: {replicas: 2}}}";
    lab.world.put_file(0, "a.wasm", &program).unwrap();
    lab.world.put_file(0, "shop.yml", file).unwrap();
    lab.run("schedule apply shop.yml");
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
    assert_eq!(lab.run("schedule containers").matches("ready").count(), 2);
}

#[test]
fn a_deleted_project_loses_only_its_own_volumes_and_only_on_request() {
    const FILE: &str = "services:
  db: {image: sleep.wasm, mem_limit: 128K, volumes: ['data:/a', 'photos:/b', 'shop-old:/c']}
volumes: {data: {}, photos: {external: true}, shop-old: {external: true}}";
    const DELETE: &str = "project delete shop --volumes";
    for (command, node_count) in [("containers", 1), ("schedule", 3)] {
        let mut site = Site::new(node_count);
        assert_contains(&site.apply(command, FILE), "started shop-db");
        site.world.exec_ok(0, "project delete shop");
        assert_eq!(site.answer("project list"), "none");
        assert_contains(&site.answer("containers volumes"), "shop-data");

        assert_eq!(site.apply(command, FILE), "started shop-db");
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
    const FILE: &str = "services: {db: {image: sleep.wasm, mem_limit: 128K, volumes: ['data:/a']}}";
    let mut site = Site::new(1);
    assert_contains(&site.apply("containers", FILE), "started shop-db");
    site.world.exec_ok(0, "project delete shop");
    site.world.exec_ok(0, "schedule apply shop.yml --detach");
    assert_contains(
        &site.answer("project delete shop --volumes"),
        "is not the volume",
    );
}

#[test]
fn a_file_does_not_overwrite_a_secret_that_only_others_use() {
    const FILE: &str =
        "services: {a: {image: sleep.wasm, secrets: [key]}}\nsecrets: {key: {file: shop.yml}}";
    let mut site = Site::new(1);
    site.world.put_file(0, "key", b"sesame").unwrap();
    site.world
        .exec_ok(0, "containers secrets create shop-key key");
    site.world
        .exec_ok(0, "containers create sleep.wasm -m 128K --secret shop-key");
    assert_contains(&site.apply("containers", FILE), "shop-key is used by");
}

#[test]
fn a_refused_file_changes_no_secret() {
    const FILE: &str =
        "services: {a: {image: sleep.wasm, secrets: [key], pod: p, deploy: {replicas: 2}}}
secrets: {key: {file: shop.yml}}";
    let mut site = Site::new(1);
    assert_contains(&site.apply("schedule", FILE), "too many replicas");
    assert_eq!(site.answer("containers secrets"), "none");
}

#[test]
fn a_pod_does_not_multiply_its_volumes_without_bound() {
    let path = "a".repeat(8000);
    let mut file = format!("services:\n a: {{image: a, pod: p, volumes: ['v:/{path}']}}");
    file.extend((0..40).map(|it| format!("\n a{it}: {{image: a, pod: p}}")));
    assert_contains(&Site::new(1).apply("schedule", &file), "too many volumes");
}

#[test]
fn a_volume_that_is_added_later_starts_distributed_storage() {
    let mut site = Site::new(1);
    site.apply(
        "schedule",
        "services: {db: {image: sleep.wasm, mem_limit: 128K}}",
    );
    let answer = site.answer("schedule set shop-db --volume data:/a");
    assert_contains(&answer, "started distributed storage");
}

#[test]
fn a_new_inline_config_is_an_update_that_can_be_rolled_back() {
    let mut site = Site::new(1);
    let program = programs::compile("secret").unwrap();
    site.world.put_file(0, "secret.wasm", &program).unwrap();
    for (image, content, outcome) in [
        ("sleep", "first", "started shop-a"),
        ("sleep", "second", "updated shop-a"),
        ("trap", "third", "rolled back"),
    ] {
        let file = format!(
            "services: {{a: {{image: {image}.wasm, mem_limit: 128K, configs: [{{source: c, target: /run/secrets/c}}]}}}}
configs: {{c: {{content: {content}}}}}"
        );
        assert_contains(&site.apply("containers", &file), outcome);
    }
    site.world.exec_ok(
        0,
        "containers run secret.wasm -m 128K --secret shop-c_config:key",
    );
    site.wait(100);
    assert_contains(&site.answer("containers logs secret"), "second");
}

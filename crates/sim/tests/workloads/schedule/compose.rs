//! `schedule apply` makes the containers that `docker compose up` would.

use super::kernels::containers;
use super::ports::{GET, Site};
use crate::api::lab::Lab;
use crate::api::login::run_as;
use crate::api::ssh_logins::log_in;
use crate::assert_contains;
use crate::security::ways::{create_user, drain};
use rayos_base::time::Duration;
use rayos_sim::programs;
use serde_json::{Value, json};

/// `migrate` runs once, and fails unless `db` is ready, which takes two seconds.
const SHOP: &str = "services:
  web:
    image: web.wasm
    mem_limit: 128K
    ports: ['8080:80']
    depends_on: {migrate: {condition: service_completed_successfully}, db: {condition: service_healthy}}
  migrate: {image: dial.wasm, mem_limit: 128K, command: db 5432, depends_on: {db: {condition: service_healthy}}}
  db: {image: web.wasm, mem_limit: 128K, expose: [5432], labels: {rayos.readiness: '/,delay=2s'}}
";
const STARTED: &str = "started shop-db-1 started shop-migrate-1 started shop-web-1";

impl Site {
    /// Returns the answer of the first node, in one line.
    pub(super) fn answer(&mut self, line: &str) -> String {
        let answer = self.world.try_exec(0, line, Duration::from_secs(100));
        Vec::from_iter(answer.unwrap().text.split_whitespace()).join(" ")
    }

    pub(super) fn apply(&mut self, file: &str) -> String {
        self.world.put_file(0, "shop.yml", file.as_bytes()).unwrap();
        self.answer("schedule apply shop.yml")
    }

    pub(super) fn put_program(&mut self, name: &str) {
        let program = programs::compile(name).unwrap();
        let path = format!("{name}.wasm");
        self.world.put_file(0, &path, &program).unwrap();
    }

    #[track_caller]
    pub(super) fn inspect(&mut self, container: &str) -> Value {
        self.docker(&format!("GET /containers/{container}/json"), "", 200)
    }

    /// Returns Docker's names of all containers, sorted.
    pub(super) fn container_names(&mut self) -> Vec<String> {
        let list = self.docker("GET /containers/json?all=1", "", 200);
        let mut names = Vec::new();
        for container in list.as_array().unwrap() {
            let path = container["Names"][0].as_str().unwrap();
            names.push(String::from(path.trim_start_matches('/')));
        }
        names.sort();
        names
    }
}

#[test]
fn files_on_the_exchange_partition_do_not_become_empty_bind_mounts() {
    let mut site = Site::new(1);
    site.world.put_file(0, "web.conf", b"a").unwrap();
    let file = "services: {web: {image: web, volumes: ['./web.conf:/web.conf']}}";
    assert_contains(&site.apply(file), "./web.conf is on the exchange partition");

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
    for node_count in [1, 3] {
        let mut site = Site::new(node_count);
        assert_eq!(site.apply(SHOP), STARTED);
        site.wait(100);
        for node in 1..=node_count {
            assert_contains(&site.fetch(node, 8080, GET), "hello");
        }
        assert_contains(&site.answer("schedule logs shop-migrate-1"), "200 OK");
        let services = site.answer("schedule status");
        for part in [
            "shop-db-1 web:latest 1 1 1 running shop",
            "exited (0) shop shop-web-1 web:latest 1 1 1 running",
        ] {
            assert_contains(&services, part);
        }
        let status = site.answer("status");
        assert!(!status.contains("shop-"), "{status}");

        // As with Compose, a finished job runs again.
        assert_eq!(
            site.apply(SHOP),
            "unchanged shop-db-1 started shop-migrate-1 unchanged shop-web-1"
        );

        let moved = SHOP.replace("8080", "8081");
        assert_contains(&site.apply(&moved), "updated shop-web-1");
        assert_contains(&site.fetch(1, 8081, GET), "hello");
        assert_eq!(site.fetch(1, 8080, GET), "");

        let answer = site.apply("services:");
        for name in ["db", "migrate", "web"] {
            assert_contains(&answer, &format!("removed shop-{name}-1"));
        }
        site.wait(500);
        assert_eq!(site.answer("ps"), "none");
    }
}

#[test]
fn a_failed_job_holds_back_its_dependents_and_their_update() {
    for node_count in [1, 3] {
        let mut site = Site::new(node_count);
        let broken = SHOP.replace("dial.wasm", "trap.wasm");
        for _ in 0..2 {
            assert_contains(&site.apply(&broken), "service web: depends on migrate: ");
            assert_eq!(site.fetch(1, 8080, GET), "");
        }
        assert_eq!(
            site.apply(SHOP),
            "unchanged shop-db-1 updated shop-migrate-1 started shop-web-1"
        );

        let before = site.inspect("shop-web-1");
        let answer = site.apply(&broken.replace("8080", "8081"));
        assert_contains(&answer, "service web: depends on migrate: ");
        assert_eq!(site.inspect("shop-web-1")["Id"], before["Id"]);
        assert_contains(&site.fetch(node_count, 8080, GET), "hello");
    }
}

#[test]
fn a_file_without_restart_outlives_each_node_and_a_power_cut_and_its_job_runs_once() {
    let mut site = Site::new(3);
    assert_eq!(site.apply(SHOP), STARTED);
    site.wait(3000);
    let started_at = |site: &mut Site, service: &str| {
        let container = site.inspect(&format!("shop-{service}-1"));
        String::from(container["State"]["StartedAt"].as_str().unwrap())
    };
    let migrated = started_at(&mut site, "migrate");

    for node in [1, 2, 0] {
        site.world.crash(node);
        site.wait(15_000);
        assert_contains(&site.fetch(1 + (node as u8 + 1) % 3, 8080, GET), "hello");
        site.world.restart(node);
        site.wait(4000);
    }

    (0..3).for_each(|node| site.world.crash(node));
    (0..3).for_each(|node| site.world.restart(node));
    site.wait(15_000);
    assert_contains(&site.fetch(1, 8080, GET), "hello");
    assert!(started_at(&mut site, "db") < started_at(&mut site, "web"));
    assert_eq!(started_at(&mut site, "migrate"), migrated);
}

#[test]
fn a_service_shares_the_network_of_another_and_is_drained_with_it() {
    const FILE: &str = "services:
  server: {image: web.wasm, mem_limit: 128K, expose: [81]}
  sidecar: {image: sleep.wasm, mem_limit: 128K, network_mode: 'service:server'}";
    let mut site = Site::new(3);
    site.world.exec_ok(0, "cluster drain 2; cluster drain 3");
    assert_contains(&site.apply(FILE), "started shop-sidecar-1");
    assert_contains(&site.answer("containers pods"), "2/2");
    assert_eq!(
        site.apply(FILE),
        "unchanged shop-server-1 unchanged shop-sidecar-1"
    );

    site.world.exec_ok(0, "cluster undrain 2; cluster drain 1");
    site.wait(5000);
    assert_contains(&site.world.exec_ok(1, "containers pods"), "2/2");
}

#[test]
fn placement_pins_a_service_or_keeps_its_replicas_apart() {
    const FILE: &str = "services:
  pinned: {image: sleep.wasm, mem_limit: 128K, deploy: {placement: {constraints: [node.id == 3]}}}
  apart: {image: sleep.wasm, mem_limit: 128K, deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}}";
    let mut site = Site::new(3);
    // Without the placement, this policy would put all containers on one node.
    site.world.exec_ok(0, "schedule policy binpack");
    assert_contains(&site.apply(FILE), "started shop-apart-3");
    for (prefix, expected) in [("shop-pinned", [0, 0, 1]), ("shop-apart", [1, 1, 1])] {
        let counts = [0, 1, 2].map(|node| {
            let programs = containers(&mut site.world, node).table.programs();
            programs.filter(|it| it.name.starts_with(prefix)).count()
        });
        assert_eq!(counts, expected, "{prefix}");
    }

    let fewer = FILE.replace("replicas: 3", "replicas: 2");
    assert_contains(&site.apply(&fewer), "removed shop-apart-3");
    let unknown = FILE.replace("node.id == 3", "node.role == manager");
    assert_contains(
        &site.apply(&unknown),
        "line 2: this constraint is not supported",
    );
}

#[test]
fn a_service_that_fits_on_no_node_fails_with_the_reason() {
    let huge = "services: {a: {image: sleep.wasm, mem_limit: 4G}}";
    assert_contains(
        &Site::new(1).apply(huge),
        "fits on no node (node 1: not enough memory",
    );
}

#[test]
fn a_refused_file_or_a_missing_image_changes_nothing() {
    let mut site = Site::new(1);
    assert_eq!(site.apply(SHOP), STARTED);
    site.wait(2000);
    let before = site.answer("config export");

    let changed = SHOP.replace("8080", "8081");
    for (service, part) in [
        (
            "{image: sleep.wasm, pod: p}",
            "line 9: unknown key pod; use network_mode",
        ),
        ("{image: sleep.wasm, handler: cgi}", "rayos.handler"),
        ("{image: absent.wasm, depends_on: [web]}", "absent.wasm"),
    ] {
        assert_contains(&site.apply(&format!("{changed}  new: {service}")), part);
        assert_eq!(site.answer("config export"), before);
    }
}

#[test]
fn the_commands_of_a_file_keep_their_words() {
    const FILE: &str = r#"services:
  a:
    image: nap.wasm
    mem_limit: 128K
    command: [nginx, "daemon off;", "it's"]
    healthcheck:
      test: [CMD-SHELL, "echo $${A}, b"]
  b:
    image: nap.wasm
    mem_limit: 128K
    command: sh -c 'echo a'
"#;
    let mut site = Site::new(1);
    site.put_program("nap");
    site.world.put_file(0, "shop.yml", FILE.as_bytes()).unwrap();
    site.world.exec_ok(0, "schedule apply shop.yml --detach");

    let [a, b] = ["shop-a-1", "shop-b-1"].map(|it| site.inspect(it)["Config"].take());
    assert_eq!(a["Cmd"], json!(["nginx", "daemon off;", "it's"]));
    assert_eq!(
        a["Healthcheck"]["Test"],
        json!(["CMD-SHELL", "echo ${A}, b"])
    );
    assert_eq!(b["Cmd"], json!(["sh", "-c", "echo a"]));
}

const SLOW: &[u8] = b"services:
  db: {image: web.wasm, mem_limit: 128K, expose: [80], labels: {rayos.readiness: 'tcp,delay=30s'}}";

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
    let lines = shown.matches("waiting for shop-db-1: starting");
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
    client.open(lab, 0, b"exec", &[b"schedule apply shop.yml"]);
    lab.wait_ms(3000);
    let output = client.decrypt(&drain(lab, client.stream));
    assert_contains(&String::from_utf8_lossy(&output), "waiting for shop-db-1");
}

#[test]
fn a_project_stops_in_reverse_order_and_starts_again_without_its_job() {
    let mut site = Site::new(1);
    assert_eq!(site.apply(SHOP), STARTED);
    assert_eq!(
        site.answer("project stop shop"),
        "stopped shop-web-1 stopped shop-migrate-1 stopped shop-db-1"
    );
    site.world.power_cycle(0);
    site.wait(3000);
    assert_contains(&site.answer("project list"), "3 0 stopped");

    assert_eq!(
        site.answer("project start shop"),
        "started shop-db-1 unchanged shop-migrate-1 started shop-web-1"
    );
    assert_contains(&site.fetch(1, 8080, GET), "hello");
}

#[test]
fn a_project_neither_imports_into_its_volumes_nor_deletes_external_ones() {
    const FILE: &str = "services:
  db: {image: sleep.wasm, mem_limit: 128K, volumes: ['data:/a', 'photos:/b', 'shop-old:/c']}
volumes: {data: {}, photos: {external: true}, shop-old: {external: true}}";
    let mut site = Site::new(1);
    site.world
        .exec_ok(0, "mkdir shop-data; put shop-data/hidden text");
    assert_contains(
        &site.apply(FILE),
        "the external volume photos does not exist",
    );
    assert!(site.container_names().is_empty());

    for name in ["photos", "shop-old"] {
        let volume = json!({ "Name": name }).to_string();
        site.docker("POST /volumes/create", &volume, 201);
    }
    assert_contains(&site.apply(FILE), "started shop-db-1");
    let files = site.world.exec_ok(0, "containers volumes show shop-data");
    assert!(!files.contains("hidden"), "{files}");

    site.world.exec_ok(0, "project delete shop --volumes");
    for (name, status) in [("photos", 200), ("shop-old", 200), ("shop_data", 404)] {
        site.docker(&format!("GET /volumes/{name}"), "", status);
    }
}

#[test]
fn projects_have_their_own_volumes_and_share_none() {
    const COUNTER: &str =
        "services: {db: {image: count.wasm, mem_limit: 128K, volumes: ['data:/data']}}";
    let file = |project: &str, volume: &str| {
        format!("name: {project}\n{COUNTER}\nvolumes: {{data: {volume}}}")
    };
    let mut site = Site::new(1);
    site.put_program("count");
    for (project, count) in [("shop", '1'), ("blog", '1'), ("shop", '2')] {
        let container = format!("{project}-db-1");
        assert_contains(
            &site.apply(&file(project, "{}")),
            &format!("started {container}"),
        );
        assert_eq!(site.last_count(&container), count);
    }

    let answer = site.apply(&file("audit", "{name: shop_data}"));
    assert_contains(&answer, "projects share no volumes");
    assert_eq!(site.apply("name: blog"), "removed blog-db-1");
    assert_eq!(site.container_names(), ["shop-db-1"]);
}

#[test]
fn the_file_of_a_limited_user_reaches_nothing_outside_of_the_project() {
    const APPLY: &str = "schedule apply - --name shop";
    const OWN: &str = "services:\n  a: {image: sleep, mem_limit: 128K, environment: [A=1]}";
    const BLOG: &str = "name: blog
services: {db: {image: sleep.wasm, mem_limit: 128K, volumes: ['data:/a']}}
volumes: {data: {}}";
    let mut site = Site::new(1);
    assert_contains(&site.apply(BLOG), "started blog-db-1");
    assert_contains(&site.apply(&OWN.replace("A=1", "A=0")), "started shop-a-1");
    site.world
        .exec_ok(0, "put key sesame; containers secrets create blog-key key");
    site.world
        .exec_ok(0, "user create ann --role operator --project shop");
    let token = site.answer("user token create ann --expires never");

    let answer = run_as(&mut site.world, &token, APPLY, OWN);
    assert_contains(&answer.unwrap(), "updated shop-a-1");

    // The file's name counts only without `--name`.
    let named = format!("name: blog\n{OWN}");
    assert!(run_as(&mut site.world, &token, "schedule apply -", &named).is_err());
    let answer = run_as(&mut site.world, &token, APPLY, &named);
    assert_contains(&answer.unwrap(), "unchanged shop-a-1");

    let with = |keys: &str, rest: &str| {
        format!("{OWN}\n  b: {{image: sleep, mem_limit: 128K, {keys}}}\n{rest}")
    };
    for file in [
        with("container_name: blog-db-2", ""),
        with("labels: {rayos.secret: blog-key}", ""),
        with("labels: {rayos.priority: '1'}", ""),
        with("labels: {rayos.connect: 'blog-db-1:80'}", ""),
        with("network_mode: 'container:blog-db-1'", ""),
        with("volumes_from: ['container:blog-db-1']", ""),
        with("volumes: ['v:/a']", "volumes: {v: {name: blog_data}}"),
        with(
            "volumes: ['v:/a']",
            "volumes: {v: {name: blog_data, external: true}}",
        ),
        with(
            "networks: [n]",
            "networks: {n: {name: blog_default, external: true}}",
        ),
    ] {
        let answer = run_as(&mut site.world, &token, APPLY, &file);
        assert!(answer.is_err(), "{file}: {answer:?}");
        assert_eq!(site.container_names(), ["blog-db-1", "shop-a-1"], "{file}");
    }
    assert_eq!(site.inspect("blog-db-1")["State"]["Status"], "running");
}

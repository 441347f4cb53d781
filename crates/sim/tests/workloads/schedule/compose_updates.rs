//! Updates by `schedule apply`, also of what `docker compose up` has made.

use super::ports::Site;
use crate::api::docker_client::DockerClient;
use crate::api::login::run_as;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::World;
use serde_json::{Value, json};

/// `count` prints how often it has run with its volume.
const COUNTERS: &str = "services:
  anonymous: {image: count, mem_limit: 128K, environment: [A=1], volumes: [/data]}
  named: {image: count, mem_limit: 128K, environment: [A=1], volumes: ['data:/data']}
volumes: {data: {}}";
const COUNTER_NAMES: [&str; 2] = ["shop-anonymous-1", "shop-named-1"];
const MESH_REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: shop-web.mesh\r\n\r\n";

impl Site {
    fn with_counter() -> Self {
        let mut site = Self::new(1);
        site.put_program("count");
        site.world.exec_ok(0, "containers pull count.wasm count");
        site
    }

    fn request(&mut self, line: &str) -> (u16, Vec<u8>) {
        let mut client = DockerClient::connect(&mut self.world, 0);
        client.send(&mut self.world, line, b"");
        client.response(&mut self.world)
    }

    /// Waits until a container of `count` has exited, and returns the digit that it has printed last.
    pub(super) fn last_count(&mut self, container: &str) -> char {
        self.docker(&format!("POST /containers/{container}/wait"), "", 200);
        let (_, log) = self.request(&format!("GET /containers/{container}/logs?stdout=1"));
        char::from(*log.trim_ascii_end().last().unwrap())
    }

    fn counts(&mut self) -> [char; 2] {
        COUNTER_NAMES.map(|it| self.last_count(it))
    }

    /// Finds containers as Compose does, by their labels.
    fn find_by_labels(&mut self, labels: &[&str]) -> Vec<Value> {
        let labels = Vec::from_iter(labels.iter().map(|it| format!("com.docker.compose.{it}")));
        let filters = json!({ "label": labels });
        let list = self.docker(
            &format!("GET /containers/json?all=1&filters={filters}"),
            "",
            200,
        );
        list.as_array().unwrap().clone()
    }

    /// Sends the requests of `docker compose up` for `COUNTERS`.
    fn compose_up(&mut self) {
        for (kind, name) in [("network", "default"), ("volume", "data")] {
            let (status, _) = self.request(&format!("GET /{kind}s/shop_{name}"));
            if status == 404 {
                let mut labels = json!({ "com.docker.compose.project": "shop" });
                labels[format!("com.docker.compose.{kind}")] = name.into();
                let body = json!({ "Name": format!("shop_{name}"), "Labels": labels });
                self.docker(&format!("POST /{kind}s/create"), &body.to_string(), 201);
            }
        }

        for service in ["anonymous", "named"] {
            let labels = ["project=shop", &format!("service={service}"), "config-hash"];
            let old = self.find_by_labels(&labels).pop();
            let body = create_body(service, old.as_ref()).to_string();
            let name = format!("shop-{service}-1");

            if old.is_some() {
                self.docker(
                    &format!("POST /containers/create?name=0a1b_{name}"),
                    &body,
                    201,
                );
                self.docker(&format!("DELETE /containers/{name}"), "", 204);
                self.docker(
                    &format!("POST /containers/0a1b_{name}/rename?name={name}"),
                    "",
                    204,
                );
            } else {
                self.docker(&format!("POST /containers/create?name={name}"), &body, 201);
            }
            self.docker(&format!("POST /containers/{name}/start"), "", 204);
        }
    }

    /// Sends the requests of `docker compose down` for a project whose containers have exited.
    fn compose_down(&mut self) {
        for container in self.find_by_labels(&["project=shop", "config-hash", "oneoff=False"]) {
            let id = container["Id"].as_str().unwrap();
            self.docker(&format!("DELETE /containers/{id}?force=1"), "", 204);
        }
        self.docker("DELETE /networks/shop_default", "", 204);
    }
}

/// The request with which Compose creates a container of `COUNTERS`, or replaces the container `old`.
fn create_body(service: &str, old: Option<&Value>) -> Value {
    let mut body = json!({
        "Image": "count",
        "Env": ["A=0"],
        "Labels": {
            "com.docker.compose.project": "shop",
            "com.docker.compose.project.working_dir": "/srv/shop",
            "com.docker.compose.service": service,
            "com.docker.compose.container-number": "1",
            "com.docker.compose.oneoff": "False",
            "com.docker.compose.config-hash": "f".repeat(64),
        },
        "HostConfig": { "Memory": 128 << 10, "NetworkMode": "shop_default" },
        "NetworkingConfig": { "EndpointsConfig": { "shop_default": { "Aliases": [service] } } },
    });

    if service == "named" {
        body["HostConfig"]["Binds"] = json!(["shop_data:/data:rw"]);
    } else {
        let source = old.map_or(json!(""), |it| it["Mounts"][0]["Name"].clone());
        body["HostConfig"]["Mounts"] =
            json!([{ "Type": "volume", "Source": source, "Target": "/data" }]);
    }
    body
}

#[test]
fn apply_updates_what_compose_has_made_and_keeps_its_volumes() {
    let mut site = Site::with_counter();
    site.compose_up();
    assert_eq!(site.counts(), ['1', '1']);

    assert_eq!(
        site.apply(COUNTERS),
        "updated shop-anonymous-1 updated shop-named-1"
    );
    assert_eq!(site.counts(), ['2', '2']);
    assert_eq!(site.container_names(), COUNTER_NAMES);

    // As on a Docker host, only a named volume is found again after `down`.
    site.compose_down();
    assert!(site.container_names().is_empty());
    site.compose_up();
    assert_eq!(site.counts(), ['1', '3']);
}

#[test]
fn compose_updates_what_apply_has_made_and_keeps_its_volumes() {
    let mut site = Site::with_counter();
    assert_contains(&site.apply(COUNTERS), "started shop-named-1");
    assert_eq!(site.counts(), ['1', '1']);

    site.compose_up();
    assert_eq!(site.counts(), ['2', '2']);
    assert_eq!(site.container_names(), COUNTER_NAMES);

    site.compose_down();
    assert!(site.container_names().is_empty());
    assert_contains(&site.apply(COUNTERS), "started shop-named-1");
    assert_eq!(site.counts(), ['1', '3']);
}

/// A service of the mesh with two replicas, each of which is ready after two seconds.
fn web_file(image: &str, version: u32, update_config: &str) -> String {
    format!(
        "services:
  web:
    image: {image}.wasm
    mem_limit: 128K
    expose: [80]
    environment: [VERSION={version}]
    labels: {{rayos.http-port: '80', rayos.readiness: '/,delay=2s'}}
    deploy: {{replicas: 2, update_config: {{{update_config}}}}}"
    )
}

#[test]
fn no_request_fails_during_an_update_that_starts_first() {
    let file =
        |version| web_file("web", version, "order: start-first").replace("replicas: 2, ", "");
    let mut site = Site::new(3);
    assert_eq!(site.apply(&file(1)), "started shop-web-1");
    site.wait(1000);

    site.world
        .put_file(0, "shop.yml", file(2).as_bytes())
        .unwrap();
    site.world.feed(0, b"schedule apply shop.yml\n");
    // Each request takes 0.3 s.
    for _ in 0..30 {
        assert_contains(&site.fetch(2, 8000, MESH_REQUEST), "hello");
    }

    let answer = site.world.read_answer(0, Duration::from_millis(10));
    assert_contains(
        &answer.expect("the update has ended").text,
        "updated shop-web-1",
    );
    assert_eq!(site.container_names(), ["shop-web-1"]);
    assert_eq!(
        site.inspect("shop-web-1")["Config"]["Env"],
        json!(["VERSION=2"])
    );
}

#[test]
fn a_failed_update_pauses_continues_or_brings_the_old_containers_back() {
    const NAMES: [&str; 2] = ["shop-web-1", "shop-web-2"];
    for (update_config, are_kept) in [
        ("", [false, true]),
        ("failure_action: continue", [false, false]),
        ("failure_action: rollback", [true, true]),
        ("failure_action: rollback, order: start-first", [true, true]),
    ] {
        let mut site = Site::new(1);
        assert_contains(
            &site.apply(&web_file("web", 1, update_config)),
            "started shop-web-2",
        );
        let old_ids = NAMES.map(|it| site.inspect(it)["Id"].take());

        let answer = site.apply(&web_file("trap", 2, update_config));
        assert_contains(&answer, "shop.yml: service web: ");
        let is_rolled_back = answer.ends_with("; rolled back");
        assert_eq!(
            is_rolled_back,
            update_config.contains("rollback"),
            "{answer}"
        );

        site.wait(500);
        assert_eq!(site.container_names(), NAMES);
        for (index, name) in NAMES.into_iter().enumerate() {
            let container = site.inspect(name);
            assert_eq!(
                container["Id"] == old_ids[index],
                are_kept[index],
                "{update_config}: {name}"
            );
            assert_eq!(
                container["State"]["Running"], are_kept[index],
                "{update_config}: {name}"
            );
        }
    }
}

/// Runs until the stored services have changed `count` times. Returns whether they have.
fn run_until_changed(world: &mut World, count: usize) -> bool {
    let stored_services = |world: &mut World| -> String {
        let resources = world.kernel(0).cx().config.current().iter();
        let services = resources.filter(|(key, _)| key.kind == "service");
        services.map(|(_, json)| json).collect()
    };
    let mut history = vec![stored_services(world)];
    world.run_until(Duration::from_secs(5), |world| {
        history.push(stored_services(world));
        history.dedup();
        history.len() > count
    })
}

#[test]
fn an_update_that_a_power_cut_ends_at_any_step_can_be_repeated_and_loses_no_volume() {
    for (mounts, update_config) in [
        ("/data", ""),
        ("/data", "failure_action: rollback"),
        ("", "order: start-first"),
    ] {
        let file = |version: usize| {
            let keys = format!("environment: [VERSION={version}], volumes: [{mounts}]");
            let deploy = format!("deploy: {{update_config: {{{update_config}}}}}");
            format!("services: {{db: {{image: sleep.wasm, mem_limit: 128K, {keys}, {deploy}}}}}")
        };
        let mut site = Site::new(1);
        assert_contains(&site.apply(&file(0)), "started shop-db-1");
        let volume = site.inspect("shop-db-1")["Mounts"][0]["Name"].clone();

        // Each round cuts the power one change later, until the update has no more changes.
        for round in 1.. {
            site.world
                .put_file(0, "shop.yml", file(round).as_bytes())
                .unwrap();
            site.world.feed(0, b"schedule apply shop.yml\n");
            if !run_until_changed(&mut site.world, round) {
                assert!(round > 3, "the update has only {} changes", round - 1);
                break;
            }
            site.world.power_cycle(0);
            site.wait(6000);

            site.world.exec_ok(0, "schedule apply shop.yml");
            let context = format!("{update_config}, round {round}");
            assert_eq!(site.container_names(), ["shop-db-1"], "{context}");
            let container = site.inspect("shop-db-1");
            assert_eq!(container["State"]["Status"], "running", "{context}");
            assert_eq!(
                container["Config"]["Env"][0],
                format!("VERSION={round}"),
                "{context}"
            );
            assert_eq!(container["Mounts"][0]["Name"], volume, "{context}");
        }
    }
}

#[test]
fn the_shell_takes_the_name_that_docker_has_for_a_container() {
    let mut site = Site::new(1);
    for version in [1, 2] {
        site.apply(&web_file("web", version, "order: start-first"));
    }
    assert_contains(&site.answer("schedule options shop-web-1"), "VERSION=2");

    site.docker("POST /containers/shop-web-1/rename?name=blog-web", "", 204);
    for action in ["show", "logs", "restart"] {
        site.world
            .exec_ok(0, &format!("schedule {action} blog-web"));
    }

    // The project of the service decides, whatever the container is called.
    for (project, is_allowed) in [("shop", true), ("blog", false)] {
        let create = format!("user create {project} --role operator --project {project}");
        site.world.exec_ok(0, &create);
        let token = site.answer(&format!("user token create {project} --expires never"));
        let answer = run_as(&mut site.world, &token, "schedule options blog-web", "");
        assert_eq!(answer.is_ok(), is_allowed, "{answer:?}");
    }
}

#[test]
fn the_timeline_shows_a_replacement_as_one_update() {
    for update_config in ["", "order: start-first"] {
        let mut site = Site::new(1);
        for version in [1, 2] {
            site.apply(&web_file("web", version, update_config));
        }
        site.wait(100);

        let timeline =
            site.answer("cluster timeline --kind deployed,updated,started,stopped,deleted");
        for (text, count) in [
            ("as shop-web-1", 1),
            ("updated shop-web-1 to web", 1),
            ("stopped", 0),
            ("deleted", 0),
            ("_shop", 0),
            ("shop-web-1-", 0),
        ] {
            assert_eq!(timeline.matches(text).count(), count, "{text}: {timeline}");
        }
    }
}

#[test]
fn an_inactive_profile_is_spared_and_an_orphan_names_its_anonymous_volume() {
    let file = "services:
  db: {image: sleep.wasm, mem_limit: 128K, volumes: [/data]}
  job: {image: sleep.wasm, mem_limit: 128K, cron: '0 3 * * *'}";
    let mut site = Site::new(1);
    assert_contains(&site.apply(file), "started shop-job");
    let volume = site.inspect("shop-db-1")["Mounts"][0]["Name"].take();

    let answer = site.apply(&file.replace("image:", "profiles: [tools], image:"));
    assert!(!answer.contains("removed"), "{answer}");

    let answer = site.apply("services:");
    assert_contains(&answer, "removed shop-job");
    assert_contains(&answer, volume.as_str().unwrap());
}

#[test]
fn ctrl_c_at_any_step_of_an_update_leaves_a_container_running() {
    for update_config in ["", "failure_action: rollback"] {
        let file = |version| web_file("web", version, update_config).replace("replicas: 2, ", "");
        for changes in 1..=4 {
            let mut site = Site::new(1);
            site.apply(&file(1));
            site.world
                .put_file(0, "shop.yml", file(2).as_bytes())
                .unwrap();
            site.world.feed(0, b"schedule apply shop.yml\n");
            assert!(run_until_changed(&mut site.world, changes));
            site.world.feed(0, b"\x03");
            site.wait(15_000);

            let running = site.docker("GET /containers/json", "", 200);
            assert_eq!(
                running.as_array().unwrap().len(),
                1,
                "{update_config}, {changes} changes"
            );
        }
    }
}

#[test]
fn a_port_or_a_name_that_is_taken_is_refused_before_any_change() {
    let file =
        |keys: &str| format!("services: {{web: {{image: web.wasm, mem_limit: 128K, {keys}}}}}");
    let mut site = Site::new(1);
    site.apply(&format!("name: blog\n{}", file("ports: ['8081:80']")));
    site.apply(&file("ports: ['8080:80']"));
    let id = site.inspect("shop-web-1")["Id"].take();

    for (keys, error) in [
        ("ports: ['8081:80']", "port is already allocated"),
        ("container_name: blog-web-1", "is already in use"),
    ] {
        assert_contains(&site.apply(&file(keys)), error);
        let container = site.inspect("shop-web-1");
        assert_eq!(container["Id"], id);
        assert_eq!(container["State"]["Running"], true);
    }
}

#[test]
fn repeating_an_interrupted_update_still_rolls_back_to_the_old_container() {
    let file = |image, version| {
        web_file(image, version, "failure_action: rollback").replace("replicas: 2, ", "")
    };
    for repeated_version in [2, 3] {
        let mut site = Site::new(1);
        site.apply(&file("web", 1));
        let id = site.inspect("shop-web-1")["Id"].take();

        // The changes rename the old container, create the new one, and stop the old one.
        site.world
            .put_file(0, "shop.yml", file("trap", 2).as_bytes())
            .unwrap();
        site.world.feed(0, b"schedule apply shop.yml\n");
        assert!(run_until_changed(&mut site.world, 3));
        site.world.power_cycle(0);
        site.wait(6000);

        assert_contains(
            &site.apply(&file("trap", repeated_version)),
            "; rolled back",
        );
        assert_eq!(site.container_names(), ["shop-web-1"]);
        let container = site.inspect("shop-web-1");
        assert_eq!(container["Id"], id);
        assert_eq!(container["State"]["Running"], true);
    }
}

#[test]
fn an_optional_dependency_that_fails_holds_nothing_back() {
    let file = "services:
  job: {image: trap.wasm, mem_limit: 128K}
  db:
    image: sleep.wasm
    mem_limit: 128K
    depends_on: {job: {condition: service_completed_successfully, required: false}}";
    let mut site = Site::new(1);
    site.world.put_file(0, "shop.yml", file.as_bytes()).unwrap();

    let answer = site.answer("schedule apply shop.yml --detach");
    assert_contains(&answer, "note: the optional dependency job has failed");
    assert_contains(&answer, "started shop-db-1");
}

#[test]
fn a_dependent_with_restart_stops_for_the_replacement_of_its_dependency() {
    let file = |image: &str, version| {
        let web = web_file(image, version, "failure_action: rollback");
        format!(
            "{web}\n  app: {{image: sleep.wasm, mem_limit: 128K, depends_on: {{web: {{condition: service_started, restart: true}}}}}}"
        )
    };
    let mut site = Site::new(1);
    site.apply(&file("web", 1));
    assert_contains(&site.apply(&file("web", 1)), "unchanged shop-app-1");
    assert_contains(&site.apply(&file("web", 2)), "started shop-app-1");

    assert_contains(&site.apply(&file("trap", 3)), "; rolled back");
    assert_eq!(site.inspect("shop-app-1")["State"]["Running"], true);
}

#[test]
fn an_unknown_pull_policy_and_a_missing_image_with_never_are_refused() {
    let mut site = Site::new(1);
    for (policy, error) in [
        ("never", "pull_policy is never"),
        ("often", "invalid pull_policy"),
    ] {
        let file = format!("services: {{db: {{image: absent, pull_policy: {policy}}}}}");
        assert_contains(&site.apply(&file), error);
    }
}

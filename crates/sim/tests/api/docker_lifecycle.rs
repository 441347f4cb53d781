//! The life cycle of Docker containers, also when their nodes fail.

use super::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);

/// A cluster with the image `app`, which the stopped service `plain` has stored.
fn cluster(program: &str) -> World {
    let nodes = Settings::founding_nodes(&Segment::new(0), 3, "");
    let mut world = World::with_formatted_disks(nodes, SECOND);
    world
        .put_file(2, "app.wasm", &programs::compile(program).unwrap())
        .unwrap();
    world.exec_ok(2, "schedule run app.wasm --name plain --replicas 0");
    world
}

#[track_caller]
fn call(world: &mut World, line: &str, body: &str, status: u16) -> Value {
    let mut client = DockerClient::connect(world, 2);
    let reply = client.expect(world, line, body, status);
    client.pipe.borrow_mut().has_input_ended = true;
    client.write(world, b"");
    reply
}

fn create(world: &mut World, name: &str, host: Value) {
    let body = json!({ "Image": "app", "Cmd": ["x"], "HostConfig": host });
    call(
        world,
        &format!("POST /containers/create?name={name}"),
        &body.to_string(),
        201,
    );
}

fn open(world: &mut World, line: &str) -> DockerClient {
    let mut client = DockerClient::connect(world, 1);
    client.send(world, line, b"");
    client.wait_for(world, "200 OK");
    client
}

fn state_of(world: &mut World, name: &str) -> Value {
    call(world, &format!("GET /containers/{name}/json"), "", 200)["State"]["Status"].take()
}

#[test]
fn a_short_job_is_removed_without_losing_its_events_or_its_exit_code() {
    let world = &mut cluster("trap");
    create(world, "0a_job", json!({ "AutoRemove": true }));
    call(world, "POST /containers/0a_job/rename?name=job", "", 204);
    world.exec_ok(0, "schedule show job");
    let mut events = open(world, "GET /events");
    let mut waiter = open(world, "POST /containers/job/wait?condition=removed");
    call(world, "POST /containers/job/start", "", 204);
    waiter.wait_for(world, r#""StatusCode":134"#);
    for text in ["\"start\"", r#""exitCode":"134""#, "\"destroy\""] {
        events.wait_for(world, text);
    }

    call(world, "POST /images/app/tag?repo=other", "", 201);
    call(world, "DELETE /images/other", "", 200);
    events.wait_for(world, "\"untag\"");

    create(world, "large", json!({ "Memory": 1 << 30 }));
    let error = call(world, "POST /containers/large/start", "", 500);
    assert_contains(&error.to_string(), "not enough memory");
}

#[test]
fn only_containers_with_a_restart_policy_run_again_after_a_power_cut() {
    let world = &mut cluster("sleep");
    let service = json!({
        "Image": "app", "Cmd": ["x"], "Labels": { "com.docker.compose.oneoff": "False" },
        "HostConfig": { "RestartPolicy": { "Name": "no" } },
    });
    call(
        world,
        "POST /containers/create?name=once",
        &service.to_string(),
        201,
    );
    create(
        world,
        "ever",
        json!({ "RestartPolicy": { "Name": "always" } }),
    );
    for name in ["once", "ever", "plain-1"] {
        call(world, &format!("POST /containers/{name}/start"), "", 204);
    }
    (0..3).for_each(|node| world.crash(node));
    (0..3).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(8));
    assert_eq!(
        call(world, "POST /containers/once/wait", "", 200)["StatusCode"],
        255
    );
    assert_eq!(
        call(world, "GET /containers/ever/json", "", 200)["State"]["Status"],
        "running"
    );

    assert_eq!(
        world.exec_ok(0, "schedule restart once"),
        "restarted once\n"
    );
    call(world, "POST /containers/ever/stop?signal=INT&t=-1", "", 204);
    assert_eq!(
        call(world, "POST /containers/ever/wait", "", 200)["StatusCode"],
        130
    );
    for name in ["once", "plain-1"] {
        call(world, &format!("DELETE /containers/{name}"), "", 409);
        call(
            world,
            &format!("DELETE /containers/{name}?force=1"),
            "",
            204,
        );
    }
    call(world, "POST /containers/prune", "", 200);
    assert_eq!(
        call(world, "GET /containers/json?all=1", "", 200),
        json!([])
    );
}

/// Creates and starts a container as Compose does for a service without `restart`.
fn compose_up(world: &mut World, service: &str, image: &str, depends_on: &str) {
    let body = json!({
        "Image": image,
        "Cmd": ["x"],
        "HostConfig": { "Memory": 1 << 20, "RestartPolicy": { "Name": "" } },
        "Labels": {
            "com.docker.compose.project": "shop",
            "com.docker.compose.service": service,
            "com.docker.compose.oneoff": "False",
            "com.docker.compose.depends_on": depends_on,
        },
    });
    let line = format!("POST /containers/create?name={service}");
    call(world, &line, &body.to_string(), 201);
    call(world, &format!("POST /containers/{service}/start"), "", 204);
}

/// The time of day at which a container last started, in seconds.
fn started_at(world: &mut World, name: &str) -> f64 {
    let shown = call(world, &format!("GET /containers/{name}/json"), "", 200);
    let text = shown["State"]["StartedAt"].as_str().unwrap();
    let (_, time) = text.trim_end_matches('Z').split_once('T').unwrap();
    let fields = time.split(':').map(|it| it.parse::<f64>().unwrap());
    fields.fold(0.0, |sum, field| sum * 60.0 + field)
}

#[test]
fn compose_services_without_restart_outlive_their_node_and_a_power_cut_in_order() {
    let world = &mut cluster("sleep");
    let job = programs::compile("hello").unwrap();
    world.put_file(2, "job.wasm", &job).unwrap();
    world.exec_ok(2, "schedule run job.wasm --name other --replicas 0");

    // All start on the first node.
    world.exec_ok(2, "cluster drain 2; cluster drain 3");
    compose_up(world, "db", "app", "");
    compose_up(world, "migrate", "job", "db:service_healthy:false");
    call(world, "POST /containers/migrate/wait", "", 200);
    let depends_on = "migrate:service_completed_successfully:false";
    compose_up(world, "web", "app", depends_on);
    world.exec_ok(2, "cluster undrain 2; cluster undrain 3");
    world.run_for(Duration::from_secs(3));

    let shown = call(world, "GET /containers/web/json", "", 200);
    assert_eq!(shown["HostConfig"]["RestartPolicy"]["Name"], "no");
    let migrated = started_at(world, "migrate");

    for is_power_cut in [false, true] {
        let before = started_at(world, "web");
        if is_power_cut {
            (1..3).for_each(|node| world.crash(node));
            (0..3).for_each(|node| world.restart(node));
        } else {
            world.crash(0);
        }
        world.run_for(Duration::from_secs(12));

        let states = ["db", "migrate", "web"].map(|it| state_of(world, it));
        assert_eq!(states, ["running", "exited", "running"]);
        let [db, migrate, web] = ["db", "migrate", "web"].map(|it| started_at(world, it));
        assert_eq!(migrate, migrated);
        // A program counts as ready once it has run for 0.3 s.
        assert!(before < db && db + 0.25 < web, "{before} {db} {web}");
    }
}

#[test]
fn time_without_a_quorum_does_not_count_as_waiting_for_a_dependency() {
    let world = &mut cluster("sleep");
    // Both start on the second node.
    world.exec_ok(2, "cluster drain 1; cluster drain 3");
    compose_up(world, "db", "app", "");
    compose_up(world, "web", "app", "db:service_healthy:false");

    // The database cannot start again with so little memory.
    call(
        world,
        "POST /containers/db/update",
        r#"{"Memory":4096}"#,
        200,
    );
    (0..3).for_each(|node| world.crash(node));
    (0..3).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(12));
    assert_eq!(state_of(world, "web"), "restarting");

    [0, 2].into_iter().for_each(|node| world.crash(node));
    world.run_for(Duration::from_secs(120));
    [0, 2].into_iter().for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(12));
    assert_eq!(state_of(world, "web"), "restarting");
}

#[test]
fn a_failed_start_is_repeated_only_if_it_was_the_clusters_own() {
    let world = &mut cluster("sleep");
    let set_memory = |world: &mut World, bytes: u32| {
        let body = json!({ "Memory": bytes }).to_string();
        call(world, "POST /containers/db/update", &body, 200);
    };
    compose_up(world, "db", "app", "");

    // The program needs more than this to start.
    set_memory(world, 4096);
    (0..3).for_each(|node| world.crash(node));
    (0..3).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(12));
    assert_eq!(state_of(world, "db"), "restarting");

    set_memory(world, 1 << 20);
    world.run_for(Duration::from_secs(20));
    assert_eq!(state_of(world, "db"), "running");

    set_memory(world, 4096);
    call(world, "POST /containers/db/stop", "", 204);
    call(world, "POST /containers/db/start", "", 500);
    assert_eq!(state_of(world, "db"), "exited");
}

#[test]
fn a_restore_starts_what_ran_at_the_backup() {
    let world = &mut cluster("sleep");
    create(world, "ran", json!({}));
    create(world, "new", json!({}));
    call(world, "POST /containers/ran/start", "", 204);
    world.exec_ok(2, "backup target add local backups");
    world.exec_ok(2, "backup create local");
    let timeline = world.exec_ok(0, "cluster timeline");
    assert!(
        timeline.contains("deployed") && timeline.contains("backup-done"),
        "{timeline}"
    );
    for action in ["new/start", "new/stop", "ran/stop"] {
        call(world, &format!("POST /containers/{action}"), "", 204);
    }
    world.exec_ok(2, "backup restore local --force");
    world.run_for(Duration::from_secs(3));
    assert_eq!(state_of(world, "ran"), "running");
    assert_eq!(state_of(world, "new"), "exited");
    world.exec_ok(2, "schedule scale new 1");
    world.run_for(SECOND);
    assert_eq!(state_of(world, "new"), "running");
}

#[test]
fn the_first_start_of_a_restored_container_is_no_restart() {
    let world = &mut cluster("sleep");
    compose_up(world, "db", "app", "");
    world.exec_ok(2, "backup target add local backups");
    world.exec_ok(2, "backup create local");
    world.exec_ok(2, "project delete shop");
    world.run_for(SECOND);

    world.exec_ok(2, "backup restore local --force");
    world.run_for(Duration::from_secs(5));
    let shown = call(world, "GET /containers/db/json", "", 200);
    assert_eq!(shown["State"]["Status"], "running");
    assert_eq!(shown["RestartCount"], 0);
}

#[test]
fn a_restore_follows_depends_on_and_repeats_a_failed_start() {
    let set_memory = |world: &mut World, bytes: u32| {
        let body = json!({ "Memory": bytes }).to_string();
        call(world, "POST /containers/db/update", &body, 200);
    };
    for command in ["project stop shop", "project delete shop"] {
        let world = &mut cluster("sleep");
        compose_up(world, "db", "app", "");
        compose_up(world, "web", "app", "db:service_healthy:false");

        // The database cannot start again with so little memory.
        set_memory(world, 4096);
        world.exec_ok(2, "backup target add local backups");
        world.exec_ok(2, "backup create local");
        world.exec_ok(2, command);
        world.exec_ok(2, "backup restore local --force");
        world.run_for(Duration::from_secs(5));
        assert_ne!(state_of(world, "web"), "running", "after {command}");

        set_memory(world, 1 << 20);
        world.run_for(Duration::from_secs(20));
        let states = ["db", "web"].map(|it| state_of(world, it));
        assert_eq!(states, ["running", "running"], "after {command}");
    }
}

#[test]
fn bound_containers_are_reported_only_when_they_change() {
    let world = &mut cluster("sleep");
    world.exec_ok(2, "schedule delete plain");
    world.run_for(Duration::from_secs(3));
    world.exec_ok(1, "containers run app --name own");
    world.run_for(Duration::from_secs(2));
    assert_eq!(state_of(world, "own"), "running");
    let reports = world.exec_ok(1, "observe metrics schedule_reports");
    world.run_for(Duration::from_secs(2));
    assert_eq!(
        world.exec_ok(1, "observe metrics schedule_reports"),
        reports
    );
    world.crash(1);
    world.run_for(Duration::from_secs(5));
    assert_eq!(state_of(world, "own"), "exited");
}

#[test]
fn one_replica_does_not_take_its_service_down() {
    let world = &mut cluster("sleep");
    world.exec_ok(2, "schedule scale plain 2");
    world.run_for(Duration::from_secs(4));
    call(world, "POST /containers/plain-1/stop?signal=INT", "", 400);
    call(world, "POST /containers/plain-1/kill", "", 204);
    assert_eq!(state_of(world, "plain-2"), "running");
    for action in ["2/restart", "1/stop", "2/stop", "2/start"] {
        call(world, &format!("POST /containers/plain-{action}"), "", 204);
    }
    assert_eq!(state_of(world, "plain-1"), "exited");
    call(world, "DELETE /containers/plain-1", "", 204);
    assert_eq!(state_of(world, "plain-2"), "running");
    call(world, "DELETE /containers/plain-2?force=1", "", 204);
    assert!(!world.exec_ok(2, "schedule status").contains("plain"));
}

#[test]
fn the_shell_manages_what_compose_has_created() {
    let world = &mut cluster("sleep");
    let labels = json!({ "com.docker.compose.project": "shop" });
    let network = json!({ "Name": "shop_default", "Labels": labels }).to_string();
    call(world, "POST /networks/create", &network, 201);
    let web = json!({ "Image": "app", "Cmd": ["x"], "Labels": labels }).to_string();
    call(world, "POST /containers/create?name=shop-web-1", &web, 201);
    assert_contains(
        &world.exec_ok(2, "schedule status | where project=shop"),
        "created",
    );
    assert_contains(
        &world.exec_ok(2, "project start shop"),
        "started shop-web-1",
    );
    world.exec_ok(2, "project stop shop");
    for line in ["ps", "schedule status", "schedule containers"] {
        assert_contains(&world.exec_ok(2, line), "exited (143)");
    }
    let usage = call(world, "GET /system/df", "", 200);
    assert_eq!(usage["LayersSize"], usage["Images"][0]["Size"]);
    for index in 0..2 {
        assert_eq!(usage["Containers"][index]["SizeRw"], 0);
    }
    world.exec_ok(2, "project delete shop");
    call(world, "GET /networks/shop_default", "", 404);
}

#[test]
fn an_image_whose_tag_has_moved_still_runs_by_its_id() {
    let world = &mut cluster("trap");
    let id = call(world, "GET /images/app/json", "", 200)["Id"].take();
    world
        .put_file(2, "new.wasm", &programs::compile("hello").unwrap())
        .unwrap();
    world.exec_ok(2, "containers pull new.wasm app");
    let body = json!({ "Image": id, "Cmd": ["x"] }).to_string();
    call(world, "POST /containers/create?name=old", &body, 201);
    call(world, "POST /containers/old/start", "", 204);
    assert_eq!(
        call(world, "POST /containers/old/wait", "", 200)["StatusCode"],
        134
    );
}

#[test]
fn a_job_follows_a_compose_service_to_its_next_container() {
    let world = &mut cluster("sleep");
    let labels =
        json!({ "com.docker.compose.project": "shop", "com.docker.compose.service": "db" });
    let db = json!({ "Image": "app", "Cmd": ["x"], "Labels": labels, "HostConfig": { "Memory": 1 << 20 } }).to_string();
    call(world, "POST /containers/create?name=shop-db-1", &db, 201);
    world.exec_ok(2, "cron create shop-job @yearly --exec shop-db-1 -- x");
    call(world, "DELETE /containers/shop-db-1", "", 204);
    call(world, "GET /networks/shop_default", "", 404);
    call(world, "POST /containers/create?name=0a_db", &db, 201);
    call(world, "POST /containers/0a_db/start", "", 204);
    world.exec_ok(2, "cron run shop-job");
    world.run_for(Duration::from_secs(2));
    assert_contains(&world.exec_ok(2, "cron list"), "running");
}

#[test]
fn a_prune_keeps_what_only_a_job_uses() {
    let world = &mut cluster("sleep");
    call(world, "POST /networks/create", r#"{"Name":"lan"}"#, 201);
    call(world, "POST /volumes/create", r#"{"Name":"out"}"#, 201);
    world.exec_ok(
        2,
        "cron create job @yearly --image app --join lan --volume out:/out",
    );
    call(world, "POST /networks/prune", "", 200);
    call(world, "GET /networks/lan", "", 200);
    call(world, "DELETE /volumes/out", "", 409);
}

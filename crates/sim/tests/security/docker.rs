//! The Docker API: its connections, and what roles and limits allow.

mod isolation;

use super::ways::{create_user, drain};
use crate::api::docker_client::DockerClient;
use crate::api::lab::Lab;
use crate::api::ssh_logins::log_in;
use crate::assert_contains;
use rayos_base::caller::Caller;
use rayos_base::time::Duration;
use rayos_kernel::api::docker::Docker;
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::users::{Authenticator, User};
use rayos_kernel::subsystem::{CONFIGURE_TIMEOUT, ConfigChange};
use rayos_sim::Settings;
use std::cell::Cell;
use std::rc::Rc;

const READS: &str = "GET json, GET logs?stdout=1, GET stats, POST wait";
const OPERATIONS: &str = "POST start, POST stop, POST restart, POST kill, POST pause, POST unpause, POST update, \
    POST rename?name=a, POST attach?stdout=1, POST resize?h=1&w=1, POST exec, GET top, GET archive?path=/, \
    PUT archive?path=/, GET export, GET changes, DELETE ?force=1";
const OTHER_OPERATIONS: &str = "POST /containers/create, POST /containers/prune, POST /exec/a/start, GET /exec/a/json, \
    POST /images/create, POST /images/load, GET /images/a/get, POST /images/a/tag, DELETE /images/a, POST /images/prune, \
    POST /auth, POST /volumes/create, DELETE /volumes/a, POST /volumes/prune, POST /networks/create, DELETE /networks/a, \
    POST /networks/prune, POST /networks/a/connect, POST /networks/a/disconnect, POST /exec/a/resize, \
    POST /build/prune, GET /images/get, GET /images/a/history, GET /distribution/a/json";

fn boot() -> Lab {
    let settings = "node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef";
    Lab::boot_with(&[settings], |it| Settings {
        memory_bytes: 256 << 20,
        ..it
    })
}

/// Returns the ID of the container of the project `blog`.
fn run_two_projects(lab: &mut Lab) -> String {
    let program = rayos_sim::programs::compile("sleep").unwrap();
    lab.world.put_file(0, "a.wasm", &program).unwrap();
    for project in ["shop", "blog"] {
        lab.run(&format!("schedule run a.wasm --name {project}-web --project {project} --memory 128K --env KEY=hidden"));
    }
    let mut admin = DockerClient::connect(&mut lab.world, 0);
    let list = admin.expect(&mut lab.world, "GET /containers/json?all=1", "", 200);
    let mut all = list.as_array().unwrap().iter();
    let blog = all.find(|it| it.to_string().contains("blog")).unwrap();
    blog["Id"].as_str().unwrap().into()
}

fn caller(lab: &mut Lab, token: &str) -> Caller {
    let users = Authenticator::new(lab.world.kernel(0).cx());
    users.by_token(token.as_bytes()).unwrap()
}

fn connect(lab: &mut Lab, token: &str) -> DockerClient {
    let caller = caller(lab, token);
    DockerClient::connect_as(&mut lab.world, 0, caller)
}

fn requests_for(id: &str, list: &str) -> Vec<String> {
    let lines = list
        .split(", ")
        .map(|it| it.replace(' ', &format!(" /containers/{id}/")));
    lines.collect()
}

#[test]
fn a_connection_outlasts_an_unread_body_and_answers_after_a_half_close() {
    let world = &mut boot().world;
    let mut client = DockerClient::connect(world, 0);
    client.write(
        world,
        b"POST /build HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab",
    );
    assert_eq!(client.response(world).0, 501);
    client.write(world, b"c\r\n0\r\n\r\nGET /_ping HTTP/1.1\r\n\r\n");
    client.pipe.borrow_mut().has_input_ended = true;
    assert_eq!(client.response(world), (200, b"OK".to_vec()));
    world.exec_ok(0, "version");
    assert!(client.pipe.borrow().verdict.is_some());
}

#[test]
fn docker_over_ssh_takes_no_sessions_of_the_shell() {
    let mut lab = boot();
    create_user(&mut lab, "al", "--role operator", 1);
    for _ in 0..17 {
        let mut client = log_in(&mut lab, 1, 0);
        client.open(&mut lab, 0, b"exec", &[b"docker system dial-stdio"]);
        client.send(
            &mut lab,
            &[
                &[94, 0, 0, 0, 0, 0, 0, 0, 23],
                b"GET /_ping HTTP/1.1\r\n\r\n",
            ],
        );
        let answer = client.decrypt(&drain(&mut lab, client.stream));
        assert_contains(&String::from_utf8_lossy(&answer), "Api-Version: 1.47");
    }
    log_in(&mut lab, 1, 1);
    let sessions = lab.run("ssh sessions");
    assert_eq!(
        [" docker ", " shell "].map(|it| sessions.matches(it).count()),
        [17, 1]
    );
}

#[test]
fn a_user_has_a_share_of_the_connections_until_they_close_or_are_revoked() {
    let mut lab = boot();
    let token = create_user(&mut lab, "al", "", 1);
    let other = create_user(&mut lab, "bo", "", 2);
    let mut clients = Vec::from_iter((0..63).map(|_| connect(&mut lab, &token)));
    let caller = caller(&mut lab, &token);
    let cx = lab.world.kernel(0).cx();
    let refused = cx.with(|docker: &mut Docker, cx| docker.accept(cx, Default::default(), caller));
    assert_contains(&refused.unwrap_err().text, "your share");
    let info = connect(&mut lab, &other).expect(&mut lab.world, "GET /info", "", 200);
    assert_ne!(info["NCPU"], 0);
    for client in &mut clients[..2] {
        client.send(&mut lab.world, "GET /events", b"");
        client.wait_for(&mut lab.world, "200 OK");
    }
    clients.remove(0);
    lab.wait_ms(100);
    clients.push(connect(&mut lab, &token));
    lab.run("user delete al");
    lab.wait_ms(100);
    assert!(clients.iter().all(|it| it.pipe.borrow().verdict.is_some()));
}

#[test]
fn concurrent_changes_queue() {
    let world = &mut boot().world;
    world.exec_ok(0, "user create al");

    let edits = Rc::new(Cell::new(0));
    let mut results = Vec::new();
    for index in 0..15 {
        let edits = edits.clone();
        let cx = world.kernel(0).cx();
        results.push(cx.start_task(CONFIGURE_TIMEOUT, async move |mut task| {
            ConfigChange::by_kernel("test")
                .commit(&mut task, &mut |config, _| {
                    edits.set(edits.get() + 1);
                    config.put(&format!("u{index}"), &User::default());
                    Ok(String::new())
                })
                .await?;
            Ok(())
        }));
    }

    world.wake(0);
    world.run_until(CONFIGURE_TIMEOUT, |_| {
        results.iter().all(|it| it.is_ready())
    });

    assert!(
        results
            .iter()
            .all(|it| matches!(it.try_recv(), Some(Ok(Ok(())))))
    );
    // Each runs before it catches up and in its turn, and loses no race.
    assert_eq!(edits.get(), 2 * results.len());
}

#[test]
fn small_changes_do_not_starve_a_large_one() {
    let world = &mut rayos_sim::World::with_command_line("");
    world.run_for(Duration::from_secs(1));
    let put = async |task: &mut rayos_kernel::subsystem::TaskContext, name: &str, value: String| {
        let key = rayos_config::ResourceKey {
            node: None,
            kind: "test".into(),
            name: name.into(),
        };
        let change = ConfigChange::by_kernel("test");
        change
            .commit(task, &mut |config, _| {
                config.set_raw(key.clone(), Some(value.clone()));
                Ok(String::new())
            })
            .await
    };

    let cx = world.kernel(0).cx();
    let _small = cx.start_task(CONFIGURE_TIMEOUT, async move |mut task| {
        for number in 0..1000 {
            put(&mut task, "small", number.to_string()).await?;
            task.sleep(Duration::from_micros(1)).await;
        }
        Ok(())
    });
    let large = cx.start_task(CONFIGURE_TIMEOUT, async move |mut task| {
        Ok(put(&mut task, "large", "1".repeat(20_000)).await?)
    });
    world.wake(0);
    world.run_until(CONFIGURE_TIMEOUT, |_| large.is_ready());
    assert!(matches!(large.try_recv(), Some(Ok(Ok(())))));
}

#[test]
fn a_reader_changes_nothing_and_sees_no_environment() {
    let mut lab = boot();
    let id = run_two_projects(&mut lab);
    let mut lines = requests_for(&id, OPERATIONS);
    lines.extend(OTHER_OPERATIONS.split(", ").map(String::from));

    let token = create_user(&mut lab, "al", "", 1);
    let mut reader = connect(&mut lab, &token);
    let details = reader.expect(
        &mut lab.world,
        &format!("GET /containers/{id}/json"),
        "",
        200,
    );
    assert!(!details.to_string().contains("hidden"));

    let world = &mut lab.world;
    let body = r#"{"Image":"a","Labels":{"auth":"hidden"},"HostConfig":{"Memory":1048576}}"#;
    DockerClient::connect(world, 0).expect(world, "POST /containers/create?name=proxy", body, 201);
    for line in ["GET /containers/proxy/json", "GET /containers/json?all=1"] {
        let text = reader.expect(world, line, "", 200).to_string();
        assert!(text.contains("proxy") && !text.contains("hidden"), "{text}");
    }

    let mut events = connect(&mut lab, &token);
    events.send(&mut lab.world, "GET /events?since=1", b"");
    events.wait_for(&mut lab.world, "proxy");
    assert!(!String::from_utf8_lossy(&events.received).contains("hidden"));

    let token = create_user(&mut lab, "bo", "--role operator --bucket pics", 2);
    let mut without_projects = connect(&mut lab, &token);
    for line in lines {
        reader.expect(&mut lab.world, &line, "", 403);
        without_projects.expect(&mut lab.world, &line, "", 403);
    }

    let stat = format!("HEAD /containers/{id}/archive?path=/");
    reader.send(&mut lab.world, &stat, b"");
    reader.wait_for(&mut lab.world, "HTTP/1.1 403");

    assert_contains(
        &lab.run("audit filter subject=user-al --json"),
        "docker POST /networks",
    );
}

#[test]
fn an_operator_of_one_project_sees_and_touches_no_other() {
    let mut lab = boot();
    let id = run_two_projects(&mut lab);
    let token = create_user(&mut lab, "al", "--role operator --project shop", 1);
    let mut client = connect(&mut lab, &token);
    for line in requests_for(&id, &format!("{READS}, {OPERATIONS}")) {
        client.expect(&mut lab.world, &line, r#"{"Cmd":["a"]}"#, 404);
    }
    for line in ["GET /containers/json?all=1", "GET /networks"] {
        let list = client.expect(&mut lab.world, line, "", 200).to_string();
        assert!(list.contains("shop") && !list.contains("blog"), "{list}");
    }
    let foreign = r#"{"Image":"a","Labels":{"com.docker.compose.project":"blog"}}"#;
    client.expect(&mut lab.world, "POST /containers/create", foreign, 403);

    lab.run("monitor add any schedule_replicas_missing < 9 for 1h");
    lab.world.run_for(Duration::from_secs(6));
    assert_contains(&lab.run("monitor alerts"), "blog-web");
    create_user(&mut lab, "root", "--role admin", 2);
    lab.run("user console-login on");
    lab.run(&token);
    let alerts = lab.run("monitor alerts");
    assert!(
        alerts.contains("shop-web") && !alerts.contains("blog"),
        "{alerts}"
    );
    lab.run("schedule set shop-web --env A=1");
    lab.world.run_for(Duration::from_secs(1));
    for (service, is_seen) in [("shop-web", true), ("blog-web", false)] {
        let history = lab
            .world
            .exec(0, &format!("observe history --service {service}"))
            .text;
        assert_eq!(history.contains("service_memory_bytes"), is_seen);
    }
    assert!(!lab.run("project logs shop").contains("blog"));
    let timeline = lab.run("cluster timeline");
    assert_contains(&timeline, "user-al");
    assert!(
        !timeline.contains("blog") && !timeline.contains("booted"),
        "{timeline}"
    );
    let options = "--secret blog-key, --join blog-default, --pod blog-a, --group blog-web, --tenant 1, \
        --connect blog-web:80, --key-prefix a, --bucket pics, --priority 1, --scrape all, --volume blog-data:/a --node 1";
    let mut lines = Vec::from_iter(
        options
            .split(", ")
            .map(|it| format!("schedule set shop-web {it}")),
    );
    let commands = "schedule run a --name blog-web, schedule run a --name blog-db, schedule logs blog-web, \
        observe history --project blog, project logs blog, cron logs blog-web, monitor test, \
        project stop blog, project show blog, cluster timeline --project blog, project get blog/.env, schedule apply /projects/blog/compose.yml";
    lines.extend(commands.split(", ").map(String::from));
    for line in lines {
        assert_contains(&lab.world.exec(0, &line).text, "permission denied");
    }
}

#[test]
fn a_user_begins_one_request_in_a_tick() {
    let world = &mut boot().world;
    let clients = [(); 3].map(|()| DockerClient::connect(world, 0));
    for client in &clients {
        client.send(world, "GET /_ping", b"");
    }
    let answered = || {
        clients
            .iter()
            .filter(|it| !it.pipe.borrow().output.is_empty())
            .count()
    };
    for count in 1..=3 {
        assert!(world.run_until(Duration::from_millis(10), |_| answered() == count));
    }
}

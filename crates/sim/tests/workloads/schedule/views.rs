//! Reports about all nodes and about a project, and service discovery.

use super::ports::{GET, Site};
use crate::assert_contains;
use rayos_base::time::Duration;
use serde_json::Value;

#[test]
fn one_node_reports_on_all_and_names_those_that_do_not_answer() {
    let mut site = Site::new(3);
    site.world
        .exec_ok(0, "containers run sleep.wasm --name nap --memory 256K");
    site.world.exec_ok(
        0,
        "containers run trap.wasm --name bad --memory 256K --restart no",
    );
    site.world.exec_ok(
        0,
        "schedule run web.wasm --expose 80 --memory 256K --node 2",
    );
    site.world
        .exec_ok(1, "storage create notes --type block --size 1M");
    site.wait(2000);
    let ask = |site: &mut Site, line: &str| {
        let text = site.world.exec_ok(2, line);
        Vec::from_iter(text.split_whitespace()).join(" ")
    };
    for (line, part) in [
        ("cluster overview", "containers 3 containers running 2"),
        (
            "cluster overview",
            "warning 1 containers list container bad has failed",
        ),
        ("cluster containers", "1 nap"),
        ("cluster containers", "2 web-1 web"),
        ("cluster storage", "2 disk0"),
        ("cluster volumes", "2 notes users"),
    ] {
        assert_contains(&ask(&mut site, line), part);
    }
    let containers = ask(&mut site, "cluster containers | where name=nap | json");
    assert!(
        !containers.contains("null"),
        "a column was not copied: {containers}"
    );

    site.world.crash(0);
    // The first request finds out that the node is down. Later ones do not wait for it.
    let answer = site
        .world
        .try_exec(2, "cluster containers | json", Duration::from_secs(10));
    assert_contains(&answer.unwrap().text, "unanswered");
    site.wait(6000);
    let asked_at = site.world.now();
    let overview = ask(&mut site, "cluster overview");
    assert!(site.world.now().since(asked_at) < Duration::from_secs(1));
    assert_contains(&overview, "warning 2,3 cluster nodes node 1 is down");
    assert_contains(&overview, "unanswered");
}

#[test]
fn a_project_shows_a_backup_only_if_that_has_all_its_volumes() {
    let mut site = Site::new(1);
    site.put_program("hello");
    let web = "-p 8081:80 -v shop-data:/data --node 1";
    site.run_in_shop("schedule", "web.wasm", "web", web);
    site.run_in_shop("schedule", "hello.wasm", "job", "");
    site.wait(2000);
    site.world.exec_ok(0, "mesh serve shop.mesh shop-web");
    site.world.exec_ok(0, "backup target add daily backups");
    site.wait(2000);
    let shown = site.answer("project show shop");
    for part in [
        "last backup none",
        "shop-web running 1 1",
        // Ready, replicas, node, restarts and exit code.
        "shop-job completed 0 1 1 0 0",
        "http shop.mesh",
        "tcp 10.77.0.1:8081",
        "fs.shop-data 1",
    ] {
        assert_contains(&shown, part);
    }

    assert_contains(&site.answer("backup create daily"), "created backup");
    site.wait(500);
    assert_contains(&site.answer("project show shop"), "backup target daily");
    site.world
        .exec_ok(0, "schedule set shop-web --volume shop-new:/data");
    site.wait(2000);
    assert_contains(&site.answer("project show shop"), "last backup none");
}

#[test]
fn discovery_needs_a_token_and_lists_the_services_that_ask_for_it() {
    const FILE: &str = "services:
  web:
    image: web.wasm
    mem_limit: 128K
    expose: [81]
    labels: {rayos.http-port: 81, prometheus.io/scrape: true, prometheus.io/port: 81, prometheus.io/path: /stats}
  db: {image: web.wasm, mem_limit: 128K, expose: [80], labels: {rayos.http-port: 80}}";
    const REQUEST: &str = "GET /metrics/targets HTTP/1.0\r\n";
    let mut site = Site::new(1);
    assert_contains(&site.apply(FILE), "started shop-web");
    site.world.exec_ok(
        0,
        "user create prometheus --role reader --project prometheus",
    );
    let token = site.answer("user token create prometheus --expires never");
    assert_contains(
        &site.fetch(1, 9100, format!("{REQUEST}\r\n").as_bytes()),
        " 401 ",
    );

    let request = format!("{REQUEST}Authorization: Bearer {}\r\n\r\n", &token[..32]);
    let limited = site.fetch(1, 9100, request.as_bytes());
    assert_contains(&limited, "10.77.0.1:9100");
    assert!(!limited.contains("shop"), "{limited}");
    site.world
        .exec_ok(0, "user create alice --role reader --project shop");
    let own_token = site.answer("user token create alice --expires never");
    let request = request.replace(&token[..32], &own_token[..32]);
    let response = site.fetch(1, 9100, request.as_bytes());
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert_contains(head, "application/json");
    let [node, web]: [Value; 2] = serde_json::from_str(body).expect(body);
    assert_eq!(node["targets"][0], "10.77.0.1:9100");
    assert_eq!(node["labels"]["__meta_rayos_kind"], "node");
    assert_eq!(web["labels"]["__meta_rayos_kind"], "service");
    assert_eq!(web["labels"]["service"], "shop-web");
    assert_eq!(web["labels"]["__metrics_path__"], "/stats");
    let (_, port) = web["targets"][0].as_str().unwrap().split_once(':').unwrap();
    assert_contains(&site.fetch(1, port.parse().unwrap(), GET), "hello");
}

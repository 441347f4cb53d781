//! Compose projects that use the same names.

use super::pods::Node;
use rayos_base::time::Duration;

/// `count` prints how often it has run with its volume.
const COUNTER: &str = "services:
  db: {image: count, mem_limit: 128K, restart: no, pod: main, volumes: ['data:/data']}
";

#[test]
fn projects_share_a_volume_only_on_purpose() {
    let mut node = Node::new("", None);
    for (project, volume, count) in [
        ("shop", "{}", "1"),
        ("blog", "{}", "1"),
        ("audit", "{name: shop-data}", "2"),
    ] {
        let file = format!("{COUNTER}volumes: {{data: {volume}}}");
        node.put_file(&format!("{project}.yml"), &file);
        node.expect(&format!("containers apply {project}.yml"), "started");
        node.0.run_for(Duration::from_secs(1));
        node.expect(&format!("containers logs {project}-db"), count);
    }
    node.put_file("moved.yml", "name: blog");
    node.expect("containers apply moved.yml", "removed blog-db");
    node.expect("containers exec shop-db", "3");
}

#[test]
fn short_names_and_networks_stay_inside_their_project() {
    let mut node = Node::new("", None);
    node.expect("network create lan --nat", "created");
    for (project, port) in [("shop", 80), ("blog", 81)] {
        let file = format!(
            "x-client: &client {{image: dial, mem_limit: 128K, restart: no, depends_on: [db], command: db {port}}}
networks: {{back: , lan: {{external: true}}}}
services:
  db: {{image: web, mem_limit: 128K, expose: [{port}], networks: [back, lan]}}
  app: {{<<: *client, networks: [default, back]}}
  guest: {{<<: *client, networks: [lan]}}
  front: *client"
        );
        node.put_file(&format!("{project}.yml"), &file);
        node.expect(
            &format!("containers apply {project}.yml"),
            &format!("service {project}-front: exit code"),
        );
    }

    for (line, part) in [
        ("containers logs shop-app", "200 OK"),
        ("containers logs blog-app", "200 OK"),
        ("containers logs shop-guest", "200 OK"),
        ("containers logs blog-guest", "200 OK"),
        ("containers exec shop-app shop-db 80", "200 OK"),
        ("containers exec blog-app shop-db 80", "exit code"),
        ("containers exec blog-app db 80", "exit code"),
        ("containers exec shop-front db 80", "exit code"),
        ("containers apply shop.yml --detach", "unchanged shop-db"),
    ] {
        node.expect(line, part);
    }
}

#[test]
fn scheduled_projects_have_their_own_services_and_volumes() {
    let mut node = Node::new("", None);
    for (project, port) in [("shop", 80), ("blog", 81)] {
        let file = format!(
            "services:
  db: {{image: web, mem_limit: 128K, expose: [{port}], volumes: ['data:/data'], deploy: {{node: 1}}}}
  app: {{image: dial, mem_limit: 128K, command: db {port}, depends_on: [db]}}"
        );
        node.put_file(&format!("{project}.yml"), &file);
        node.expect(
            &format!("schedule apply {project}.yml"),
            &format!("started {project}-db started {project}-app"),
        );
    }
    node.0.run_for(Duration::from_secs(10));
    for project in ["shop", "blog"] {
        node.expect(&format!("schedule logs {project}-app"), "200 OK");
        node.expect(
            &format!("containers volumes | match {project}-data"),
            &format!("{project}-db"),
        );
    }
    node.expect("schedule set shop-db --env A=1", "updating");
    node.expect(
        "schedule run web --name shop-db -m 128K --expose 80",
        "updating",
    );
    node.expect("schedule apply shop.yml", "unchanged shop-app");
}

#[test]
fn a_project_does_not_take_over_what_was_created_by_hand() {
    let mut node = Node::new("", None);
    node.put_file("shop.yml", "services: {db: {image: sleep}}");
    for command in ["containers", "schedule"] {
        node.0
            .exec_ok(0, &format!("{command} run sleep --name shop-db -m 128K"));
        node.expect(
            &format!("{command} apply shop.yml"),
            "shop-db already exists outside of project shop",
        );
    }
}

#[test]
fn apply_reads_the_files_beside_a_compose_file() {
    let mut node = Node::new("", None);
    let file = "x-job: &job {mem_limit: 128K, restart: no}
services:
  a_database_with_a_very_long_name: {image: $SERVER, mem_limit: 128K, expose: [80], env_file: db.env}
  client: {<<: *job, image: dial, command: $DB 80, depends_on: [$DB]}
  tool: {<<: *job, image: secret, secrets: [key], profiles: [tools]}
secrets: {key: {file: ./key.txt}}";
    node.expect("mkdir shop", "created");
    node.put_file("shop/compose.yml", file);
    node.put_file(
        "shop/.env",
        "SERVER=web\nDB=a_database_with_a_very_long_name",
    );
    let apply = "schedule apply shop/compose.yml";
    node.expect(apply, "line 3: db.env does not exist");
    node.put_file("shop/db.env", &format!("LONG={}", "a".repeat(3000)));
    node.expect(apply, "started shop-client");
    node.put_file("shop/key.txt", "sesame\n");
    node.expect(&format!("{apply} --profile tools"), "started shop-tool");
    node.0.run_for(Duration::from_secs(2));
    node.expect("schedule logs shop-client", "200 OK");
    node.expect("schedule logs shop-tool", "sesame");
    node.expect("containers secrets", "shop-key");
    node.expect(apply, "removed shop-tool");

    let ports = "\n  - 53/sctp".repeat(20);
    node.put_file(
        "shop/compose.yml",
        &format!("services:\n a:\n  ports:{ports}"),
    );
    node.expect(apply, "22, 23: invalid port");
    let keys = String::from_iter((0..40).map(|it| format!("\n  key{it}: 1")));
    node.put_file(
        "shop/compose.yml",
        &format!("services:\n a:{keys}\n  deploy: {{node: x}}"),
    );
    node.expect(apply, "42 errors line 2: image is missing");
    node.expect(apply, "line 42: unknown key key39 line 43: invalid --node");
    node.expect(&format!("{apply} | json"), r#"errors","report":[{"#);
}

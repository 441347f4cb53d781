//! Projects that use the same names.

use super::pods::Node;
use rayos_base::time::Duration;

#[test]
fn projects_of_the_shell_share_a_volume_on_purpose() {
    let mut node = Node::new("", None);
    // `count` prints how often it has run with its volume.
    for (project, volume, count) in [
        ("shop", "shop-data", "1"),
        ("blog", "blog-data", "1"),
        ("audit", "shop-data", "2"),
    ] {
        let names = format!("--name {project}-db --project {project} --pod {project}-main");
        let line = format!("containers run count {names} -m 128K --restart no -v {volume}:/data");
        node.expect(&line, "started");
        node.0.run_for(Duration::from_secs(1));
        node.expect(&format!("containers logs {project}-db"), count);
    }
    node.expect("project delete blog", "deleted project blog");
    node.expect("containers exec shop-db", "3");
}

#[test]
fn short_names_and_networks_stay_inside_their_project() {
    let mut node = Node::new("", None);
    node.expect("network create lan --nat", "created");
    for (project, port) in [("shop", 80), ("blog", 81)] {
        let common = format!("--project {project} -m 128K --restart no");
        let db = format!("--expose {port} --project-network back --network lan");
        node.expect(
            &format!("containers run web --name {project}-db {common} {db}"),
            "started",
        );
        for (name, networks) in [
            ("app", "--project-network default --project-network back"),
            ("guest", "--network lan"),
            ("front", ""),
        ] {
            let options = format!("--name {project}-{name} {common} {networks}");
            node.expect(
                &format!("containers run dial {options} -- db {port}"),
                "started",
            );
        }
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
    ] {
        node.expect(line, part);
    }
}

#[test]
fn the_services_of_a_file_reach_only_those_in_their_networks() {
    let mut node = Node::new("", None);
    for (project, port) in [("shop", 80), ("blog", 81)] {
        let file = format!(
            "x-client: &client {{image: dial, mem_limit: 128K, depends_on: [db], command: db {port}}}
networks: {{back: {{}}}}
services:
  db: {{image: web, mem_limit: 128K, expose: [{port}], networks: [back]}}
  app: {{<<: *client, networks: [default, back]}}
  front: *client"
        );
        node.put_file(&format!("{project}.yml"), &file);
        node.expect(
            &format!("schedule apply {project}.yml"),
            "service front: exit code",
        );
        node.0.run_for(Duration::from_secs(1));
        node.expect(&format!("schedule logs {project}-app-1"), "200 OK");
    }
}

#[test]
fn scheduled_projects_have_their_own_services_and_volumes() {
    let mut node = Node::new("", None);
    for (project, port) in [("shop", 80), ("blog", 81)] {
        let common = format!("--project {project} -m 128K --restart on-failure");
        for options in [
            format!(
                "web --name {project}-db {common} --expose {port} -v {project}-data:/data --node 1"
            ),
            format!("dial --name {project}-app {common} --depends-on {project}-db -- db {port}"),
        ] {
            node.expect(&format!("schedule run {options}"), "created");
        }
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
    node.expect("schedule options shop-db", "--project shop");
}

#[test]
fn a_project_does_not_take_over_what_was_created_by_hand() {
    let mut node = Node::new("", None);
    node.expect("schedule run sleep --name shop-db -m 128K", "created");
    node.0.run_for(Duration::from_secs(1));
    node.expect(
        "schedule run sleep --name shop-db --project shop",
        "shop-db already exists outside of project shop",
    );

    // Docker's name for the first replica is that of the file's first container.
    node.put_file("shop.yml", "services: {db: {image: sleep}}");
    node.expect("schedule apply shop.yml", "is already in use");
    node.0.run_for(Duration::from_secs(3));
    node.expect("schedule status", "shop-db sleep:latest 1 1 1 running");
}

#[test]
fn apply_reads_the_files_beside_a_compose_file() {
    let mut node = Node::new("", None);
    let file = "x-job: &job {mem_limit: 128K, restart: no}
services:
  a_database_with_a_very_long_name: {image: $SERVER, mem_limit: 128K, expose: [80], env_file: db.env}
  client: {<<: *job, image: dial, command: $DB 80, depends_on: [$DB]}
  tool: {<<: *job, image: secret, labels: {rayos.secret: 'shop-key:key'}, profiles: [tools]}";
    node.expect("mkdir shop", "created");
    node.put_file("shop/compose.yml", file);
    node.put_file(
        "shop/.env",
        "SERVER=web\nDB=a_database_with_a_very_long_name",
    );
    let apply = "schedule apply shop/compose.yml";
    node.expect(apply, "line 3: db.env does not exist");
    node.put_file("shop/db.env", &format!("LONG={}", "a".repeat(3000)));
    node.expect(apply, "started shop-client-1");
    node.put_file("shop/key.txt", "sesame\n");
    node.expect("containers secrets create shop-key shop/key.txt", "stored");
    node.expect(&format!("{apply} --profile tools"), "started shop-tool-1");
    node.0.run_for(Duration::from_secs(2));
    node.expect("schedule logs shop-client-1", "200 OK");
    node.expect("schedule logs shop-tool-1", "sesame");
    node.expect(apply, "started shop-client-1");
    node.expect("schedule logs shop-tool-1", "sesame");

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
    node.expect(
        apply,
        "line 42: unknown key key39 line 43: unknown key deploy.node",
    );
    node.expect(&format!("{apply} | json"), r#"errors","report":[{"#);
}

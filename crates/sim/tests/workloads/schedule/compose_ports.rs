//! The ports of Compose files that were written for Docker.

use super::ports::{GET, Site};
use crate::assert_contains;

#[test]
fn a_service_is_in_the_mesh_only_while_a_route_leads_to_it() {
    const FILE: &str = "services:
  web: {image: web.wasm, mem_limit: 128K, ports: ['3001:3000', '222:5022'], container_name: git}
  db: {image: web.wasm, mem_limit: 128K, expose: [5432]}";
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: git.mesh\r\n\r\n";
    let mut site = Site::new(1);
    assert_contains(&site.apply(FILE), "started shop-db-1");
    assert_eq!(site.answer("mesh status"), "none");
    for (arguments, part) in [
        ("git.mesh shop-web", "port 3000"),
        ("db.mesh shop-db", "add --port"),
        ("db.mesh shop-db --port 81", "port 81"),
    ] {
        assert_contains(&site.answer(&format!("mesh serve {arguments}")), part);
    }
    site.wait(4000);
    assert_contains(
        &site.answer("schedule crashes shop-git"),
        "no container is failing",
    );
    let answer = site.apply(FILE);
    for part in ["unchanged git", "unchanged shop-db-1"] {
        assert_contains(&answer, part);
    }
    assert_contains(&site.fetch(1, 8000, REQUEST), "hello");

    site.world.exec_ok(0, "mesh routes remove db-mesh");
    let answer = site.apply(&FILE.replace("128K", "256K"));
    for part in ["updated git", "updated shop-db-1"] {
        assert_contains(&answer, part);
    }
    site.wait(1000);
    assert_contains(&site.fetch(1, 8000, REQUEST), "hello");
    assert!(!site.answer("mesh status").contains("shop-db"));
}

#[test]
fn a_service_of_the_shell_keeps_its_route_and_its_alias_when_it_is_run_again() {
    let mut site = Site::new(1);
    site.run_in_shop(
        "schedule",
        "web.wasm",
        "web",
        "-p 3001:3000 --network-alias git",
    );
    site.world.exec_ok(0, "mesh serve git.mesh shop-web");

    site.world
        .exec_ok(0, "schedule run web --name shop-web -m 128K -p 3001:3000");
    let options = site.answer("schedule options shop-web");
    assert_contains(&options, "--http-port 3000");
    assert_contains(&options, "--network-alias git");
}

#[test]
fn a_named_port_is_never_renumbered_and_an_open_one_is_kept() {
    const FILE: &str = "services:
  web: {image: web.wasm, mem_limit: 128K, ports: ['8081:80', 80]}
  db: {image: web.wasm, mem_limit: 128K, ports: ['127.0.0.1:5432:5432']}";
    let mut site = Site::new(1);
    assert_contains(
        &site.apply(FILE),
        "127.0.0.1:5432 is only for a reverse proxy",
    );
    let blog = format!("name: blog\n{}", FILE.replace(":5432:", ":5433:"));
    assert_contains(&site.apply(&blog), "port is already allocated");
    assert_contains(
        &site.apply(&blog.replace("8081", "8000")),
        "port 8000 is reserved",
    );

    let blog = blog.replace("8081", "8082");
    site.apply(&blog);
    for port in [8081, 8082, 16000, 16001] {
        assert_contains(&site.fetch(1, port, GET), "hello");
    }
    assert_eq!(site.fetch(1, 5432, GET), "");

    site.apply("services:");
    let answer = site.apply(&blog.replace("128K", "256K"));
    assert_contains(&answer, "updated blog-web-1");
    for port in [8082, 16001] {
        assert_contains(&site.fetch(1, port, GET), "hello");
    }
}

#[test]
fn connect_reaches_a_compose_service_by_its_name_in_the_mesh() {
    const FILE: &str = "services:
  db: {image: web.wasm, mem_limit: 128K, expose: [5432], labels: {rayos.http-port: '5432'}}";
    let mut site = Site::new(1);
    assert_eq!(site.apply(FILE), "started shop-db-1");
    site.world.exec_ok(
        0,
        "containers create dial.wasm --memory 128K --connect shop-db:5432",
    );
    site.wait(1000);
    assert_contains(&site.answer("containers exec dial shop-db 5432"), "200 OK");
}

//! Services that share volumes, and the ports and addresses that they cannot share.

use super::ports::Site;
use crate::assert_contains;

/// `count` prints how often it has run with its volume.
const SHOP: &str = "x-small: &small {image: sleep.wasm, mem_limit: 128K}
services:
  db: {<<: *small, volumes: ['db:/data']}
  job: {<<: *small, image: count.wasm, volumes: ['media:/data'], depends_on: [db]}
  web: {<<: *small, volumes: ['db:/db', 'media:/media'], depends_on: {job: {condition: service_completed_successfully}}}
volumes: {db: {}, media: {}}";

fn drained_site() -> Site {
    let mut site = Site::new(3);
    site.put_program("count");
    // The first node takes the commands, so it must not be the one that dies.
    site.world.exec_ok(0, "cluster drain 1");
    site
}

#[test]
fn containers_that_share_volumes_are_updated_alone_and_fail_over_together() {
    let mut site = drained_site();
    assert_contains(&site.apply(SHOP), "started shop-web-1");

    let db = site.answer("schedule containers | match shop-db");
    let update = SHOP.replace("depends_on", "environment: [A=1], depends_on");
    assert_contains(
        &site.apply(&update),
        "unchanged shop-db-1 updated shop-job-1 updated shop-web-1",
    );
    assert_eq!(site.answer("schedule containers | match shop-db"), db);

    fail_over_and_delete(site);
}

#[test]
fn services_that_share_volumes_are_updated_alone_and_fail_over_together() {
    let mut site = drained_site();
    for (image, name, options) in [
        ("sleep.wasm", "db", "-v shop-db:/data"),
        (
            "count.wasm",
            "job",
            "-v shop-media:/data --depends-on shop-db:started",
        ),
        (
            "sleep.wasm",
            "web",
            "-v shop-db:/db -v shop-media:/media --depends-on shop-job:completed",
        ),
    ] {
        site.run_in_shop("schedule", image, name, options);
    }
    site.wait(10_000);

    let db = site.answer("schedule containers | match shop-db");
    site.world.exec_ok(
        0,
        "schedule set shop-job --env A=1; schedule set shop-web --env A=1",
    );
    site.wait(6000);
    assert_contains(
        &site.answer("schedule status"),
        "shop-web sleep:latest 1 1 1 running",
    );
    assert_eq!(site.answer("schedule containers | match shop-db"), db);

    fail_over_and_delete(site);
}

fn fail_over_and_delete(mut site: Site) {
    for name in ["__removed", "_dir"] {
        let line = format!("storage create ext4.shop-{name} --type distributed --size 16M");
        site.world.exec_ok(0, &line);
    }

    let has_both = |site: &mut Site, node: usize| {
        let list = site.world.exec_ok(node, "containers list");
        list.contains("shop-db") && list.contains("shop-web")
    };
    let host = [1, 2]
        .into_iter()
        .find(|it| has_both(&mut site, *it))
        .unwrap();
    site.world.crash(host);
    site.wait(15_000);
    assert!(has_both(&mut site, 3 - host));
    assert_contains(&site.answer("project list"), "shop cluster 3 2 running");
    assert_contains(
        &site.answer("project delete shop --volumes"),
        "deleted volume ext4.shop-__removed deleted volume ext4.shop-_dir",
    );
}

#[test]
fn a_local_directory_is_not_left_behind_by_apply_or_delete() {
    let mut site = Site::new(1);
    site.world
        .exec_ok(0, "storage create ext4.shop-_dir --type block --size 16M");
    let file = "services: {web: {image: web, volumes: ['./data:/data']}}";
    assert_contains(&site.apply(file), "is local to this node");
    for (line, part) in [
        ("project delete shop", "no such project"),
        (
            "project delete shop --volumes",
            "deleted volume ext4.shop-_dir",
        ),
        ("project delete shop --volumes", "no such project"),
    ] {
        assert_contains(&site.answer(line), part);
    }
}

#[test]
fn a_udp_port_or_a_fixed_address_has_one_user() {
    let mut site = Site::new(1);
    let first = "schedule run sleep.wasm --name dns --replicas 0 -p 53 -p 53/udp -p 67/udp -p 123/udp --project p --ip 172.20.0.2";
    for (line, part) in [
        (first, "created"),
        ("schedule run sleep -p 53/udp", "both have port 53/udp"),
        ("containers create sleep -p 67/udp", "both have port 67/udp"),
        ("lb create time 123/udp", "both have port 123/udp"),
        ("schedule run sleep -p 7077/udp", "reserved for the cluster"),
        (
            "schedule run sleep --project p --ip 172.20.0.2",
            "already has the address",
        ),
    ] {
        assert_contains(&site.answer(line), part);
    }

    let mut answer = String::new();
    for first in (1000..=2024).step_by(54) {
        let ports = String::from_iter((first..first + 54).map(|it| format!(" -p={it}/udp")));
        answer = site.answer(&format!(
            "schedule run sleep --name p{first} --replicas 0{ports}"
        ));
    }
    assert_contains(&answer, "published UDP ports");
}

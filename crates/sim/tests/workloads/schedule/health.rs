//! Health checks, restart policies, and dependencies after a power cut.

use super::ports::{GET, Site};
use crate::assert_contains;

#[test]
fn an_unhealthy_container_keeps_running_and_shows_in_status() {
    let mut site = Site::new(1);
    let check = "--health-cmd hang --health-interval 200ms --health-timeout 100ms";
    site.world
        .exec_ok(0, &format!("containers run sleep.wasm -m 128K {check}"));
    site.wait(2000);
    assert_contains(&site.answer("status"), "sleep is unhealthy: timed out");
    assert_contains(&site.answer("containers show sleep"), "state running");
    site.world
        .exec_ok(0, "schedule set sleep --no-healthcheck --env A=1");
    site.wait(2000);
    assert_contains(&site.answer("containers show sleep"), "--health none");
    assert!(!site.answer("status").contains("unhealthy"));
}

#[test]
fn on_failure_gives_up_after_its_retries_until_the_next_start() {
    let mut site = Site::new(1);
    site.world.exec_ok(
        0,
        "containers create trap.wasm -m 128K --restart on-failure:1",
    );
    for restarts in ["restarts 1", "restarts 2"] {
        site.answer("containers start trap");
        site.wait(2000);
        let answer = site.answer("containers show trap");
        assert_contains(&answer, "state failed");
        assert_contains(&answer, restarts);
    }
}

#[test]
fn a_report_from_before_a_power_cut_does_not_meet_a_dependency() {
    let mut site = Site::new(3);
    for options in ["--name db --node 3", "--name app --node 1 --depends-on db"] {
        site.world
            .exec_ok(0, &format!("schedule run sleep.wasm -m 128K {options}"));
    }
    site.wait(3000);
    assert_contains(&site.answer("containers list"), "running");
    (0..3).for_each(|node| site.world.crash(node));
    (0..2).for_each(|node| site.world.restart(node));
    site.wait(8000);
    assert_contains(&site.answer("containers list"), "waiting for db");
    site.world.restart(2);
    site.wait(6000);
    assert_contains(&site.answer("containers list"), "running");
}

#[test]
fn an_unhealthy_service_gets_clients_and_a_job_runs_once() {
    for command in ["containers", "schedule"] {
        let mut site = Site::new(1);
        for (image, name, options) in [
            (
                "web.wasm",
                "web",
                "-p 8080:80 --expose 81 --health tcp,port=81",
            ),
            (
                "dial.wasm",
                "eager",
                "--depends-on shop-web:started -- web 80",
            ),
            ("sleep.wasm", "picky", "--depends-on shop-web"),
        ] {
            site.run_in_shop(command, image, name, options);
        }
        site.wait(4000);
        assert_contains(&site.answer("schedule show shop-eager"), "completed");
        assert_contains(
            &site.answer("schedule show shop-picky"),
            "waiting for shop-web",
        );
        assert_contains(&site.fetch(1, 8080, GET), "hello");
    }
}

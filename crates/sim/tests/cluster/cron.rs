//! Jobs in whole kernels, with failing leaders and steps of the clock.

use super::faults::{cluster_with, database, set_skew, wait};
use crate::assert_contains;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use rayos_sim::{World, programs};
use std::collections::BTreeSet;

const JOBS: [&str; 2] = ["shop-box", "shop-exec"];
const SHOP: &str = "services:
  app: {image: nap.wasm, mem_limit: 128K, deploy: {replicas: 2}}
  box: {image: nap.wasm, mem_limit: 128K, command: x, cron: '* * * * *'}
  exec: {command: x, cron: {schedule: '* * * * *', exec: app}}
";

fn shop(nodes: usize) -> World {
    let mut world = cluster_with(nodes, |_, _| {});
    world
        .put_file(0, "nap.wasm", &programs::compile("nap").unwrap())
        .unwrap();
    world.put_file(0, "shop.yml", SHOP.as_bytes()).unwrap();
    world.exec_ok(0, "schedule apply shop.yml");
    wait(&mut world, 2);
    world
}

/// Sets all clocks to this many seconds after the first midnight, and returns their skew.
fn set_clocks(world: &mut World, secs: i64) -> i64 {
    let skew = secs - (world.now().as_nanos() / 1_000_000_000) as i64;
    for node in 0..world.node_count() {
        set_skew(world, node, skew);
    }
    skew
}

fn total(world: &mut World, job: &str, result: &str) -> usize {
    let text = world.exec_ok(0, &format!("cron show {job}"));
    let count = text.lines().find_map(|it| it.strip_prefix(result));
    count.map_or(0, |it| it.trim().replace(',', "").parse().unwrap())
}

fn leader(world: &mut World) -> usize {
    (0..3).find(|it| database(world, *it).is_leader()).unwrap()
}

/// The programs that the nodes have really started, for each of `JOBS`.
#[derive(Default)]
struct Starts([BTreeSet<(usize, Instant)>; 2]);

impl Starts {
    fn watch(&mut self, world: &mut World, millis: u64) {
        world.run_until(Duration::from_millis(millis), |world| {
            for node in 0..world.node_count() {
                for program in world.kernel(node).cx().get::<Containers>().table.programs() {
                    // The container `shop-app-1` runs as `shop-app-1-2`, and a command in it as `shop-app-1-2-3`.
                    if program.name.starts_with(JOBS[0]) {
                        self.0[0].insert((node, program.started));
                    } else if program.name.split('-').count() == 5 {
                        self.0[1].insert((node, program.started));
                    }
                }
            }
            false
        });
    }

    fn counts(&self) -> [usize; 2] {
        self.0.each_ref().map(BTreeSet::len)
    }
}

/// In each round the clocks step, and the leader loses power or freezes before, during or after a run.
fn fail_leaders(seed: u64, rounds: usize) {
    let world = &mut shop(3);
    let mut prng = Prng::new(seed);
    let mut minute = 0;
    let mut all_starts = [0; 2];
    let mut jumped = 0;
    for round in 0..rounds {
        // The third passes the last due time again, and the fourth jumps over two.
        let (minutes, offset_secs) = [(1, -2), (1, -2), (0, -3), (3, 1)][round % 4];
        minute += minutes;
        jumped += usize::saturating_sub(minutes, 1);
        let skew = set_clocks(world, minute as i64 * 60 + offset_secs);
        let wrong = prng.below(3) as usize;
        if round % 4 == 1 {
            let error = [70 * 365 * 86_400, -80_000][prng.below(2) as usize];
            set_skew(world, wrong, skew + error);
        }
        let mut starts = Starts::default();
        starts.watch(world, prng.below(5000));
        let victim = leader(world);
        if round % 3 == 1 {
            // It wakes up with its runs and its unsent writes, and takes itself for the leader.
            let millis = 2000 + prng.below(8000);
            world.pause(victim, Duration::from_millis(millis));
            starts.watch(world, millis);
        } else {
            world.crash(victim);
            starts.watch(world, prng.below(5000));
            world.restart(victim);
        }
        set_skew(world, wrong, skew);
        starts.watch(world, 12_000);

        for (index, job) in JOBS.into_iter().enumerate() {
            let count = starts.counts()[index];
            all_starts[index] += count;
            let context = format!(
                "seed {seed}, round {round}: {}",
                world.exec_ok(0, &format!("cron show {job}"))
            );
            let [succeeded, failed, lost, missed] =
                ["succeeded", "failed", "lost", "missed"].map(|it| total(world, job, it));
            assert!(count <= minutes.min(1), "{count} starts; {context}");
            assert_eq!(missed, jumped, "{context}");
            assert_eq!(succeeded + failed + lost + missed, minute, "{context}");
            assert!(
                (succeeded..=succeeded + failed + lost).contains(&all_starts[index]),
                "{context}"
            );
        }
    }
    // Reporting every run as lost is not enough.
    for job in JOBS {
        assert!(
            total(world, job, "succeeded") >= rounds / 4,
            "seed {seed}: {job}"
        );
    }
}

#[test]
fn a_job_runs_once_for_each_due_time_or_is_reported() {
    fail_leaders(0, 4);
}

#[test]
#[ignore = "it simulates three nodes for hours"]
fn a_job_runs_once_through_a_thousand_failures_of_leaders() {
    for seed in 1..=10 {
        fail_leaders(seed, 100);
    }
}

#[test]
fn a_run_outlives_a_change_of_leader() {
    let world = &mut shop(3);
    let old = leader(world);
    world.exec_ok(0, &format!("schedule drain {}", old + 1));
    wait(world, 4);
    world.exec_ok(0, "cron run shop-box; cron run shop-exec");
    let mut starts = Starts::default();
    starts.watch(world, 1000);
    assert_eq!(starts.counts(), [1, 1]);
    world.crash(old);
    starts.watch(world, 4000);
    world.restart(old);
    starts.watch(world, 4000);
    assert_eq!(starts.counts(), [1, 1]);
    assert_eq!(JOBS.map(|it| total(world, it, "succeeded")), [1, 1]);
}

#[test]
fn runs_keep_their_output_stay_out_of_the_configuration_and_follow_their_project() {
    let world = &mut shop(1);
    let mut starts = Starts::default();
    let history = world.exec_ok(0, "config history");
    set_clocks(world, 60);
    starts.watch(world, 4000);
    assert_eq!(world.exec_ok(0, "config history"), history);
    for job in JOBS {
        assert_contains(
            &world.exec_ok(0, &format!("cron logs {job} --run 1")),
            "yawn",
        );
        assert_contains(
            &world.exec_ok(0, "schedule apply shop.yml"),
            &format!("unchanged {job}"),
        );
    }
    world.exec_ok(0, "cron delete shop-box; config rollback");
    starts.watch(world, 1000);
    assert_eq!(starts.counts(), [1, 1]);

    world.exec_ok(0, "cron run shop-box");
    starts.watch(world, 500);
    world.exec_ok(0, "project stop shop");
    assert_eq!(total(world, "shop-box", "stopped"), 1);
    set_clocks(world, 120);
    starts.watch(world, 1000);
    world.exec_ok(0, "project start shop");
    set_clocks(world, 180);
    starts.watch(world, 1000);
    assert_eq!(starts.counts(), [3, 2]);
    world.exec_ok(0, "project delete shop");
    assert!(!world.exec_ok(0, "cron list").contains("shop"));
}

#[test]
fn a_run_that_goes_wrong_is_an_alert() {
    let world = &mut shop(1);
    world
        .put_file(0, "hello.wasm", &programs::compile("hello").unwrap())
        .unwrap();

    let cases = [
        (
            "broken",
            "--image hello.wasm --memory 128K -- a b c",
            "failed",
        ),
        (
            "slow",
            "--image nap.wasm --memory 128K --timeout 1s",
            "timed-out",
        ),
        ("stuck", "--exec shop-app --timeout 1s -- a b", "timed-out"),
        (
            "nowhere",
            "--image nap.wasm --node 9 --deadline 10s",
            "missed",
        ),
    ];

    for (job, options, _) in cases {
        world.exec_ok(
            0,
            &format!("cron create {job} @yearly {options}; cron run {job}"),
        );
    }
    wait(world, 25);

    for (job, _, result) in cases {
        assert_eq!(total(world, job, result), 1, "{job}");
        assert_contains(
            &world.exec(0, "status all").text,
            &format!("job {job} has failed"),
        );
    }

    let timeline = world.exec_ok(0, "cluster timeline");
    assert_contains(&timeline, "run 1 failed: exit code 3");
    assert!(!timeline.contains(" failed on node"), "{timeline}");
    let problems = world.exec(0, "status problems | json").text;
    assert_eq!(problems.matches("missed a run").count(), cases.len());

    let containers = world.kernel(0).cx().get::<Containers>();
    assert_eq!(containers.table.programs().count(), 2);
}

#[test]
fn the_container_of_a_run_is_listed_with_its_project() {
    let world = &mut shop(1);
    world.exec_ok(0, "cron run shop-box");
    wait(world, 1);
    let row = world.exec_ok(0, "cluster containers | match shop-box");
    assert!(row.split_whitespace().any(|it| it == "shop"), "{row}");
}

#[test]
fn a_job_has_no_more_rights_than_its_author() {
    let world = &mut shop(1);
    world.exec_ok(
        0,
        "schedule run nap.wasm --name blog-app --project blog --memory 128K",
    );
    let [root, al] = [("root", "admin"), ("al", "operator --project blog")].map(|(name, role)| {
        world.exec_ok(0, &format!("user create {name} --role {role}"));
        world.exec_ok(0, &format!("user token create {name} --expires never"))[..32].to_string()
    });
    world.exec_ok(0, "user console-login on");
    world.exec_ok(0, &al);
    let create = "cron create blog-job @daily";
    world.exec_ok(0, &format!("{create} --exec blog-app -- x"));
    for line in [
        "cron run shop-box",
        "cron logs shop-box",
        "cron delete shop-box",
        &format!("{create} --exec shop-app --project blog -- x"),
        &format!("{create} --image nap --key-prefix shop"),
    ] {
        assert_contains(&world.exec(0, line).text, "permission denied");
    }
    assert!(!world.exec_ok(0, "cron list").contains("shop"));

    for line in [
        "exit",
        &root,
        "schedule delete blog-app",
        "schedule run nap.wasm --name blog-app --project shop --memory 128K",
        "security rule add at 1 deny user-al * command:containers.exec",
        "exit",
        &al,
    ] {
        world.exec_ok(0, line);
    }
    wait(world, 3);
    world.exec_ok(0, "cron run blog-job");
    wait(world, 1);
    assert_contains(
        &world.exec_ok(0, "cron show blog-job"),
        "not in the job's project",
    );
    assert_contains(
        &world
            .exec(0, &format!("{create} --exec blog-job -- x"))
            .text,
        "security policy",
    );
}

#[test]
fn a_restored_job_has_its_volume_and_its_own_runs() {
    let world = &mut shop(1);
    let options = "--image nap.wasm --memory 128K --project shop --node 1 --volume shop-out:/out";
    world.exec_ok(0, &format!("cron create shop-dump @yearly {options} -- x"));
    world.exec_ok(0, "cron run shop-dump; cron run shop-exec");
    wait(world, 4);
    world.exec_ok(0, "backup target add local backups; backup create local");
    world.exec_ok(0, "project delete shop");
    set_clocks(world, 150);
    wait(world, 1);
    let restored = world.exec_ok(0, "backup restore local --project shop --force");
    assert_contains(&restored, "volume");
    wait(world, 1);
    world.exec_ok(0, "cron run shop-dump; cron run shop-exec");
    wait(world, 4);
    for job in ["shop-dump", "shop-exec"] {
        assert_eq!(
            ["succeeded", "missed"].map(|it| total(world, job, it)),
            [1, 0]
        );
        let output = world.exec_ok(0, &format!("cron logs {job} --run 1"));
        assert_eq!(output.matches("yawn").count(), 1, "{output}");
    }
}

#[test]
fn a_project_may_have_only_jobs() {
    let world = &mut shop(1);
    world.exec_ok(0, "schedule delete shop-app-1; schedule delete shop-app-2");
    assert_contains(&world.exec_ok(0, "project list"), "scheduled");
    world.exec_ok(0, "backup target add local backups; backup create local");
    wait(world, 1);
    let shown = world.exec_ok(0, "project show shop");
    for part in ["shop-box", "shop-exec", "backup target"] {
        assert_contains(&shown, part);
    }
    world.exec_ok(0, "project stop shop");
    assert_contains(&world.exec_ok(0, "project list"), "stopped");
}

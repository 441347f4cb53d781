//! Small settings, real-time tasks and virtual machines in files.

use rayos_base::time::Duration;
use rayos_sim::framed::Answer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World};

use crate::{assert_contains, lan_node};

const SECOND: Duration = Duration::from_secs(1);

fn node(boot: &str) -> World {
    let machine = lan_node(&Segment::new(1), 1, DiskSettings::ssd(64), boot);
    World::with_formatted_disks(vec![machine], SECOND)
}

fn try_apply(world: &mut World, tables: &str) -> Answer {
    let file = format!("version = 1\n{tables}\n");
    world.put_file(0, "a.toml", file.as_bytes()).unwrap();
    world.exec(0, "config apply a.toml")
}

#[track_caller]
fn apply(world: &mut World, tables: &str) {
    let answer = try_apply(world, tables);
    assert!(answer.has_succeeded, "{}", answer.text);
}

#[test]
fn removing_a_resource_returns_to_the_boot_setting() {
    let mut world = node("log=warn threat=off");
    for (command, query) in [
        ("log level debug", "log status | match levels"),
        ("threat mode respond", "threat status | match mode"),
        ("monitor remove threat", "monitor rules"),
        ("device quota set 2 network-out none", "device quota 2"),
        ("device tenant 1", "net interfaces | match eth0t1"),
        ("io policy set disk0 bfq", "io policy"),
        ("rt isolate 1", "rt status"),
    ] {
        let before = world.exec_ok(0, query);
        world.exec_ok(0, command);
        assert_ne!(world.exec_ok(0, query), before, "{command}");
        apply(&mut world, "");
        assert_eq!(world.exec_ok(0, query), before, "{command}");
    }
}

#[test]
fn a_file_cannot_set_what_a_command_would_refuse() {
    let mut world = node("");
    for (tables, error) in [
        ("[trace]\nsampling = 101", "from 0 to 100"),
        ("[compress]\npolicy = 'time 0'", "expected threshold"),
        ("[alert.'a uptime']\nrule = '> 1s'", "one word"),
        (
            "[silence.a]\nuntil = '9999-01-01T00:00:00Z'",
            "expected a time",
        ),
        ("[quota.tenant-64]\nnetwork-out = 1", "tenant-63"),
        ("[io-limit.tenant-0]\nrate = '1'", "the kernel"),
        ("[node.1.io.disk7]\ndepth = 1", "no such disk"),
        ("[node.1.rt]\nisolate = [0]", "from 1 to"),
        ("[node.1.rt-task.a]\nbudget = '10ms'", "not schedulable"),
        ("[zone.a]\nparent = 'b'\n[zone.b]\nparent = 'a'", "no zone"),
        ("[zone.a]\nrules = ['allow ADMIN']", "invalid rule"),
        ("[zone.a]\n[node.2.vm.a]\nkernel = 'k'", "already exists"),
    ] {
        assert_contains(&try_apply(&mut world, tables).text, error);
        assert_eq!(world.exec_ok(0, "config export"), "version = 1\n");
    }
}

#[test]
fn one_file_can_reverse_a_hierarchy_and_swap_budgets() {
    let mut world = node("");
    for (one, other) in [("b", "a"), ("a", "b")] {
        apply(
            &mut world,
            &format!(
                "[zone.{one}]\nrules = ['deny GPU']\n[zone.{other}]\nparent = '{one}'
                [node.1.vm.web]\nkernel = 'k'\nzone = '{other}'
                [node.1.rt-task.{one}]\ncore = 1\nbudget = '7ms'
                [node.1.rt-task.{other}]\ncore = 1\nbudget = '1ms'"
            ),
        );
        let owners = world.exec_ok(0, "scalability policies web");
        assert_contains(&owners, &format!("\n{one} "));
        let task = world.exec_ok(0, &format!("rt tasks | where name={one}"));
        assert_contains(&task, "7.0 ms");
    }
}

//! The cluster's scheduler places, moves and replaces virtual machines.

use std::time::Instant;

use rayos_tests::lab::BRIDGE;

use super::copies::{Client, boot_cluster};
use super::*;

const READY: &str = "\"ready\"";

/// The index of the node that runs the service `web`, once it is ready.
fn hosting_node(node: &mut Node) -> Result<usize> {
    const WHERE: &str = "schedule containers | match web-";
    node.expect(WHERE, READY)?;
    Ok(node.numbers(WHERE, "containers", "node")?[0] as usize - 1)
}

#[test]
fn a_machine_is_placed_migrates_in_a_drain_and_is_replaced_when_its_node_dies() -> Result<()> {
    let (lab, mut nodes) = boot_cluster::<3>(GuestOs::Small, "founders=3")?;
    let web = format!("schedule vm web {SMALL} mac=020000000009 cmdline=subnet=10.78.0.0");
    nodes[0].expect(&web, "\"ok\":true")?;
    nodes[0].run_all(&[
        "schedule vm big kernel=vmlinuz mem=1G",
        "schedule vm odd kernel=absent mem=8",
    ])?;
    for node in 1..=3 {
        nodes[0].expect("schedule nodes", &format!("[{node},{READY}"))?;
    }
    nodes[0].expect("schedule show big", "not enough memory")?;
    nodes[0].expect("schedule show odd", "absent: ")?;
    nodes[0].run_all(&["schedule delete big", "schedule delete odd"])?;

    // The scheduler takes over a machine that a user starts during the restart delay. On a slow host the scheduler may
    // start it first, so the user's command may fail.
    let first = hosting_node(&mut nodes[0])?;
    nodes[first].run("vm kill web-1")?;
    nodes[first].try_run("vm start web-1")?;
    let mut client = Client::connect(&lab, 9)?;

    let second = (hosting_node(&mut nodes[0])? + 1) % 3;
    client.request_during_migration(
        &mut nodes[0],
        &format!("schedule migrate web {}", second + 1),
    )?;
    for column in ["connections", "broken"] {
        let counts = nodes[0].numbers("schedule migration", "migrations", column)?;
        ensure!(counts.is_empty(), "nobody has counted {column}");
    }
    nodes[second].expect_error("vm migrate web-1 1", "belongs to the scheduler")?;

    let count = client.get()?;
    let (_, output) = nodes[0].try_run(&format!("schedule drain {}", second + 1))?;
    ensure!(
        output.contains("draining") && !output.contains("replaced"),
        "{output}"
    );
    nodes[0].expect("schedule nodes", "drained")?;
    assert_eq!(client.get()?, count + 1);
    nodes[second].expect_nothing_left()?;

    // The client sends no more ARP requests, so the bridge finds a replacement VM only if the VM announces itself.
    lab.namespace().run_ip(&format!(
        "neigh replace 10.78.0.9 lladdr 02:00:00:00:00:09 nud permanent dev {BRIDGE}"
    ))?;
    // The cluster declares a paused node dead, so that node must not run the VM when it resumes.
    let third = hosting_node(&mut nodes[0])?;
    nodes[third].qmp().pause()?;
    let begun = Instant::now();
    let last = 3 - second - third;
    nodes[last].expect("vm list", "running")?;
    assert_eq!(Client::connect(&lab, 9)?.get()?, 1);
    println!("its replacement answers after {:?}", begun.elapsed());
    nodes[third].qmp().resume()?;
    nodes[third].expect_nothing_left()?;
    nodes[last].run("schedule delete web")?;
    nodes[last].expect_nothing_left()
}

//! Many VMs under inherited zone rules, and one that exceeds its quotas.

use std::time::Instant;

use rayos_tests::form;

use super::*;

#[test]
#[ignore = "it takes minutes"]
fn sixty_four_machines_follow_their_zones_and_come_back_after_a_reboot() -> Result<()> {
    let mut node = Node::boot(config().memory_mib(2048), GuestOs::Small)?;
    node.run("scalability zone create z1")?;
    for zone in 2..=16 {
        node.run(&format!(
            "scalability zone create z{zone} --parent z{}",
            zone / 2
        ))?;
    }
    let begun = Instant::now();
    for number in 100..164 {
        node.start(
            &format!("m{number}"),
            &format!(
                "{SMALL} zone=z{} mac=0200000000{number:02x} cmdline=subnet=10.0.2.0",
                number % 16 + 1
            ),
        )?;
    }
    // The short form pings only a few machines, because each ping's ARP request wakes all of them.
    let step = if form::is_long_run() { 1 } else { 21 };
    let ping_all = |node: &mut Node| {
        (100..164)
            .step_by(step)
            .try_for_each(|number| node.ping(&format!("10.0.2.{number}")))
    };
    ping_all(&mut node)?;
    println!("64 machines run after {:?}", begun.elapsed());
    node.expect_error("vm create more kernel=k", "too many")?;
    node.expect_error("scalability zone create more", "too many")?;

    node.run("vm pause m100")?;
    let filters = if form::is_long_run() { 2047 } else { 513 };
    for port in 1..=filters {
        node.run(&format!(
            "scalability rule add z{} filter deny tcp port {port}",
            port % 16 + 1
        ))?;
    }
    node.run("vm resume m100")?;
    node.expect(
        "log warn",
        &format!("m100 missed changes 1 to {};", filters - 512),
    )?;
    node.run_all(&[
        "scalability rule add z16 allow NET",
        "scalability rule add z1 deny NET",
    ])?;
    println!("{}", node.expect("scalability", "\"machines_behind\":0,")?);
    assert_eq!(
        node.try_run("scalability vms")?.1.matches("NET|").count(),
        4
    );
    node.ping("10.0.2.111")?;
    node.expect_error("net ping 10.0.2.112 --count 1", "0 received")?;
    node.run_all(&[
        "scalability rule add z1 allow NET",
        "scalability rule add m111 filter deny icmp",
        "poweroff",
    ])?;

    node.session.wait_for_exit(WITHIN)?;
    node.shell = Guest::boot_plain(&node.config)?;
    node.expect(
        "scalability",
        &format!(
            "\"running\":64,\"zones\":16,\"rules\":2,\"filters\":{}",
            filters + 1
        ),
    )?;
    node.expect_error("net ping 10.0.2.111 --count 1", "0 received")?;
    node.run("scalability rule remove m111 1")?;
    ping_all(&mut node)
}

/// Time is counted in instructions, so the load of the host does not matter.
#[test]
#[ignore = "counting instructions is slow"]
fn a_machine_over_its_quotas_costs_its_neighbour_less_than_a_tenth() -> Result<()> {
    let mut node = Node::boot(
        config()
            .cores(1)
            .qemu_args(&["-icount", "shift=1,sleep=on"]),
        GuestOs::Small,
    )?;
    for name in ["good", "greedy"] {
        node.run(&format!("storage create {name} --type block --size 8M"))?;
        node.start(
            name,
            &format!("{SMALL} disk={name} display=320x200 cmdline=subnet=10.9.9.0"),
        )?;
    }

    let quotas = [
        "network-in 10K",
        "network-out 100K",
        "block-reads 10",
        "block-writes 10",
        "block-space 128K",
        "gpu-memory 64K",
    ];
    for quota in quotas {
        node.run(&format!("scalability rule add greedy limit {quota}"))?;
    }

    let work = |node: &mut Node| -> Result<Vec<f64>> {
        Ok(node
            .run_in_guest("good", "work 300")?
            .split(' ')
            .map(str::parse)
            .collect::<Result<_, _>>()?)
    };

    node.run("vm pause greedy")?;
    let alone = work(&mut node)?;

    node.run_all(&["vm resume greedy", "vm type greedy greedy"])?;
    let tenant = node.run("vm stats greedy")?.number("machine", "tenant")?;
    poll::until("a denial of each quota", WITHIN, || {
        let denied = node.numbers(&format!("device quota {tenant}"), "quotas", "denied")?;
        Ok((denied.iter().filter(|count| **count > 0).count() == quotas.len()).then_some(()))
    })?;
    println!("sums, reads, frames: {alone:?} alone");
    println!("{:?} beside the greedy machine", work(&mut node)?);

    node.run("scalability rule add greedy limit cpu 2")?;
    let beside = work(&mut node)?;
    println!("{beside:?} when that has 2 % of the core");
    assert!(
        alone
            .iter()
            .zip(beside)
            .all(|(alone, beside)| beside > 0.9 * alone)
    );
    Ok(())
}

#[test]
fn a_virtual_processor_runs_in_its_real_time_task() -> Result<()> {
    let mut node = Node::boot(config(), GuestOs::Small)?;
    node.run_all(&[
        "rt isolate 1",
        "rt create task --vm small --policy sporadic --budget 5ms",
    ])?;
    node.run("storage create small --type block --size 8M")?;
    node.start("small", &format!("{SMALL} disk=small"))?;
    node.expect_log("small", "address")?;
    node.run_in_guest("small", "write 1")?;
    node.expect("io stats", "real-time")?;
    node.run("vm type small spin")?;
    crate::sched::real_time::wait_for_counter(&mut node, "task", "throttled", 100)?;
    node.run_all(&["rt delete task", "vm pause small"])
}

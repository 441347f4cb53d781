//! Guests in virtual networks.

use anyhow::Result;
use xtask::guest::GuestOs;

use super::{Guest, Node, WITHIN, config};

#[test]
fn machines_come_back_with_their_network_and_their_addresses() -> Result<()> {
    let mut node = Node::boot(config(), GuestOs::Small)?;
    node.run_all(&[
        "network create web --nat",
        "network create lan --uplink eth0",
        "vm create late kernel=vmlinuz mem=16 net=web",
    ])?;
    node.start("early", "kernel=vmlinuz mem=16 net=web")?;
    node.expect_log("early", "10.88.0.2/24")?;
    node.run("vm start late")?;
    node.expect_log("late", "10.88.0.3/24")?;
    node.expect("schedule vm svc kernel=vmlinuz mem=16 net=web", "created")?;
    node.expect_log("svc-1", "10.88.0.4/24")?;
    node.run("poweroff")?;
    node.session.wait_for_exit(WITHIN)?;
    node.shell = Guest::boot_plain(&node.config)?;
    node.expect_log("late", "10.88.0.3/24")?;
    node.expect_log("svc-1", "10.88.0.4/24")?;
    node.expect("network", "bridged")?;
    node.ping("10.88.0.2")
}

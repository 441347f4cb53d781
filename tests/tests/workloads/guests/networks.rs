//! Guests in virtual networks.

use anyhow::Result;
use rayos_tests::form;
use xtask::guest::System;
use xtask::serve_once::serve_once;

use super::{Guest, Node, WITHIN, shape};

#[test]
fn machines_come_back_with_their_network_and_their_addresses() -> Result<()> {
    let mut node = Node::boot(shape(), System::Small)?;
    node.all(&[
        "network create web --nat",
        "network create lan --uplink eth0",
        "vm create late kernel=vmlinuz mem=16 net=web",
    ])?;
    node.start("early", "kernel=vmlinuz mem=16 net=web")?;
    node.printed("early", "10.88.0.2/24")?;
    node.ask("vm start late")?;
    node.printed("late", "10.88.0.3/24")?;
    node.expect("schedule vm svc kernel=vmlinuz mem=16 net=web", "created")?;
    node.printed("svc-1", "10.88.0.4/24")?;
    node.ask("poweroff")?;
    node.session.wait_for_end(WITHIN)?;
    node.shell = Guest::boot_plain(&node.shape)?;
    node.printed("late", "10.88.0.3/24")?;
    node.printed("svc-1", "10.88.0.4/24")?;
    node.expect("network", "bridged")?;
    node.ping("10.88.0.2")
}

#[test]
fn a_network_with_nat_gives_linux_an_address_a_name_and_a_way_out() -> Result<()> {
    if !form::is_long() {
        form::say_skipped("it boots one more Linux; `cargo xtask test --long` runs it");
        return Ok(());
    }
    let mut node = Node::boot(shape(), System::Debian)?;
    node.all(&["network create web --nat", "network mirror web on"])?;
    node.start(
        "one",
        "kernel=vmlinuz initrd=initrd net=web 'cmdline=console=ttyS0 quiet'",
    )?;
    node.printed("one", xtask::linux::MARKER)?;
    node.ping("10.88.0.2")?;
    node.ask("vm type one 'nslookup one.web.internal'")?;
    node.printed("one", "Address: 10.88.0.2")?;
    let (port, _serving) = serve_once(vec![b'x'; 345_678])?;
    node.ask(&format!(
        "vm type one 'wget -q -O - http://10.0.2.2:{port}/ | wc -c'"
    ))?;
    node.printed("one", "345678")?;
    node.all(&[
        "network capture web -o web.pcap",
        "sum web.pcap",
        "network delete web",
        "vm kill one",
    ])?;
    node.expect("network", "destroyed").map(drop)
}

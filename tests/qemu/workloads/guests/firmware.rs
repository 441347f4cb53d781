//! Machines that boot from their own disk.

use std::net::TcpListener;

use anyhow::Result;
use xtask::compile::service;
use xtask::guest::GuestOs;

use super::{Node, config};

/// A boot sector that echoes keys in upper case through the BIOS.
const ECHO: &[&[u8]] = &[
    &[0xb4, 0x00, 0xcd, 0x16], // mov ah, 0; int 0x16
    &[0x24, 0xdf],             // and al, ~0x20
    &[0xb4, 0x0e, 0xcd, 0x10], // mov ah, 0x0e; int 0x10
    &[0xeb, 0xf4],             // jmp to the first line
];

#[test]
fn a_machine_boots_from_its_disk_with_the_bios_of_the_host() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let secret = [7; 32];
    let setting = service::setting(listener.local_addr()?.port(), &secret);
    std::thread::spawn(move || service::serve(&listener, secret));
    let mut node = Node::boot(config().setting(&setting), GuestOs::Small)?;
    let mut sector = ECHO.concat();
    sector.resize(510, 0);
    sector.extend([0x55, 0xaa]);
    let (port, _) = xtask::serve_once::serve_once(sector)?;
    node.run_all(&[
        &format!("net fetch http://10.0.2.2:{port}/ -o image"),
        "storage create pc --type block --size 1M",
        "vm import image pc",
        "vm create pc disk=pc mem=16 cpus=2",
        "vm start pc",
        "vm type pc hello",
    ])?;
    node.expect_log("pc", "HELLO")?;
    node.run_all(&[
        "vm snapshot pc saved",
        "vm kill pc",
        "vm restore pc saved",
        "vm type pc again",
    ])?;
    node.expect_log("pc", "AGAIN")?;
    node.run("vm kill pc")?;
    node.expect_nothing_left()?;

    node.run("storage create blank --type block --size 1M")?;
    node.start("blank", "disk=blank mem=16")?;
    node.expect_log("blank", "not a bootable disk")?;
    node.expect("log", "blank: rebooted").map(drop)
}

//! Tests that run Debian's Linux kernels as guests.

mod bochs;
mod cloud;

use std::io::Write;
use std::net::TcpStream;

use rayos_tests::{form, screen};
use xtask::linux::INIT_MARKER;
use xtask::serve_once::serve_once;

use super::copies::{Client, boot_cluster};
use super::*;

const LINUX: &str = "kernel=vmlinuz initrd=initrd net=eth0";
const QUIET: &str = "'cmdline=console=ttyS0 quiet cryptomgr.notests'";

#[test]
fn a_stock_linux_boots_answers_and_leaves_nothing() -> Result<()> {
    let mut node = Node::boot(
        config().cores(if form::is_long_run() { 3 } else { 2 }),
        GuestOs::Debian,
    )?;
    node.run("storage create files --type block --size 16M")?;
    node.start("one", &format!("{LINUX} {QUIET} cpus=2 disk=files"))?;
    node.expect_log("one", INIT_MARKER)?;
    node.run("vm type one 'echo $(nproc) of $(uname -s), $(head -c 99 /dev/hwrng | wc -c) >/dev/hvc0; sleep 1'")?;
    node.expect_log("one", "2 of Linux, 99\",\"/ #")?;
    fetch_and_ping(&mut node, "one")?;
    node.run("vm type one 'mke2fs -b 4096 -F /dev/vda; mount -t ext4 /dev/vda /mnt; echo kept $((6 * 7)) > /mnt/a; umount /mnt; echo status $?'")?;
    node.expect_log("one", "status 0")?;

    // The short form leaves clones, the balloon, compression and snapshots to the tests with the small guest.
    if form::is_long_run() {
        println!("{}", node.try_run("vm clone one two")?.1);
        node.run("vm type two '/connect again; mount -t ext4 /dev/vda /mnt; cat /mnt/a'")?;
        node.expect_log("two", "kept 42")?;
        fetch_and_ping(&mut node, "two")?;
        node.run_all(&["vm kill two", "vm balloon one 112M"])?;
        node.expect("vm stats one", &format!("\"reserved_bytes\":{}", 112 << 20))?;
        compress(&mut node)?;
        node.run_all(&[
            "vm snapshot one saved",
            "vm kill one",
            "vm restore one saved",
        ])?;
        node.run("vm type one 'sleep 10; echo woke $?'")?;
        node.expect_log("one", "woke 0")?;
        node.run("vm type one reboot -f")?;
        node.expect_log("one", INIT_MARKER)?;
    }
    node.run("vm stop one")?;
    node.expect("vm list", "powered off")?;
    node.expect_nothing_left()
}

#[test]
#[ignore = "it boots one more Linux"]
fn a_person_reaches_the_shell_of_linux_by_telnet() -> Result<()> {
    let (lab, [mut node, _]) = boot_cluster(GuestOs::Debian, "")?;
    node.start(
        "one",
        &format!("{LINUX} 'cmdline=console=ttyS0 quiet telnet=1 address=10.78.0.9/24'"),
    )?;
    node.expect_log("one", INIT_MARKER)?;
    let mut stream = lab.in_namespace(|| {
        Ok(TcpStream::connect_timeout(
            &([10, 78, 0, 9], 23).into(),
            WITHIN,
        )?)
    })?;
    stream.write_all(b"echo by telnet $((6 * 7)) >/dev/console\r\n")?;
    node.expect_log("one", "by telnet 42").map(drop)
}

/// Compresses and moves the guest's pages, so that the rest of the test would notice any corruption.
fn compress(node: &mut Node) -> Result<()> {
    let level = std::env::var("RAYOS_LEVEL").unwrap_or("fast".into());
    node.run("vm type one 'md5sum /bin/busybox >/sum; echo summed $?'")?;
    node.expect_log("one", "summed 0")?;
    node.run_all(&["vm pause one", &format!("compress level {level}")])?;
    let run = node.run("compress run")?;
    let status = node.run("compress")?;
    let saved = status.number("compression", "original_bytes")?
        - status.number("compression", "pool_bytes")?;
    let percent = 100 * saved / (4096 * run.number("pages", "seen")?);
    println!(
        "{percent}% saved: {:?} {}",
        run.fields("pages")?,
        node.try_run("compress stats")?.1
    );
    ensure!(percent >= 40);
    node.run("vm resume one")?;
    ensure!(node.run("mem defrag")?.number("pages", "moved")? > 0);
    node.run("vm type one 'md5sum -c /sum; echo intact $?'")?;
    node.expect_log("one", "intact 0").map(drop)
}

/// Checks that the guest has its own address on the node's network.
fn fetch_and_ping(node: &mut Node, name: &str) -> Result<()> {
    let (port, _) = serve_once(b"a page for a guest".to_vec())?;
    node.run(&format!(
        "vm type {name} 'wget -q -O - http://10.0.2.2:{port}/'"
    ))?;
    node.expect_log(name, "a page for a guest")?;
    let lease = node.expect_log(name, "lease of ")?;
    node.ping(lease.split(' ').next().unwrap_or_default())
}

#[test]
#[ignore = "it fetches Debian's generic kernel"]
fn the_display_shows_the_console_of_linux_and_a_drawing() -> Result<()> {
    let mut node = Node::boot(with_screen(config()), GuestOs::Graphical)?;
    node.start("one", &format!("{LINUX} mem=192 display=1024x768 'cmdline=console=ttyS0 quiet cryptomgr.notests pci=off'"))?;
    node.expect_log("one", INIT_MARKER)?;
    node.press("f12")?;
    // Wait for the shell's grey banner: keys that are typed before it appears may be lost.
    node.expect_pixels([170; 3], |count| count >= 1000)?;
    screen::type_line(node.session.machine().context("no machine")?, "paint")?;
    let drawn = node.expect_pixels([255, 64, 1], |count| count >= 128);
    let pictures = xtask::workspace::target_dir().join("pictures");
    std::fs::create_dir_all(&pictures)?;
    node.qmp()
        .screendump(&pictures.join("guest.png"))
        .and(drawn)
}

#[test]
#[ignore = "it takes a minute"]
fn linux_moves_while_it_serves() -> Result<()> {
    const SERVER: &str = r#"while read a && read b; do printf "HTTP/1.1 200 OK\nContent-Length: 11\n\n%10d\n" $((n += 1)); done"#;
    let (lab, [mut first, mut second]) = boot_cluster(GuestOs::Debian, "")?;
    first.start(
        "web",
        &format!(
            "{LINUX} mem=96 'cmdline=console=ttyS0 quiet cryptomgr.notests address=10.78.0.9/24'"
        ),
    )?;
    first.expect_log("web", "/ #")?;
    first.run_all(&[
        "vm type web 'head -n 1 >/serve; nc -l -p 80 -e sh /serve'",
        &format!("vm type web '{SERVER}'"),
    ])?;
    let mut client = poll::until("the server", WITHIN, || Ok(Client::connect(&lab, 9).ok()))?;
    client.request_during_migration(&mut first, "vm migrate web 2")?;
    second.run("vm stop web")?;
    first.expect_nothing_left()
}

#[test]
#[ignore = "it boots one more Linux"]
fn a_network_with_nat_gives_linux_an_address_a_name_and_a_way_out() -> Result<()> {
    let mut node = Node::boot(config(), GuestOs::Debian)?;
    node.run_all(&["network create web --nat", "network mirror web on"])?;
    node.start(
        "one",
        "kernel=vmlinuz initrd=initrd net=web 'cmdline=console=ttyS0 quiet'",
    )?;
    node.expect_log("one", INIT_MARKER)?;
    node.ping("10.88.0.2")?;
    node.run("vm type one 'nslookup one.web.internal'")?;
    node.expect_log("one", "Address: 10.88.0.2")?;
    let (port, _serving) = serve_once(vec![b'x'; 345_678])?;
    node.run(&format!(
        "vm type one 'wget -q -O - http://10.0.2.2:{port}/ | wc -c'"
    ))?;
    node.expect_log("one", "345678")?;
    node.run_all(&[
        "network capture web -o web.pcap",
        "sum web.pcap",
        "network delete web",
        "vm kill one",
    ])?;
    node.expect("network", "destroyed").map(drop)
}

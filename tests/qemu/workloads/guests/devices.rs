//! Tests every VM device with the drivers of `virtio-drivers` and with a malicious driver.

use rayos_tests::{form, screen};

use super::*;

#[test]
fn devices_serve_honest_drivers_and_outlast_hostile_ones() -> Result<()> {
    let mut node = Node::with_disk(with_screen(config()), GuestOs::Small, 64 << 20)?;
    serve_honest_and_hostile_drivers(&mut node)?;
    refuse_broken_images(&mut node)?;
    import_an_image(&mut node)
}

fn refuse_broken_images(node: &mut Node) -> Result<()> {
    // A qcow2 image of one sector: the header, the L1 table, the L2 table and the data.
    let header = [
        (0, 0x5146_49fb_0000_0003),
        (2, 9),
        (3, 512),
        (4, 1),
        (5, 512),
    ];
    let tables = [(64, 1024), (128, 1536)];
    let wrong_digest = format!("--sha256 {:064}", 0);
    let serve = |change| {
        let mut words = [0u64; 256];
        for (index, word) in header.into_iter().chain(tables).chain([change]) {
            words[index] = word;
        }
        xtask::serve_once::serve_once(words.map(u64::to_be_bytes).concat()).map(|it| it.0)
    };

    node.run_all(&[
        "storage create kept --type block --size 64K",
        "storage write kept 0 precious",
    ])?;
    let port = serve((128, 1 << 62 | 1536))?;
    node.expect_error(
        &format!("vm import http://10.0.2.2:{port}/ kept"),
        "a compressed cluster is invalid",
    )?;
    node.expect("storage read kept 0", "precious")?;

    for (change, options, error) in [
        ((1, 200), "", "a backing file"),
        ((64, 512), "", "loop or overlap"),
        ((128, 2048), "", "truncated"),
        ((128, 1 << 62 | 1536), "", "a compressed cluster is invalid"),
        ((255, 0), wrong_digest.as_str(), "does not match --sha256"),
        ((255, 0), "", "no boot sector"),
        ((255, 0), "--kernel absent", "absent: "),
    ] {
        let port = serve(change)?;
        let create =
            format!("vm create broken --memory 8M --image http://10.0.2.2:{port}/ {options}");
        node.expect_error(create.trim(), error)?;
    }

    node.expect_error("vm stats broken", "no such virtual machine")?;
    poll::until("the volumes to be deleted", WITHIN, || {
        let volumes = node.try_run("storage volumes | where state!=deleted")?.1;
        ensure!(volumes.contains("good"), "{volumes}");
        Ok((!volumes.contains("broken") && !volumes.contains("import-")).then_some(()))
    })
}

/// Imports a disk image in which every word identifies its chunk. The image ends in the middle of a block.
fn import_an_image(node: &mut Node) -> Result<()> {
    let words = (0..17_000u64).map(|word| 100 + word / (8 << 10));
    let (port, _) = xtask::serve_once::serve_once(words.flat_map(u64::to_le_bytes).collect())?;
    node.run_all(&[
        &format!("net fetch http://10.0.2.2:{port}/ -o image"),
        "storage create tiny --type block --size 64K",
        "vm import image good",
        "vm start good",
    ])?;
    node.expect("vm logs good --tail 1", "/24")?;
    for chunk in 0..3 {
        assert_eq!(
            node.run_in_guest("good", &format!("read {chunk}"))?,
            (100 + chunk).to_string()
        );
    }
    node.expect("vm import image good", "disk of a running machine")?;
    node.expect("vm import image tiny", "136000 bytes, not 65536")
        .map(drop)
}

pub(super) fn serve_honest_and_hostile_drivers(node: &mut Node) -> Result<()> {
    for name in ["good", "evil"] {
        node.run(&format!("storage create {name} --type block --size 8M"))?;
        node.start(name, &format!("{SMALL} disk={name} display=320x200"))?;
        node.expect_log(name, "/24")?;
    }
    use_devices(node)?;
    deny_devices(node)?;
    if node.is_in_qemu() {
        deny_input(node)?;
    }
    attack(node)?;
    assert_eq!(node.run_in_guest("good", "read")?, "7");
    assert_eq!(node.run_in_guest("good", "write 8")?, "written");
    node.run("threat respond quarantine vm:evil")?;
    node.expect("vm list | match evil", "paused")?;
    node.run_all(&["threat respond kill vm:evil", "vm type good exit"])?;
    node.expect_nothing_left()
}

fn use_devices(node: &mut Node) -> Result<()> {
    for (line, answer) in [
        ("write 7", "written"),
        ("sectors 8", "8 right"),
        ("read", "7"),
        ("read 128", "IoError"),
        ("step", "3 traps"),
        ("draw 1193046", "drawn"),
    ] {
        assert_eq!(node.run_in_guest("good", line)?, answer);
    }

    assert_ne!(
        node.run_in_guest("good", "random")?,
        node.run_in_guest("good", "random")?
    );

    node.run("vm type good ask")?;
    node.expect_log("good", "type a line")?;
    node.run("vm type good by virtio")?;
    node.expect_log("good", "ask: by virtio.")?;
    node.expect("device audit", "by virtio")?;

    if node.is_in_qemu() {
        node.press("f12")?;
        node.expect_pixels([0x12, 0x34, 0x56], |count| count == 320 * 200)?;
        node.press("a")?;
        node.expect_log("good", "key 30")?;
        node.run("vm display")?;
        screen::wait_for_text(
            node.session.machine().context("no machine")?,
            &["uptime", "rayos>"],
            "after-guest",
            WITHIN,
        )?;
    }

    for mib in [10, 16] {
        node.run(&format!("vm balloon good {mib}"))?;
        node.expect(
            "vm stats good",
            &format!("\"reserved_bytes\":{}", mib << 20),
        )?;
    }

    node.expect_error(
        "vm create big kernel=vmlinuz mem=1G; vm start big",
        "not enough free memory",
    )?;
    node.expect_error(
        "vm create twin kernel=vmlinuz mem=8 disk=good; vm start twin",
        "uses that volume",
    )?;
    node.expect_error(
        "vm create none kernel=initrd mem=8; vm start none",
        "not a Linux kernel",
    )
}

fn deny_devices(node: &mut Node) -> Result<()> {
    let denials = [
        ("deny DISK_W", "write 9"),
        ("deny DISK_R", "read"),
        ("limit block-space 64K", "read 1"),
        ("deny GPU", "draw"),
        ("limit gpu-memory 64K", "draw"),
        ("limit gpu-queue 0", "draw"),
    ];
    // A full queue or a rate only makes the guest wait.
    for rule in ["limit block-requests 1", "limit block-writes 20"] {
        node.run(&format!("scalability rule add good {rule}"))?;
        assert_eq!(node.run_in_guest("good", "sectors 1")?, "1 right", "{rule}");
        node.run("scalability rule remove good 1")?;
    }
    for (rule, line) in denials {
        node.run(&format!("scalability rule add good {rule}"))?;
        assert_eq!(node.run_in_guest("good", line)?, "IoError", "{rule}");
        node.run("scalability rule remove good 1")?;
    }
    Ok(())
}

fn deny_input(node: &mut Node) -> Result<()> {
    node.run_all(&[
        "scalability rule add good deny INPUT",
        "scalability rule add good deny CONSOLE_R",
        "vm display good",
    ])?;
    node.press("b")?;
    node.expect("device audit", "INPUT")?;
    node.expect_error("vm type good exit", "CONSOLE_R")?;
    node.run_all(&["scalability rule remove good 2", "vm display evil"])
}

fn attack(node: &mut Node) -> Result<()> {
    let count = if form::is_long_run() && node.is_in_qemu() {
        100_000
    } else {
        1000
    };
    let address = node.expect_log("good", "address ")?;
    let address = address.split('/').next().unwrap_or_default();

    node.run(&format!("vm type evil hostile {count}"))?;
    poll::until("the end of the attack", 8 * WITHIN, || {
        if node.is_in_qemu() {
            node.press("c")?;
        }
        node.ping(address)?;
        assert_eq!(node.run_in_guest("good", "read")?, "7");
        ensure!(
            node.try_run("vm stats evil")?.1.contains("running"),
            "{}",
            node.try_run("vm logs evil --tail 2")?.1
        );
        Ok(node
            .try_run("vm logs evil --tail 999 | match survived")?
            .1
            .contains("survived.")
            .then_some(()))
    })?;

    let requests = node.numbers("vm stats evil", "devices", "requests")?;
    let errors = node.numbers("vm stats evil", "devices", "protocol_errors")?;
    println!("requests of each device: {requests:?}; protocol errors: {errors:?}");
    assert_eq!(
        requests
            .iter()
            .zip(errors)
            .filter(|(requests, errors)| *requests + errors >= count && *errors > 0)
            .count(),
        7
    );

    node.expect("threat events | match device-errors", "vm:evil")?;
    assert!(!node.try_run("threat events")?.1.contains("vm:good"));

    node.run("vm type evil fault")?;
    node.expect("vm list", "triple fault")?;
    node.expect("vm start evil", "started")?;
    node.expect_log("evil", "/24")?;
    assert_eq!(node.run_in_guest("evil", "fill")?, "128 chunks");
    node.run("vm type evil spin")?;
    node.ping(address)
}

//! Runs a stand-in for Debian's cloud image, with GRUB, systemd and cloud-init.

use std::fs;
use std::process::Command;

use xtask::process::checked_output;
use xtask::qemu::forward;
use xtask::{support_file, workspace};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1800);
/// The second address that QEMU leases.
const ADDRESS: &str = "10.0.2.16";

fn cloud_image() -> Result<Vec<u8>> {
    let directory = workspace::cached_dir("cloud-image", |directory| {
        let mut script = Command::new(workspace::root().join("tests/disks/cloud-image.sh"));
        checked_output(script.arg(directory.join("debian.qcow2")), TIMEOUT).map(drop)
    })?;
    Ok(fs::read(directory.join("debian.qcow2"))?)
}

/// Runs a command in the guest. It tries again, because systemd refuses logins until the boot is complete.
fn ssh(node: &mut Node, command: &str) -> Result<String> {
    let port = forward::free_port()?;
    let machine = node.shell.session.machine().context("no machine")?;
    forward::open_vm_ssh(machine, &node.config, port, ADDRESS)?;
    let mut ssh = Command::new("ssh");
    ssh.current_dir(node.scratch.path())
        .args("-F none -i key -o BatchMode=yes -o ConnectTimeout=30".split(' '))
        .args(["-o", "NoHostAuthenticationForLocalhost=yes"])
        .args(["-p", &port.to_string(), "debian@127.0.0.1", command]);
    let output = poll::until("a login", 3 * WITHIN, || {
        Ok(checked_output(&mut ssh, WITHIN).ok())
    });
    output.with_context(|| format!("{:?}", node.try_run("vm logs web --tail 100")))
}

#[test]
#[ignore = "it builds and boots Debian"]
fn a_cloud_image_is_reachable_by_ssh_after_one_command() -> Result<()> {
    let (image, _) = serve_once(cloud_image()?)?;
    let (bios, _) = serve_once(fs::read(support_file::path(support_file::BIOS)?)?)?;
    let mut node = Node::with_disk(config().memory_mib(1024), GuestOs::Small, 4 << 30)?;
    node.run(&format!(
        "net fetch http://10.0.2.2:{bios}/ -o {}",
        support_file::BIOS
    ))?;
    let key = node.scratch.path().join("key");
    checked_output(
        Command::new("ssh-keygen")
            .args(["-t", "ed25519", "-N", "", "-f"])
            .arg(&key),
        WITHIN,
    )?;
    let key = fs::read_to_string(key.with_extension("pub"))?;

    let create = format!(
        "vm create web --image http://10.0.2.2:{image}/ --ssh-key '{}'",
        key.trim()
    );
    let output = node.session.run_within(&create, TIMEOUT)?.output;
    ensure!(
        output.contains(&format!("ssh debian@{ADDRESS}")),
        "{output}"
    );
    let output = ssh(
        &mut node,
        "echo $(hostname) $(df -BG --output=size /) | tee kept; sync",
    )?;
    assert_eq!(output.trim(), "web 1G-blocks 8G");

    node.session.run_within("poweroff", WITHIN)?;
    node.session.wait_for_exit(WITHIN)?;
    node.shell = Guest::boot_plain(&node.config)?;
    assert_eq!(ssh(&mut node, "cat kept")?, output);
    Ok(())
}

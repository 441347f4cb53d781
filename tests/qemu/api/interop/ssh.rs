//! Tests the SSH server against the OpenSSH client. The node has little memory.
//!
//! The long test run also uses Ansible and ssh-audit.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, shell};
use rayos_tests::{form, poll};
use xtask::process;

const WITHIN: Duration = Duration::from_secs(60);
const INSTALLED_WITHIN: Duration = Duration::from_secs(600);
/// The functions of `tests/clients/ssh/client.py` to run. The order matters, because they share files.
const PARTS: [&str; 8] = [
    "commands",
    "algorithms",
    "threats",
    "terminals",
    "rights",
    "files",
    "volumes",
    "hostile",
];

#[test]
fn openssh_logs_in_and_copies_files_whatever_other_clients_do() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let files = lab.scratch_dir().path();
    shell(
        &lab,
        "for kind in ed25519 ecdsa rsa; do ssh-keygen -qN '' -t $kind -f $kind; done",
    )?;
    let key = shell(&lab, "cut -d' ' -f2 ed25519.pub")?;
    let config = lab
        .machine()
        .memory_mib(form::TIGHT_MEMORY_MIB)
        .setting(&format!("ssh-key={}", key.trim()));
    let mut guest = Guest::boot_with_disk(&lab, config, 128)?;
    let host_key = guest.run("ssh")?.text("server", "host_key")?;
    fs::write(files.join("known_hosts"), format!("{GUEST} {host_key}\n"))?;
    let config = format!(
        "HostName {GUEST}\nBatchMode yes\nIdentitiesOnly yes\nUserKnownHostsFile known_hosts\nStrictHostKeyChecking yes\n\
         Host node\nIdentityFile ed25519\n"
    );
    fs::write(files.join("config"), config)?;

    let run = |part: &str| {
        let output = shell(
            &lab,
            &format!("python3 $clients/ssh/client.py {part} {GUEST}"),
        )?;
        println!("{part}: {output}");
        anyhow::Ok(())
    };
    let failures: Vec<_> = PARTS.into_iter().filter_map(|it| run(it).err()).collect();
    ensure!(failures.is_empty(), "{failures:#?}");
    if form::is_long_run() {
        let mut pip = Command::new("python3");
        pip.args(
            "-m pip install --quiet --no-compile ansible-core ssh-audit==3.9.0 --target".split(' '),
        );
        process::checked_output(pip.arg(files.join("tools")), INSTALLED_WITHIN)?;
        ["outside", "speed"].into_iter().try_for_each(run)?;
    }
    poll::until("all clients to be gone", WITHIN, || {
        let mut usage = guest.limit_usage()?.into_iter();
        let is_left = |(name, used): (String, u64)| name.starts_with("SSH_") && used > 0;
        Ok((!usage.any(is_left)).then_some(()))
    })?;
    guest.check_health()?;
    run("poweroff")
}

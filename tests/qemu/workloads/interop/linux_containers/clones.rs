//! The machines of containers are clones of one template.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use super::RegistrySite;

/// Linux draws the boot ID when it is first read. The kernel's log begins with the timestamps of its boot.
const SCRIPT: &str = "echo id=$(cat /proc/sys/kernel/random/boot_id) time=$(date +%s); \
    dmesg > /dev/shm/log && echo boot=$(head -n 150 /dev/shm/log | md5sum); echo done; exec sleep 9999";
/// The node's clock starts from whole seconds, and `date` rounds down too.
const CLOCK_ERROR_SECONDS: u64 = 3;

fn field<'a>(log: &'a str, prefix: &str) -> Result<&'a str> {
    let mut words = log.split_whitespace();
    let value = words.find_map(|it| it.strip_prefix(prefix));
    value.with_context(|| format!("no {prefix} in {log}"))
}

/// Runs a container until nothing of it is left but its log.
fn run_once(site: &mut RegistrySite, name: &str) -> Result<String> {
    let before = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    site.run(&format!(
        "containers run busybox:1 --name {name} -u root --cap-add=SYSLOG --stop-timeout=5s --disk 64M -v=data:/data -- sh -c '{SCRIPT}'"
    ))?;
    let log = site.wait_until(&format!("containers logs {name}"), |it| it.contains("done"))?;
    let time: u64 = field(&log, "time=")?.parse()?;
    ensure!(
        time + CLOCK_ERROR_SECONDS >= before,
        "started after {before}: {log}"
    );
    // The stop takes its whole timeout, by which the template's clock falls behind.
    site.run(&format!("containers stop {name}"))?;
    site.wait_until("vm list; storage volumes", |it| {
        [name, "template.", "sandbox."]
            .iter()
            .all(|left| !it.contains(left))
    })?;
    Ok(log)
}

#[test]
#[ignore = "it boots Linux"]
fn clones_share_one_boot_but_neither_its_entropy_nor_its_clock() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    let first = run_once(&mut site, "first")?;
    let second = run_once(&mut site, "second")?;
    ensure!(
        field(&first, "boot=")? == field(&second, "boot=")?,
        "Linux booted twice: {first}{second}"
    );
    ensure!(
        field(&first, "id=")? != field(&second, "id=")?,
        "the same random numbers: {first}{second}"
    );
    Ok(())
}

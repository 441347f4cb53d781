//! This version reads the disks of the last release, and forms a cluster with it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::process;
use xtask::workspace::{self, TempDir};

use super::client::{self, TIMEOUT};

/// The oldest version from which an update must work.
const OLD_COMMIT: &str = "c6d3fef4";
/// A node's disk, as the last release has written it; see `docs/contributing/releasing.md`.
const RELEASED_DISK: &str = "tests/disks/release.tar.gz";
const AUTHORITY_FILE: &str = "authority.pem";
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);
const KEY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIM5xqtEIz43N32X/BF/CzGD+QbotLAtfuV8stLSNx4Go";

/// Builds the old kernel from the repository's history, unless an earlier run has.
fn old_kernel() -> Result<PathBuf> {
    let folder = workspace::cache_root().join(OLD_COMMIT);
    let kernel = folder.join("target/x86_64-unknown-none/quick/rayos");
    if !kernel.exists() {
        let script = r#"rm -rf "$1"; git clone -qn . "$1"; cd "$1"; git checkout -q "$0"; cargo xtask exec version"#;
        let mut build = Command::new("sh");
        build
            .args(["-ec", script, OLD_COMMIT])
            .arg(&folder)
            .current_dir(workspace::root());
        build
            .env_remove(xtask::kernel::KERNEL_VARIABLE)
            .env_remove("CARGO_TARGET_DIR");
        process::checked_output(&mut build, BUILD_TIMEOUT)?;
    }
    Ok(kernel)
}

fn expect(cluster: &mut Cluster, node: u8, line: &str, part: &str) -> Result<()> {
    let mut output = String::new();
    poll::until(line, TIMEOUT, || {
        output = cluster.session(node)?.run_within(line, TIMEOUT)?.output;
        Ok(output.contains(part).then_some(()))
    })
    .with_context(|| format!("node {node}: no {part:?} in {output}"))
}

fn curl(cluster: &Cluster, node: u8, port: u16, path: &str, options: &[&str]) -> Result<String> {
    let port = cluster.host_port(node, port).context("no port")?;
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS",
        "--noproxy",
        "*",
        "--oauth2-bearer",
        "boot-token",
        "--retry-all-errors",
    ]);
    curl.args(["--retry", "100", "--retry-delay", "1"])
        .args(options);
    process::checked_output(curl.arg(format!("http://127.0.0.1:{port}{path}")), TIMEOUT)
}

fn upload(cluster: &Cluster, node: u8, name: &str) -> Result<()> {
    let scratch = TempDir::new()?;
    let file = scratch.path().join(name);
    let program = rayos_sim::programs::compile(name).map_err(anyhow::Error::msg)?;
    std::fs::write(&file, program)?;
    let path = format!("/images/{name}");
    curl(cluster, node, 80, &path, &["-T", &file.to_string_lossy()]).map(drop)
}

fn fill(cluster: &mut Cluster) -> Result<()> {
    for node in cluster.node_numbers() {
        upload(cluster, node, "web")?;
        upload(cluster, node, "hello")?;
        client::run(
            cluster.session(node)?,
            &format!(
                "firewall add deny in tcp port 2{node}00; network create lan{node}; put s motto{node}; \
             containers secrets create motto s; containers run web --name own --expose 80 --secret motto --restart always; \
             storage create bag --type object --size 1M; storage keys put bag k v{node}; monitor add slow{node} disk_latency > 9s for 1m"
            ),
        )?;
    }

    for line in [
        "kv set old data",
        "diststore start",
        "diststore keys create tester",
        &format!("ssh add ssh-ed25519 {KEY} me@home"),
        "schedule run web --expose 80 --replicas 3",
        "mesh register far 10.0.2.2:81",
    ] {
        client::run(cluster.session(1)?, line)?;
    }
    expect(cluster, 1, "diststore put pics/cat meow", "stored")?;

    for line in [
        "put note.txt oldfile",
        "user create alice --role operator",
        "storage create local --size 1M",
        "storage write local 5000 hello",
        "storage snapshot local monday",
        "storage create shared --type distributed --size 1M",
        "storage write shared 0 blocks",
        "storage snapshot shared tuesday",
        "cron create report @yearly --image hello",
        "cron run report",
        "backup target add daily backups",
        "backup create daily",
        // The backup has made a snapshot of the store, so this is only in its log.
        "kv set late entry",
    ] {
        client::run(cluster.session(1)?, line)?;
    }
    Ok(())
}

fn check(cluster: &mut Cluster, authority: &str) -> Result<()> {
    for node in cluster.node_numbers() {
        for (line, part) in [
            ("kv get old", "data"),
            ("kv set new data", "OK"),
            ("diststore get pics/cat", "meow"),
            ("diststore keys", "tester"),
            ("mesh instances", "10.0.2.2:81"),
            ("containers | match own", "running"),
            ("tls authority", authority),
            ("storage keys get bag k", &format!("v{node}")),
            ("firewall list", &format!("2{node}00")),
            ("network list", &format!("lan{node}")),
            ("monitor rules", &format!("slow{node}")),
        ] {
            expect(cluster, node, line, part)?;
        }
        curl(cluster, node, 8000, "/", &["-H", "Host: web"])?;
    }

    for (line, part) in [
        ("ssh keys", "me@home"),
        ("user list", "alice"),
        ("kv get late", "entry"),
        ("cat note.txt", "oldfile"),
        ("storage read local 5000 --count 5", "hello"),
        ("storage read shared 0 --count 6", "blocks"),
        ("storage snapshots", "monday"),
        ("storage snapshots", "tuesday"),
        ("cron logs report --run 1", "hello from a container"),
        ("cluster timeline --since 7d --service web", "deployed"),
        ("backup verify daily", "verified"),
        ("audit verify", "on disk"),
    ] {
        expect(cluster, 1, line, part)?;
    }
    Ok(())
}

fn plan(nodes: u8) -> ClusterConfig {
    let mut plan = ClusterConfig::bootstrapped(nodes, "token=boot-token");
    plan.machine = plan.machine.memory_mib(256);
    plan
}

/// Boots one node with its disk in `directory`. The date is fixed, so that nothing on a kept disk expires.
fn boot_alone(directory: &Path, date: &str) -> Result<Cluster> {
    let mut plan = plan(1);
    plan.machine = plan.machine.qemu_args(&["-rtc", &format!("base={date}")]);
    plan.disks = Some(directory.into());
    plan.disk_bytes = 512 << 20;
    Cluster::boot(&plan)
}

fn tar(action: &str, directory: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.current_dir(directory)
        .args([action, "--sparse", "--gzip", "--file"])
        .arg(workspace::root().join(RELEASED_DISK))
        .args(["node1/disk0.img", AUTHORITY_FILE]);
    process::checked_output(&mut tar, TIMEOUT).map(drop)
}

fn rewrite_released_disk() -> Result<()> {
    let scratch = TempDir::new()?;
    let cluster = &mut boot_alone(scratch.path(), "2030-03-01T12:00:00")?;
    fill(cluster)?;
    let authority = client::run(cluster.session(1)?, "tls authority")?;
    check(cluster, &authority)?;
    std::fs::write(scratch.path().join(AUTHORITY_FILE), authority)?;
    cluster.run(1, "poweroff --force")?;
    cluster.session(1)?.wait_for_exit(TIMEOUT)?;
    tar("--create", scratch.path())
}

#[test]
fn the_released_disk_keeps_its_data_and_settings() -> Result<()> {
    // `RAYOS_REWRITE` must not do this, because the kernel under test would then read only its own disk.
    if std::env::var_os("RAYOS_REPLACE_RELEASED_DISK").is_some() {
        rewrite_released_disk()?;
    }
    let scratch = TempDir::new()?;
    tar("--extract", scratch.path())?;
    let authority = std::fs::read_to_string(scratch.path().join(AUTHORITY_FILE))?;
    let cluster = &mut boot_alone(scratch.path(), "2030-03-01T13:00:00")?;
    check(cluster, &authority)
}

#[test]
#[ignore = "building an old kernel takes minutes"]
fn an_old_cluster_keeps_its_data_and_settings_at_every_step() -> Result<()> {
    let mut plan = plan(3);
    // QEMU boots the kernel that is named last.
    let old = old_kernel()?;
    plan.machine = plan.machine.qemu_args(&["-kernel", &old.to_string_lossy()]);
    let cluster = &mut Cluster::boot(&plan)?;

    fill(cluster)?;
    let authority = client::run(cluster.session(1)?, "tls authority")?;
    check(cluster, &authority)?;

    for node in [2, 1, 3] {
        expect(cluster, node, "version", OLD_COMMIT)?;
        cluster.crash(node)?;
        cluster
            .config_mut(node)?
            .devices
            .retain(|it| it != "-kernel" && old.as_os_str() != it.as_str());
        cluster.start(&[node])?;

        let version = client::run(cluster.session(node)?, "version")?;
        ensure!(!version.contains(OLD_COMMIT), "{version}");
        check(cluster, &authority)?;
    }

    let answer = client::run(
        cluster.session(1)?,
        "config save all.toml; config apply all.toml",
    )?;
    ensure!(answer.contains("no changes"), "{answer}");

    expect(cluster, 2, "cluster rotate-key", "replaced")?;
    (1..=3).try_for_each(|node| cluster.crash(node))?;
    cluster.start(&[1, 2, 3])?;
    check(cluster, &authority)
}

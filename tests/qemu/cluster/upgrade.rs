//! A cluster of an earlier version is updated node by node.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::process;
use xtask::workspace::{self, TempDir};

use super::client::{self, TIMEOUT};

/// The oldest version from which an update must work.
const OLD_COMMIT: &str = "372a9537";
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

fn fill(cluster: &mut Cluster) -> Result<()> {
    let scratch = TempDir::new()?;
    let program = scratch.path().join("web.wasm");
    std::fs::write(
        &program,
        rayos_sim::programs::compile("web").map_err(anyhow::Error::msg)?,
    )?;
    for node in 1..=3 {
        curl(
            cluster,
            node,
            80,
            "/images/web",
            &["-T", &program.to_string_lossy()],
        )?;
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
    expect(cluster, 1, "diststore put pics/cat meow", "stored")
}

fn check(cluster: &mut Cluster, authority: &str) -> Result<()> {
    for node in 1..=3 {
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
    expect(cluster, 1, "ssh keys", "me@home")
}

#[test]
#[ignore = "building an old kernel takes minutes"]
fn an_old_cluster_keeps_its_data_and_settings_at_every_step() -> Result<()> {
    let mut plan = ClusterConfig::bootstrapped(3, "token=boot-token");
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

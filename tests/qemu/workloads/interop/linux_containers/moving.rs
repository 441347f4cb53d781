//! A project moves from a real Docker engine to the cluster and back.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use rayos_tests::docker::DockerCli;
use xtask::{process, workspace};

use super::{RegistrySite, WITHIN};

/// Only detects hangs.
pub(super) const MOVE_WITHIN: Duration = Duration::from_secs(3600);

/// The packages are not installed, because that would start an engine and change the host's firewall.
const UNPACK_ENGINE: &str = "apt-get download -q docker.io containerd runc
    for package in *.deb; do dpkg-deb -x $package .; rm $package; done";

/// Returns the first argument of the scripts that include `tests/clients/docker/engine.sh`.
pub(super) fn docker_engine() -> Result<PathBuf> {
    workspace::cached_dir("docker-engine", |directory| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", UNPACK_ENGINE]).current_dir(directory);
        process::checked_output(&mut shell, WITHIN).map(drop)
    })
}

/// Runs these steps of `tests/clients/docker/move.sh` against a new cluster.
fn run_steps(node_count: u8, large_file_mib: u32, steps: &[&str]) -> Result<()> {
    let engine = docker_engine()?;
    let mut site = RegistrySite::boot(node_count, 768)?;
    let port = site.nodes.cluster.forward_port(1, 22)?;
    let mut docker = DockerCli::new(&site.scratch.path().join("key"))?;
    docker.host = Some(format!("ssh://127.0.0.1:{port}"));

    let line = format!(
        "exec tests/clients/docker/move.sh '{}' xtask/release/rayos-move {large_file_mib} {}",
        engine.display(),
        steps.join(" ")
    );
    let result = docker.show(&line, MOVE_WITHIN);
    if result.is_err() {
        println!("{}", site.recent_log());
    }
    result
}

#[test]
fn all_files_come_back_from_the_cluster_with_their_attributes() -> Result<()> {
    let steps = [
        "move_in",
        "move_out_to_a_blank_host",
        "follow_no_link_from_the_cluster",
    ];
    run_steps(1, 1, &steps)
}

#[test]
#[ignore = "it boots Linux ten times in a cluster"]
fn a_running_project_moves_in_two_passes_and_no_mistake_costs_the_host_its_data() -> Result<()> {
    let steps = [
        "move_in_with_interruption",
        "move_in_while_running",
        "run_on_cluster",
        "keep_the_hosts_data",
        "move_out_to_a_blank_host",
    ];
    run_steps(3, 64, &steps)
}

#[test]
#[ignore = "it boots Linux three times"]
fn a_move_that_leaves_data_on_the_host_does_not_report_success() -> Result<()> {
    run_steps(1, 1, &["name_what_is_left_out"])
}

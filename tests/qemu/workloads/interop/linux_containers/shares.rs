//! What one user's images and copies do at the limits of a node.

use anyhow::{Result, ensure};
use rayos_tests::docker::DockerCli;
use xtask::cluster::ClusterConfig;

use super::{RegistrySite, shell};

#[test]
#[ignore = "it boots Linux twice"]
fn what_follows_the_archive_of_a_layer_is_not_decompressed() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    // The first layer has 128 GiB after its end, and the others must still be found.
    site.run("containers run busybox:long-trailer --name box -p 8081:80")?;
    site.wait_for_page("box", 8081, "hello from busybox")
}

#[test]
#[ignore = "it fills a user's share of the pool"]
fn docker_cp_fails_if_its_data_does_not_reach_the_disk() -> Result<()> {
    let mut plan = ClusterConfig::new(1);
    // An eighth of the disk is for files, and must hold both the Linux runtime and the filler.
    plan.disk_bytes = 384 << 20;
    let mut site = RegistrySite::boot_with(plan, 512)?;
    let key = shell(
        &site.scratch,
        "ssh-keygen -qN '' -t ed25519 -f alice; cat alice.pub",
    )?;
    // Only a user with projects is charged for a root disk. With two projects, the share is her own.
    site.run("user create alice --role operator --project box --project other")?;
    site.run(&format!("user key add alice {}", key.trim()))?;
    let port = site.nodes.cluster.forward_port(1, 22)?;
    let ssh = format!("ssh -p {port} alice@127.0.0.1");
    let mut docker = DockerCli::new(&site.scratch.path().join("alice"))?;
    docker.host = Some(format!("ssh://alice@127.0.0.1:{port}"));

    // This root disk has no journal, whose failure would end the machine before the copy does.
    site.run("containers pull busybox:1")?;
    site.run(
        "schedule run busybox:1 --name box-app --project box --replicas 0 --memory 128M -- sleep 9999",
    )?;
    docker.run(&format!("{ssh} schedule scale box-app 1"))?;
    site.wait_for("containers list", "running")?;
    site.run("user set alice --no-limits")?;
    let copy = |name: &str| docker.run(&format!("docker cp Cargo.lock $(docker ps -q):/{name}"));
    copy("first")?;

    // The files are so large that the user runs out of blocks before she runs out of volumes.
    site.run("mkdir apps")?;
    site.put_file("apps/filler", &"x".repeat(18 << 20))?;
    let fill = format!("n=0; while {ssh} vm import apps/filler own$n 2>&1; do n=$((n + 1)); done");
    let output = docker.run(&fill)?;
    ensure!(output.contains("share of the blocks"), "{output}");

    // Her share shrinks as the admin takes space too, until it has no room for one block.
    docker.run(&format!("{ssh} storage create probe --size 1M"))?;
    for number in 0.. {
        site.run(&format!("vm import apps/filler other{number}"))?;
        let write = format!("{ssh} storage write probe {} x 2>&1 || :", number * 4096);
        if docker.run(&write)?.contains("quota exceeded") {
            break;
        }
    }

    let result = copy("second").map_err(|error| format!("{error:#}"));
    let is_reported = |error: &String| error.contains("cannot write to the disk");
    ensure!(result.as_ref().is_err_and(is_reported), "{result:?}");
    Ok(())
}

//! A real kernel detects hardware faults, and its recovery strategies take effect.

use anyhow::{Result, ensure};
use rayos_tests::lab::containers::{ContainerNode, TIMEOUT};
use rayos_tests::{form, poll};
use xtask::drill::MachineDrill;
use xtask::workspace::TempDir;

#[test]
fn devices_are_reset_and_failing_hardware_is_noticed() -> Result<()> {
    let mut drill = MachineDrill::boot()?;
    drill.run_recovery_strategies()?;
    drill.inject_hardware_faults()?;
    if form::is_long_run() {
        // The leak takes two minutes.
        drill.inject_memory_leak()?;
    }
    Ok(())
}

#[test]
fn a_busy_container_is_throttled_shed_and_resumed() -> Result<()> {
    let scratch = TempDir::new()?;
    let path = scratch.path().join("spin.wasm");
    std::fs::write(
        &path,
        rayos_sim::programs::compile("spin").map_err(anyhow::Error::msg)?,
    )?;
    let mut node =
        ContainerNode::boot_with_config("interpreter", &[path], |config| config.cores(2))?;
    node.run_container("spin", "spin", "")?;
    poll::until("a busy container", TIMEOUT, || {
        Ok(node.guest.try_run("recover run throttle")?.0.then_some(()))
    })?;
    node.guest.run("recover run shed-load spin")?;
    ensure!(node.container_field("spin", "state")? == "paused");
    node.guest.run("recover undo")?;
    ensure!(node.container_field("spin", "state")? == "running");
    node.guest.run("recover run restart-container spin")?;
    // The benchmark leaves the heap oversized for a second.
    node.guest.run("mem bench --size 64")?;
    let (has_gained, output) = node.guest.try_run("recover run defragment")?;
    ensure!(
        has_gained || output.contains("no memory was gained"),
        "{output}"
    );
    Ok(())
}

//! A real kernel detects hardware faults, and its recovery strategies take effect.

use anyhow::{Result, ensure};
use rayos_tests::lab::containers::{Node, TIMEOUT};
use rayos_tests::{form, poll};
use xtask::drill::MachineDrill;
use xtask::workspace::Scratch;

#[test]
fn devices_are_reset_and_failing_hardware_is_noticed() -> Result<()> {
    let mut drill = MachineDrill::boot()?;
    drill.run_strategies()?;
    drill.break_hardware()?;
    match form::is_long() {
        true => drill.leak()?,
        false => {
            form::record_skipped("a leak of two minutes; `cargo xtask test --long` injects it")
        }
    }
    Ok(())
}

#[test]
fn a_busy_container_is_throttled_shed_and_resumed() -> Result<()> {
    let scratch = Scratch::new()?;
    let path = scratch.path().join("spin.wasm");
    std::fs::write(
        &path,
        rayos_sim::programs::compile("spin").map_err(anyhow::Error::msg)?,
    )?;
    let mut node = Node::boot_shaped("interpreter", &[path], |shape| shape.cores(2))?;
    node.run("spin", "spin", "")?;
    poll::until("a busy container", TIMEOUT, || {
        Ok(node.guest.attempt("recover run throttle")?.0.then_some(()))
    })?;
    node.guest.ask("recover run shed-load spin")?;
    ensure!(node.cell("spin", "state")? == "paused");
    node.guest.ask("recover undo")?;
    ensure!(node.cell("spin", "state")? == "running");
    node.guest.ask("recover run restart-container spin")?;
    // The benchmark leaves the heap oversized for a second.
    node.guest.ask("mem bench 64")?;
    let (has_gained, output) = node.guest.attempt("recover run defragment")?;
    ensure!(
        has_gained || output.contains("no memory was gained"),
        "{output}"
    );
    Ok(())
}

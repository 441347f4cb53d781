//! Tests that the heap grows on demand and returns its memory.

mod interop;

use anyhow::{Result, ensure};
use rayos_tests::lab::containers::TIMEOUT;
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::qemu::{Boot, QemuConfig};

#[test]
fn the_heap_grows_beyond_its_share_and_gives_the_memory_back() -> Result<()> {
    for (machine, region) in [(92, 22), (256, 180)] {
        let mut guest =
            Guest::boot_plain(&QemuConfig::new(Boot::Pvh).cores(2).memory_mib(machine))?;
        // Allow for new page tables, which are not freed.
        let free = guest.run("mem")?.number("memory", "free_bytes")? - (64 << 10);
        // The second round reuses the addresses of the first.
        for _ in 0..2 {
            guest.run(&format!("mem bench --size {region}"))?;
            poll::until("the memory", TIMEOUT, || {
                Ok((guest.run("mem")?.number("memory", "free_bytes")? >= free).then_some(()))
            })?;
        }
        let memory = guest.run("mem")?;
        ensure!(
            memory.number("heap", "heap_high_water_bytes")?
                > memory.number("heap", "heap_share_bytes")?
        );
        guest.expect_error(
            &format!("mem bench --size {machine}"),
            "not enough free memory",
        )?;
    }
    Ok(())
}

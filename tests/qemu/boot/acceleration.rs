//! The kernel uses the instructions for cryptography that the processor has.

use anyhow::ensure;
use rayos_tests::form::check_each;
use rayos_tests::lab::guest::Guest;
use xtask::qemu::{Boot, QemuConfig};

#[test]
fn offered_instructions_are_used_and_no_others() {
    let cases = [
        ("qemu64", ["not offered"; 4]),
        ("Westmere", ["used", "used", "not offered", "used"]),
    ];
    check_each(&cases, |&(processor, expected)| {
        // This clock counts instructions, so the choice does not depend on the host. It has no jitter to give entropy.
        let config = QemuConfig::new(Boot::Pvh)
            .cores(1)
            .processor(&format!("{processor},+rdrand"))
            .qemu_args(&["-icount", "shift=0,sleep=on"]);
        let mut guest = Guest::boot_plain(&config)?;
        guest.wait_for_output("cpu", "ghash")?;
        let cpu = guest.run("cpu")?;
        ensure!(
            cpu.text_column("acceleration", "instructions")? == expected,
            "{cpu:?}"
        );
        let is_aes_faster = cpu.number("ciphers", "aes_gcm_bytes_per_s")?
            > cpu.number("ciphers", "chacha20_poly1305_bytes_per_s")?;
        ensure!(is_aes_faster == (expected[0] == "used"), "{cpu:?}");
        Ok(())
    });
}

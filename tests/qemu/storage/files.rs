//! Tests that the kernel and the host can read each other's files.
//!
//! The files are on the exchange partition.

use std::path::Path;

use anyhow::{Context, ensure};
use rayos_base::digest::{Hex, sha256};
use rayos_base::prng::Prng;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::report;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::serve_once::serve_once;
use xtask::workspace::TempDir;

const LARGE_BYTES: usize = 1_300_007;
const LONG_NAME: &str = "Ein längerer Name mit Leerzeichen, für beide Seiten.txt";

fn boot(image: &Path, sector_bytes: u64) -> anyhow::Result<Guest> {
    let config = QemuConfig::new(Boot::Pvh)
        .cores(1)
        .with_device(Device::disk(image).with_sector_bytes(sector_bytes))
        .with_device(Device::user_network());
    Guest::boot_plain(&config)
}

fn sum(guest: &mut Guest, path: &str) -> anyhow::Result<String> {
    guest.run(&format!("sum '{path}'"))?.text("", "sha256")
}

fn noise(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; LARGE_BYTES];
    Prng::new(seed).fill(&mut bytes);
    bytes
}

fn sum_of(bytes: &[u8]) -> String {
    Hex(&sha256(&[bytes])).to_string()
}

/// Fetches a large file from this host onto the kernel's disk.
pub fn fetch(guest: &mut Guest, path: &str, bytes: &[u8]) -> anyhow::Result<()> {
    report::wait_for_lease(&mut guest.session)?;
    let (port, serving) = serve_once(bytes.to_vec())?;
    let report = guest.run(&format!("net fetch http://10.0.2.2:{port}/ -o '{path}'"))?;
    let saved = report.fields("answer")?.get("saved_bytes").cloned();
    ensure!(saved == Some(bytes.len().into()), "saved: {saved:?}");
    serving.join().ok().context("the server broke")
}

/// Writes files in the guest for the host to read.
fn write_on_the_kernel(guest: &mut Guest, large: &[u8]) -> anyhow::Result<()> {
    guest.run("put NOTE.TXT written by the kernel")?;
    guest.run(&format!("put '{LONG_NAME}' first line"))?;
    guest.run(&format!("append '{LONG_NAME}' second line"))?;
    guest.run("mkdir reports")?;
    guest.run("mkdir 'reports/of today'")?;
    for number in 0..40 {
        guest.run(&format!(
            "put 'reports/of today/measurement {number}.csv' {number}"
        ))?;
    }
    guest.run("put gone.txt gone")?;
    guest.run("rm gone.txt")?;
    guest.run("put NOTE.TXT replaced by the kernel")?;
    fetch(guest, "large from the net.bin", large)?;
    ensure!(sum(guest, "large from the net.bin")? == sum_of(large));
    guest.check_health()
}

#[test]
fn files_are_there_after_a_power_cut() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let image = blank_image(&scratch, 4096)?;
    let mut guest = boot(&image, 512)?;
    guest.format_first_disk()?;
    ensure!(guest.run("df")?.text("files", "kind")? == "FAT32");
    let large = noise(1);
    write_on_the_kernel(&mut guest, &large)?;
    drop(guest);
    let mut guest = boot(&image, 512)?;
    guest.wait_for_file_system()?;
    for (path, content) in [
        ("NOTE.TXT", &b"replaced by the kernel\n"[..]),
        (LONG_NAME, b"first line\nsecond line\n"),
        ("reports/of today/measurement 39.csv", b"39\n"),
        ("large from the net.bin", &large),
    ] {
        ensure!(sum(&mut guest, path)? == sum_of(content), "{path}");
    }
    ensure!(!guest.try_run("cat gone.txt")?.0);
    guest.check_health()
}

mod interop {
    use std::fs;

    use rayos_tests::exchange::ExchangePartition;

    use super::*;

    fn read_on_the_host(exchange: &ExchangePartition, large: &[u8]) -> anyhow::Result<()> {
        exchange.check_table()?;
        exchange.fsck()?;
        ensure!(exchange.copy_out("NOTE.TXT")? == b"replaced by the kernel\n");
        ensure!(exchange.copy_out(LONG_NAME)? == b"first line\nsecond line\n");
        ensure!(exchange.copy_out("reports/of today/measurement 39.csv")? == b"39\n");
        ensure!(sum_of(&exchange.copy_out("large from the net.bin")?) == sum_of(large));
        let listing = exchange.list("")?;
        ensure!(!listing.contains("gone"), "{listing}");
        Ok(())
    }

    /// The host writes files, and a freshly booted kernel reads them.
    fn host_to_guest(scratch: &TempDir, exchange: &ExchangePartition) -> anyhow::Result<()> {
        let large = noise(2);
        let file = scratch.path().join("from the host");
        fs::write(&file, &large)?;
        exchange.copy_in(&file, "A large file from the Host.bin")?;
        fs::write(&file, "one\ntwo\n")?;
        exchange.make_directory("Vom Host")?;
        exchange.copy_in(&file, "Vom Host/ein Text für den Kern.txt")?;
        fs::write(&file, "# a script\necho from a script\nls 'Vom Host'\n")?;
        exchange.copy_in(&file, "start.txt")?;

        let mut guest = boot(&exchange.image, exchange.sector_bytes)?;
        guest.wait_for_file_system()?;
        ensure!(sum(&mut guest, "a large file from the host.BIN")? == sum_of(&large));
        guest.expect_output(
            "cat 'Vom Host/ein Text für den Kern.txt'",
            r#"["one","two"]"#,
        )?;
        let (is_ok, output) = guest.try_run("run start.txt")?;
        ensure!(is_ok && output.contains("from a script"), "{output}");
        ensure!(output.contains("ein Text für den Kern.txt"), "{output}");
        guest.run("rm 'A large file from the Host.bin'")?;
        guest.run("put 'Vom Host/answer.txt' read it")?;
        guest.check_health()?;
        drop(guest);
        exchange.fsck()?;
        ensure!(exchange.copy_out("Vom Host/answer.txt")? == b"read it\n");
        ensure!(exchange.copy_out("start.txt")?.starts_with(b"# a script\n"));
        Ok(())
    }

    /// Exchanges files in both directions on a partition of kind `expected`. The host formats the partition if `host`
    /// is given; otherwise the kernel does.
    fn exchange_both_ways(
        mebibytes: u64,
        sector_bytes: u64,
        expected: &str,
        host: Option<(u32, u32)>,
    ) -> anyhow::Result<()> {
        let scratch = TempDir::new()?;
        let image = blank_image(&scratch, mebibytes)?;
        let mut guest = boot(&image, sector_bytes)?;
        guest.format_first_disk()?;
        if let Some((bits, sectors_per_cluster)) = host {
            drop(guest);
            ExchangePartition::in_image(&image)?.format(bits, sectors_per_cluster)?;
            guest = boot(&image, sector_bytes)?;
            guest.wait_for_file_system()?;
        }
        ensure!(guest.run("df")?.text("files", "kind")? == expected);
        let large = noise(1);
        write_on_the_kernel(&mut guest, &large)?;
        // Dropping the session kills QEMU; all writes have been acknowledged.
        drop(guest);
        let exchange = ExchangePartition::in_image(&image)?;
        read_on_the_host(&exchange, &large)?;
        host_to_guest(&scratch, &exchange)
    }

    #[test]
    fn fat12_as_the_kernel_makes_it_serves_both_sides() {
        exchange_both_ways(24, 512, "FAT12", None).unwrap();
    }

    #[test]
    fn fat16_as_the_kernel_makes_it_serves_both_sides() {
        exchange_both_ways(256, 512, "FAT16", None).unwrap();
    }

    #[test]
    fn fat32_as_the_kernel_makes_it_serves_both_sides() {
        exchange_both_ways(4096, 512, "FAT32", None).unwrap();
    }

    #[test]
    fn a_disk_with_4096_byte_sectors_serves_both_sides() {
        let mut cases = vec![(4096, "FAT32", None)];
        if rayos_tests::form::is_long_run() {
            cases.extend([
                (128, "FAT12", None),
                (256, "FAT16", None),
                (256, "FAT16", Some((16, 1))),
            ]);
        }
        for (mebibytes, kind, host) in cases {
            exchange_both_ways(mebibytes, 4096, kind, host).unwrap();
        }
    }

    #[test]
    fn fat12_as_the_host_makes_it_serves_both_sides() {
        exchange_both_ways(24, 512, "FAT12", Some((12, 4))).unwrap();
    }

    #[test]
    fn fat16_as_the_host_makes_it_serves_both_sides() {
        exchange_both_ways(160, 512, "FAT16", Some((16, 2))).unwrap();
    }

    #[test]
    fn fat32_as_the_host_makes_it_serves_both_sides() {
        exchange_both_ways(320, 512, "FAT32", Some((32, 1))).unwrap();
    }
}

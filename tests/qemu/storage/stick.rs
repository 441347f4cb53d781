//! The boot log and `install`, with a stick that the host's tools lay out.

mod interop {
    use std::fs::{self, File};
    use std::path::{Path, PathBuf};

    use anyhow::{Context, Result, ensure};
    use rayos_tests::exchange::{ExchangePartition, run};
    use rayos_tests::lab::blank_image;
    use rayos_tests::lab::guest::Guest;
    use xtask::qemu::devices::{Device, DeviceKind, HardwareModel};
    use xtask::qemu::{Boot, QemuConfig};
    use xtask::workspace::TempDir;

    const VOLUME_AT: usize = 34 * 512;
    const LOG_BYTES: usize = 64 << 10;

    /// Creates a stick with the layout of the UEFI image. Its files hold newlines.
    fn stick(scratch: &TempDir, names: &[&str]) -> Result<PathBuf> {
        let path = scratch.path().join("stick");
        File::create(&path)?.set_len(18 << 20)?;
        let image = &*path.to_string_lossy();
        run("sgdisk", ["-a1", "-n1:34:+17M", "-t1:0700", image])?;
        let options = "-F 16 -s 8 -n RAYOS --offset 34".split(' ');
        run("mkfs.fat", options.chain([image, "17408"]))?;
        let volume = format!("{image}@@{VOLUME_AT}");
        for name in names {
            let file = scratch.path().join(name);
            fs::write(&file, [b'\n'; LOG_BYTES])?;
            run("mcopy", ["-i", &volume, &file.to_string_lossy(), "::"])?;
        }
        Ok(path)
    }

    fn read_report(stick: &Path) -> Result<String> {
        let volume = format!("{}@@{VOLUME_AT}", stick.display());
        let copy = stick.with_file_name("copy");
        run(
            "mcopy",
            ["-n", "-i", &volume, "::report.txt", &copy.to_string_lossy()],
        )?;
        let text = fs::read_to_string(copy)?;
        Ok(Vec::from_iter(text.split_whitespace()).join(" "))
    }

    fn pc(stick: &Path) -> QemuConfig {
        let stick = Device::new("stick", DeviceKind::Disk(stick.into()));
        QemuConfig::new(Boot::Pvh)
            .with_device(stick.with_model(HardwareModel::USB))
            .with_device(Device::user_network())
    }

    #[test]
    fn the_first_boot_file_is_applied_once_and_only_if_the_settings_name_it() -> Result<()> {
        let scratch = TempDir::new()?;
        let stick = stick(&scratch, &["boot.log"])?;
        let file = scratch.path().join("rayos.toml");
        fs::write(&file, "version = 1\n[user.bob]\nrole = 'reader'\n")?;
        let volume = format!("{}@@{VOLUME_AT}", stick.display());
        run("mcopy", ["-i", &volume, &file.to_string_lossy(), "::"])?;
        let disk = scratch.path().join("disk");
        File::create(&disk)?.set_len(64 << 20)?;
        let boot = |value: &str| {
            Guest::boot_plain(
                &pc(&stick)
                    .with_device(Device::disk(disk.clone()))
                    .setting(&format!("config={value}")),
            )
        };
        boot(&"0".repeat(64))?.wait_for_output("status all", "SHA-256 differs")?;
        let mut guest = boot("stick")?;
        guest.wait_for_output("user", "bob")?;
        guest.format_first_disk()?;
        guest.run("user delete bob")?;
        drop(guest);
        let mut guest = boot("stick")?;
        guest.wait_for_output("log", "boot.log on")?;
        guest.expect_error("user delete bob", "bob")
    }

    #[test]
    fn the_boot_log_changes_only_its_file_and_has_no_secrets() -> Result<()> {
        let scratch = TempDir::new()?;
        let stick = stick(&scratch, &["boot.log"])?;
        let before = fs::read(&stick)?;
        let pc = pc(&stick).setting("token=correct-horse");
        Guest::boot_plain(&pc)?.wait_for_output("log", "boot.log on disk0 saved")?;
        let mut after = fs::read(&stick)?;
        let sector = before.chunks(512).position(|it| it == [b'\n'; 512]);
        let file = &mut after[sector.context("no file")? * 512..][..LOG_BYTES];
        let text = str::from_utf8(file)?.trim_end();
        for wanted in [
            "boot log",
            "46f4:0001 USB disk",
            "disk0: 18 MiB",
            "10.0.2.15",
        ] {
            ensure!(text.contains(wanted), "no {wanted} in {text}");
        }
        ensure!(!text.contains("horse"), "{text}");
        file.fill(b'\n');
        ensure!(after == before, "bytes outside of the file changed");
        Ok(())
    }

    #[test]
    fn the_report_is_saved_by_a_failed_boot_and_by_the_self_test() -> Result<()> {
        let scratch = TempDir::new()?;
        let stick = stick(&scratch, &["boot.log", "report.txt"])?;
        let mut guest = Guest::boot_plain(&pc(&stick).cores(2))?;
        guest.wait_for_output("log", "report.txt on disk0 saved")?;
        let report = read_report(&stick)?;
        ensure!(report.contains("disk FAIL none found"), "{report}");

        drop(guest);
        let image = blank_image(&scratch, 64)?;
        let disk = Device::disk(&image).with_model(HardwareModel::NVME);
        let mut guest = Guest::boot_plain(&pc(&stick).cores(2).with_device(disk))?;
        guest.wait_for_output("log", "boot.log on")?;
        guest.expect_output("selftest hardware", "saved report.txt")?;
        let report = read_report(&stick)?;
        for wanted in [
            "hardware report",
            "disk1 reads ok",
            "eth0 frames ok",
            "core 1 guest ok",
            "core 1 clock ok",
            "irq ok",
        ] {
            ensure!(report.contains(wanted), "no {wanted} in {report}");
        }
        ensure!(!report.contains("10.0.2."), "{report}");
        ensure!(fs::read(image)?.iter().all(|it| *it == 0));
        Ok(())
    }

    #[test]
    fn a_stick_without_the_file_or_with_a_damaged_boot_sector_is_not_written() -> Result<()> {
        for (file, more_root_entries, reason) in
            [("other.log", 0, "missing"), ("boot.log", 16, "it holds")]
        {
            let scratch = TempDir::new()?;
            let stick = stick(&scratch, &[file])?;
            let mut before = fs::read(&stick)?;
            before[VOLUME_AT + 17] += more_root_entries;
            fs::write(&stick, &before)?;
            Guest::boot_plain(&pc(&stick))?
                .wait_for_output("log", &format!("not saved: {reason}"))?;
            ensure!(fs::read(&stick)? == before, "{file}");
        }
        Ok(())
    }

    #[test]
    fn install_adapts_to_4096_byte_sectors_and_says_what_to_boot() -> Result<()> {
        let scratch = TempDir::new()?;
        let image = blank_image(&scratch, 20 << 10)?;
        let disk = Device::disk(&image)
            .with_model(HardwareModel::NVME)
            .with_sector_bytes(4096);
        let mut guest = Guest::boot_plain(&pc(&stick(&scratch, &["boot.log"])?).with_device(disk))?;

        guest.wait_for_output("storage format disk0", "run: ")?;
        let plan = guest.wait_for_output("install disk0", "run: ")?;
        let command = plan
            .split("run: ")
            .nth(1)
            .and_then(|it| it.split('"').next());
        let (_, output) = guest.try_run(command.context("no command")?)?;
        for wanted in [
            "installed RayOS",
            "QEMU NVMe Ctrl",
            "cannot create a boot entry",
        ] {
            ensure!(output.contains(wanted), "{output}");
        }

        guest.wait_for_output("update status", "as installed")?;
        guest.wait_for_output("storage status", "\"ready\"")?;
        ensure!(guest.run("storage status")?.number("pool", "size_bytes")? > 17 << 30);
        drop(guest);

        // The first partition is the copy of the stick's.
        let copy = ExchangePartition::in_image(&image)?;
        copy.check_table()?;
        copy.fsck()?;
        ensure!(copy.copy_out("boot.log")?.len() == LOG_BYTES);
        Ok(())
    }
}

//! The boot loader off the usual path: Secure Boot, CD, PXE, and missing hardware.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::{exchange, form};
use xtask::deadline::Deadline;
use xtask::image::secure_boot::Key;
use xtask::image::{BootFiles, Firmware};
use xtask::kernel::{self, BuildProfile};
use xtask::qemu::{Boot, BootMedium, BootSource, Display, Machine, QemuConfig};
use xtask::session::{PROMPT, SerialLine, Terminal};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(180);
/// Debian's OVMF comes with a set of variables in which Secure Boot is on and this published key is enrolled.
const TEST_KEY: &str = "/usr/share/ovmf/PkKek-1-snakeoil";
const SECURE_OVMF: [&str; 2] = [
    "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd",
    "/usr/share/OVMF/OVMF_VARS_4M.snakeoil.fd",
];

fn files(settings: &str) -> Result<BootFiles> {
    BootFiles::new(&kernel::ensure_built(BuildProfile::Release)?, settings)
}

/// Starts a machine, and waits for each text on its serial line.
fn prints(config: &QemuConfig, source: BootSource, texts: &[&str]) -> Result<()> {
    let machine = Machine::start(config, &source, Deadline::after(WITHIN))?;
    let mut terminal = Terminal::from_line(SerialLine::from_machine(machine)?);
    for text in texts {
        let before = terminal.expect(text, WITHIN)?;
        // After a failure, the firmware's next boot option might succeed.
        ensure!(!before.contains("boot device failed"), "{before}");
    }
    Ok(())
}

#[test]
fn with_secure_boot_the_signed_image_boots_and_a_changed_one_does_not() -> Result<()> {
    let scratch = TempDir::new()?;
    let key = scratch.path().join("key");
    let secret = exchange::run(
        "openssl",
        [
            "rsa",
            "-passin",
            "pass:snakeoil",
            "-in",
            &format!("{TEST_KEY}.key"),
        ],
    )?;
    fs::write(
        &key,
        [secret.into(), fs::read(format!("{TEST_KEY}.pem"))?].concat(),
    )?;
    let mut signed = files("")?;
    let mut foreign = files("")?;
    Key::open_or_create(&key)?.sign(&mut signed)?;
    Key::open_or_create(&scratch.path().join("new"))?.sign(&mut foreign)?;
    let changed = |change: fn(&mut BootFiles)| {
        let mut files = signed.clone();
        change(&mut files);
        files
    };

    let mut config = QemuConfig::new(Boot::Uefi)
        .cores(1)
        .qemu_args(&["-global", "driver=cfi.pflash01,property=secure,value=on"]);
    config.ovmf = Some(SECURE_OVMF.map(Path::new).into());
    let image = signed.write_disk(Firmware::Uefi, scratch.path())?;
    prints(
        &config,
        BootSource::Image(image),
        &["Secure Boot is on", PROMPT],
    )?;
    let refused = [
        (
            changed(|it| it.kernel[1 << 20] ^= 1),
            "rayos.elf has changed since it was signed",
        ),
        (
            changed(|it| it.config += "debug=1"),
            "rayos.cfg has changed since it was signed",
        ),
        // The first byte of the kernel's digest.
        (changed(|it| it.uefi_loader[4096] ^= 1), "Access Denied"),
        (foreign, "Access Denied"),
    ];
    let count = form::short_or_long(2, refused.len());
    for (files, text) in refused.into_iter().take(count) {
        prints(
            &config,
            BootSource::Image(files.write_disk(Firmware::Uefi, scratch.path())?),
            &[text],
        )?;
    }
    Ok(())
}

#[test]
fn a_damaged_kernel_is_not_started() -> Result<()> {
    let scratch = TempDir::new()?;
    let mut files = files("")?;
    // The entry point.
    files.kernel[25] ^= 0xff;
    let image = BootSource::Image(files.write_disk(Firmware::Bios, scratch.path())?);
    prints(
        &QemuConfig::new(Boot::Bios),
        image,
        &["rayos.elf is damaged"],
    )
}

#[test]
fn one_cd_boots_with_bios_and_with_uefi() -> Result<()> {
    let scratch = TempDir::new()?;
    let iso = files("boot=verbose")?.write_iso(scratch.path())?;
    form::check_each(&[Boot::Bios, Boot::Uefi], |boot| {
        let config = QemuConfig::new(*boot).medium(BootMedium::Cd);
        prints(
            &config,
            BootSource::Image(iso.clone()),
            &["RayOS loader: loading the kernel", PROMPT],
        )
    });
    Ok(())
}

#[test]
fn a_node_boots_from_the_network_with_its_own_settings_or_the_common_ones() -> Result<()> {
    let scratch = TempDir::new()?;
    // The kernel names unknown settings at boot.
    let directory = files("common-setting=1")?.write_pxe(scratch.path())?;
    fs::write(directory.join("52-54-00-00-00-0a.cfg"), "own-setting=1")?;
    let server = format!(
        "user,id=pxe,tftp={},bootfile=rayos-pxe/bootx64.efi",
        scratch.path().display()
    );
    // Without its option ROM, which is iPXE, a card is driven by the firmware's own PXE.
    let without_rom = ("0b,romfile=", "common-setting");
    let cards = form::select_cases(vec![without_rom], || {
        vec![without_rom, ("0a", "own-setting"), ("0b", "common-setting")]
    });
    form::check_each(&cards, |(end, text)| {
        let card = format!("virtio-net-pci,netdev=pxe,bootindex=0,mac=52:54:00:00:00:{end}");
        let config = QemuConfig::new(Boot::Uefi).qemu_args(&["-netdev", &server, "-device", &card]);
        prints(&config, BootSource::Installed, &[text, PROMPT])
    });
    Ok(())
}

#[test]
fn an_unusual_machine_boots_or_is_told_why_not() -> Result<()> {
    let scratch = TempDir::new()?;
    let files = files("")?;
    let [bios, uefi] = [Boot::Bios, Boot::Uefi].map(|boot| move || QemuConfig::new(boot));
    let headless = &["no linear frame buffer", PROMPT][..];
    let machines = [
        (
            uefi()
                .display(Display::Absent)
                .qemu_args(&["-device", "virtio-gpu-pci"]),
            headless,
        ),
        (bios().display(Display::Absent), headless),
        (bios().processor("pentium3"), &["not a 64-bit processor"]),
        (bios().processor("Nehalem,-nx"), &["enable Execute Disable"]),
        (bios().memory_mib(24), &["not enough memory"]),
    ];
    form::check_each(&machines, |(config, texts)| {
        let firmware = match config.boot {
            Boot::Uefi => Firmware::Uefi,
            _ => Firmware::Bios,
        };
        prints(
            config,
            BootSource::Image(files.write_disk(firmware, scratch.path())?),
            texts,
        )
    });
    Ok(())
}

#[test]
#[ignore = "without --long or --release, the other tests boot this kernel"]
fn the_quick_kernel_boots_by_every_path() -> Result<()> {
    let kernel = kernel::build(BuildProfile::Quick)?;
    for config in [Boot::Pvh, Boot::Bios, Boot::Uefi].map(QemuConfig::new) {
        let source = BootSource::prepare(&config, &kernel)?;
        prints(&config, source, &[PROMPT]).with_context(|| format!("{:?}", config.boot))?;
    }
    Ok(())
}

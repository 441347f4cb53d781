//! Each unusual machine works, or is refused with a message that names the cause.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::qemu::{Boot, Platform, QemuConfig};
use xtask::session::{SessionError, Terminal};
use xtask::workspace::TempDir;

use Step::*;

const WITHIN: Duration = Duration::from_secs(60);
const DISK: &str = "-device virtio-blk-pci,drive=disk";
const CARD: &str = "-device virtio-net-pci,netdev=net,romfile=";
const NVME: &str = "-device nvme,drive=disk,serial=1";
const BEHIND_IOMMU: &str = "disable-legacy=on,iommu_platform=on";
const SECTORS_4096: &str = "logical_block_size=4096,physical_block_size=4096";
const X2APIC: &str = "-smp 2,maxcpus=288,sockets=9,cores=32 -machine kernel-irqchip=split \
    -device intel-iommu,intremap=on,eim=on";

/// Makes a test of each row: `name: machine => steps;`.
macro_rules! machines {
    ($($(#[$attribute:meta])* $name:ident: $machine:expr => $($step:expr),+;)+) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() -> Result<()> {
            $machine.check(&[$($step),+])
        }
    )+};
}

machines! {
    no_pic_hpet_or_8042: machine(format!("-machine pic=off,hpet=off,i8042=off {CARD}")) => Network;
    #[ignore = "a large machine is slow"]
    memory_of_128_gib: machine(format!(
        "-m 128G -object memory-backend-ram,id=ram,size=128G,reserve=off -machine memory-backend=ram {NVME} {CARD}"
    )) => MemoryGib(128), Files, Network;
    // The write to PCIEXBAR leaves the chipset with less than the MCFG claims.
    ecam_that_is_not_decoded: machine(format!("-cpu max,-hypervisor {NVME}"))
        .firmware_writes(0xb000_0060, 0xb000_0000) => Sector;
    a_bar_of_8_gib: machine(format!("-device pci-testdev,membar=8G {NVME} {CARD}")) => Sector, Network;
    a_pcie_switch: machine(format!(
        "-device pcie-root-port,id=link -device x3130-upstream,id=up,bus=link \
         -device xio3130-downstream,id=down,bus=up,chassis=1 {NVME},bus=down"
    )) => Sector;
    #[ignore = "a large machine is slow"]
    forty_cores: machine("-smp 40") => Cores(32), Says("more than CORES_MAX");
    virtio_behind_an_intel_iommu: machine(format!("-device intel-iommu {DISK},{BEHIND_IOMMU} {CARD},{BEHIND_IOMMU}"))
        => Sector, Network;
    // Without `pt=off`, QEMU 10.0.2 loses the interrupts of the I/O APIC, for Linux too.
    virtio_behind_an_amd_iommu: machine(format!(
        "-device amd-iommu,pt=off {DISK},{BEHIND_IOMMU} {CARD},{BEHIND_IOMMU}"
    )) => Sector, Network;
    an_intel_iommu_left_on: machine(format!("-device intel-iommu {CARD},{BEHIND_IOMMU}"))
        .firmware_writes(0xfed9_0018, 1 << 31) => Network;
    legacy_only_virtio: machine(format!("{DISK},disable-modern=on"))
        => Says("(it is legacy only); attach it with disable-modern=off");
    a_second_pcie_root: machine(format!(
        "-device pxb-pcie,id=root,bus_nr=128 -device pcie-root-port,id=link,bus=root,addr=5 {NVME},bus=link"
    )) => Sector;
    a_second_pci_root: machine(format!("-machine pc -device pxb,id=root,bus_nr=64 {CARD},bus=root,addr=1")) => Network;
    over_64_functions: machine(format!("{} {NVME},addr=1d,id=ssd {CARD},addr=1e,id=card", idle_functions(72)))
        => Sector, Network, LoseMessages(&["ssd", "card"]), Sector, Network;
    wrong_interrupt_lines: machine(format!("{DISK},vectors=0 -device e1000,netdev=net,romfile="))
        => Network, Says("disk0, intx"), Says("eth0, intx"), DisconnectLines,
           Sector, Says("disk0, polled"), Network, Says("eth0, polled");
    a_stuck_interrupt_line: machine("-device e1000,netdev=net,romfile=,id=card")
        => Network, Says("eth0, intx"), JamLine("card"), Says("eth0, polled"), Network,
           RetryLine("00:01.0"), Network;
    #[ignore = "a large machine is slow"]
    nvme_of_4_tib: machine(NVME).disk_mib(4 << 20) => Files, PoolOfTib(4);
    #[ignore = "a large machine is slow"]
    sata_of_4_tib: machine("-device ide-hd,drive=disk").disk_mib(4 << 20) => Files, PoolOfTib(4);
    sectors_of_4096_bytes: machine(format!("{NVME},{SECTORS_4096}")).disk_mib(1024) => Files;
    a_machine_check: machine("") => MachineCheck;
}

mod needs_qemu_9 {
    use xtask::suite::prerequisite::QEMU_9;

    use super::*;

    #[test]
    fn x2apic() -> Result<()> {
        QEMU_9.require()?;
        machine(format!("{X2APIC} {CARD}")).check(&[Cores(2), Network])
    }

    #[test]
    fn apic_id_256() -> Result<()> {
        QEMU_9.require()?;
        let core = "-device max-x86_64-cpu,socket-id=8,core-id=0,thread-id=0";
        machine(format!("{X2APIC} {core} {CARD}")).check(&[Cores(3), Network])
    }
}

#[test]
fn a_machine_without_acpi_says_what_it_cannot_do() -> Result<()> {
    let config = QemuConfig::new(Boot::Pvh).platform(Platform::Microvm);
    let mut terminal = Terminal::boot(&config.qemu_args(&["-machine", "acpi=off"]), WITHIN)?;
    terminal.expect("other cores and power-off", WITHIN)?;
    terminal.expect("rayos>", WITHIN)?;
    terminal.send(b"poweroff\r", WITHIN)?;
    terminal.expect("cannot power off: no ACPI table", WITHIN)?;
    Ok(())
}

struct UnusualMachine {
    /// QEMU's arguments. Devices can use the drive `disk` and the network `net`.
    arguments: String,
    disk_mib: u64,
    option_rom: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The card gets an answer to a ping.
    Network,
    /// The disk's last sector is written and read.
    Sector,
    /// The disk is formatted, and a file is written and read.
    Files,
    Cores(u64),
    MemoryGib(u64),
    /// `device report` contains the text.
    Says(&'static str),
    /// The pool has about this size. A volume is written, near the end of the disk, and read.
    PoolOfTib(u64),
    /// Disconnects PCI interrupts from the legacy lines that the functions' registers name.
    /// In QEMU, a line that is asserted at that moment stays asserted.
    DisconnectLines,
    /// Makes the line of the card with this ID stuck, by disconnecting it while the card asserts it.
    JamLine(&'static str),
    /// Resets the device at this address, which tries its line again and gives it up again.
    RetryLine(&'static str),
    /// Stops the interrupts of the devices with these IDs, and uses the disk and the card until `status` warns of them.
    LoseMessages(&'static [&'static str]),
    /// An uncorrected error ends in a panic report.
    MachineCheck,
}

fn machine(arguments: impl Into<String>) -> UnusualMachine {
    UnusualMachine {
        arguments: arguments.into(),
        disk_mib: 64,
        option_rom: None,
    }
}

fn idle_functions(count: u8) -> String {
    let function = |index| {
        let device = 2 + index / 8;
        let function = index % 8;
        format!(" -device i6300esb,multifunction=on,addr={device:x}.{function}")
    };
    (0..count).map(function).collect()
}

/// An option ROM of one sector, whose real-mode code the BIOS runs before the kernel.
pub fn option_rom(code: &[&[u8]]) -> Vec<u8> {
    const RETF: u8 = 0xcb;
    let mut rom = [&b"\x55\xaa\x01"[..], &code.concat()].concat();
    rom.resize(511, RETF);
    rom.push(rom.iter().fold(0, |sum, byte| sum.wrapping_sub(*byte)));
    rom
}

impl UnusualMachine {
    fn disk_mib(self, disk_mib: u64) -> Self {
        Self { disk_mib, ..self }
    }

    /// Adds an option ROM that writes a register before the kernel starts.
    fn firmware_writes(mut self, address: u32, value: u32) -> Self {
        // push ds; push 0; pop ds; mov dword [address], value; pop ds
        let operands = [address, value].map(u32::to_le_bytes);
        self.option_rom = Some(option_rom(&[
            b"\x1e\x6a\x00\x1f\x67\x66\xc7\x05",
            operands.as_flattened(),
            b"\x1f",
        ]));
        self
    }

    fn check(&self, steps: &[Step]) -> Result<()> {
        let scratch = TempDir::new()?;
        let image = blank_image(&scratch, self.disk_mib)?;
        let drive = format!("if=none,id=disk,format=raw,file={}", image.display());
        let mut config = QemuConfig::new(Boot::Pvh)
            .setting("ip=10.0.2.15/24")
            .qemu_args(&["-drive", &drive, "-netdev", "user,id=net"])
            .qemu_args(&Vec::from_iter(self.arguments.split_whitespace()));
        if let Some(rom) = &self.option_rom {
            let path = scratch.path().join("option.rom");
            std::fs::write(&path, rom)?;
            config = config.qemu_args(&["-option-rom", &path.to_string_lossy()]);
        }
        let mut guest = Guest::boot_plain(&config)?;
        for step in steps {
            self.run(*step, &mut guest)
                .with_context(|| format!("{step:?}"))?;
        }
        Ok(())
    }

    fn run(&self, step: Step, guest: &mut Guest) -> Result<()> {
        match step {
            Network => {
                guest.expect_output("device report", "eth0")?;

                poll::until("an answer to a ping", WITHIN, || {
                    Ok(guest
                        .try_run("net ping 10.0.2.2 --count 1")?
                        .0
                        .then_some(()))
                })?;
            }
            Sector => {
                let last = self.disk_mib * 2048 - 1;
                guest.run(&format!("disk write disk0 {last} abc --force"))?;
                guest.expect_output(&format!("disk read disk0 {last}"), "61 62 63")?;
            }
            Files => {
                guest.format_first_disk()?;
                guest.run("put file.txt some words")?;
                guest.expect_output("cat file.txt", "some words")?;
            }
            Cores(count) => {
                let online = guest.run("cpu")?.number("processor", "cores_online")?;
                ensure!(online == count, "{online} cores are online");
            }
            MemoryGib(size) => {
                let total = guest.run("mem")?.number("memory", "total_bytes")?;
                ensure!(total.div_ceil(1 << 30) == size, "{total} bytes");
            }
            Says(text) => drop(guest.wait_for_output("device report", text)?),
            PoolOfTib(size) => {
                guest.run("storage create db --type block --size 1M")?;
                guest.run("storage write db 0 far")?;
                guest.expect_output("storage read db 0 --count 3", "far")?;
                let bytes = guest.run("storage status")?.number("pool", "size_bytes")?;
                ensure!(bytes.div_ceil(1 << 40) == size, "{bytes} bytes");
            }
            DisconnectLines => {
                // The routing registers of the ICH9 at 00:1f.0, for PIRQA to PIRQD and PIRQE to PIRQH.
                for select in ["o /w 0xcf8 0x8000f860", "o /w 0xcf8 0x8000f868"] {
                    guest.qmp().run_monitor_command(select)?;
                    guest.qmp().run_monitor_command("o /w 0xcfc 0x80808080")?;
                }
            }
            JamLine(card) => {
                // The card interrupts when its link changes, and the paused kernel cannot acknowledge that.
                guest.qmp().pause()?;
                guest.qmp().set_link(card, false)?;
                self.run(DisconnectLines, guest)?;
                guest.qmp().set_link(card, true)?;
                guest.qmp().resume()?;
            }
            RetryLine(address) => {
                guest.run(&format!("device reset {address}"))?;
                poll::until("a second warning", WITHIN, || {
                    let log = guest.try_run("log warn")?.1;
                    let warnings = log.matches("is polled").count();
                    Ok((warnings == 2).then_some(()))
                })?;
            }
            LoseMessages(devices) => {
                for device in devices {
                    rayos_tests::interrupts::lose_messages(guest.qmp(), device)?;
                }
                poll::until("the devices to be polled", WITHIN, || {
                    self.run(Sector, guest)?;
                    self.run(Network, guest)?;
                    let status = guest.try_run("status")?.1;
                    let polled = status.matches("is polled").count();
                    Ok((polled >= devices.len()).then_some(()))
                })?;
            }
            MachineCheck => {
                // Valid, uncorrected, enabled, and the processor's context is corrupt.
                guest
                    .qmp()
                    .run_monitor_command("mce 0 1 0xb200000000000000 5 0 0")?;
                match guest.session.wait_for_exit(WITHIN) {
                    Err(SessionError::Panicked { report, .. }) => {
                        ensure!(report.contains("machine check"), "{report}")
                    }
                    other => bail!("no panic report: {other:?}"),
                }
            }
        }
        Ok(())
    }
}

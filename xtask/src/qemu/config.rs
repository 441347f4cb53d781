//! The description of a machine, and its QEMU arguments.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::devices::{Device, DeviceKind};
use super::tpm::{TpmDevice, TpmInterface};
use crate::kernel::BuildProfile;

/// The minimum memory for a UEFI boot. The firmware and the loader's copy of the kernel both need extra memory.
pub const UEFI_MIN_MIB: u32 = 136;

/// The machine type that QEMU emulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Platform {
    Q35,
    Pc,
    Microvm,
}

/// How the kernel gets into memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Boot {
    /// QEMU loads the executable itself (`-kernel`, through its PVH note).
    Pvh,
    /// SeaBIOS starts the BIOS image.
    Bios,
    /// OVMF starts the UEFI image.
    Uefi,
}

/// How a boot image is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootMedium {
    Ide,
    /// A stick on an xHCI controller, as on real hardware.
    UsbStorage,
    Cd,
}

/// The machine's graphics output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Display {
    /// No graphics card at all.
    Absent,
    /// A graphics card without a window: screendumps show its screen.
    Card,
    /// A graphics card and a window on the user's desktop.
    Window,
}

/// The configuration of a machine.
#[derive(Clone, Debug)]
pub struct QemuConfig {
    pub build: BuildProfile,
    pub platform: Platform,
    pub boot: Boot,
    pub medium: BootMedium,
    /// The UEFI firmware's code and variables, if not the default ones.
    pub ovmf: Option<(&'static Path, &'static Path)>,
    /// The file that keeps the UEFI variables between boots. Without it, each boot has new ones.
    pub uefi_variables: Option<PathBuf>,
    pub display: Display,
    pub cores: u32,
    pub memory_mib: u32,
    /// QEMU's name of the processor, with features: `max`, `Nehalem`, `EPYC,-x2apic`.
    pub processor: String,
    /// `key=value` settings for the kernel, separated by blanks.
    pub command_line: String,
    /// The file passed as `-initrd`. Requires `Boot::Pvh`.
    pub initrd: Option<PathBuf>,
    pub tpm: Option<TpmDevice>,
    /// Whether a reset reboots the machine; otherwise QEMU exits.
    pub restarts: bool,
    /// The loopback port on which QEMU waits for a debugger before the first instruction.
    pub debugger_port: Option<u16>,
    pub virtio: Vec<Device>,
    /// The network namespace in which QEMU runs, as a file: `/proc/123/ns/net`.
    pub namespace: Option<PathBuf>,
    /// Open files whose locks the machine holds as long as it runs.
    pub held: Vec<Arc<File>>,
    /// Extra arguments that are passed to QEMU unchanged.
    pub devices: Vec<String>,
}

impl QemuConfig {
    /// The default machine, with two cores and 256 MiB. It has a screen if it boots an image.
    pub fn new(boot: Boot) -> Self {
        QemuConfig {
            build: BuildProfile::Release,
            platform: Platform::Q35,
            boot,
            medium: BootMedium::Ide,
            ovmf: None,
            uefi_variables: None,
            display: if boot == Boot::Pvh {
                Display::Absent
            } else {
                Display::Card
            },
            cores: 2,
            memory_mib: 256,
            processor: "max".to_string(),
            command_line: String::new(),
            initrd: None,
            tpm: None,
            restarts: false,
            debugger_port: None,
            virtio: Vec::new(),
            namespace: None,
            held: Vec::new(),
            devices: Vec::new(),
        }
    }

    pub fn platform(mut self, platform: Platform) -> Self {
        self.platform = platform;
        self
    }

    pub fn medium(mut self, medium: BootMedium) -> Self {
        self.medium = medium;
        self
    }

    pub fn display(mut self, display: Display) -> Self {
        self.display = display;
        self
    }

    pub fn cores(mut self, cores: u32) -> Self {
        self.cores = cores;
        self
    }

    pub fn memory_mib(mut self, memory_mib: u32) -> Self {
        self.memory_mib = memory_mib;
        self
    }

    pub fn processor(mut self, processor: &str) -> Self {
        self.processor = processor.to_string();
        self
    }

    /// Adds settings to the kernel's command line.
    pub fn setting(mut self, setting: &str) -> Self {
        if !self.command_line.is_empty() && !setting.is_empty() {
            self.command_line.push(' ');
        }
        self.command_line.push_str(setting);
        self
    }

    /// Lets the dashboard work without a token, unless the user's settings might configure access control. Use only for
    /// machines that no other host can reach.
    pub fn without_api_auth(self) -> Self {
        let keys = ["api", "token", "hosts", "cloud"];
        if self.initrd.is_some() || keys.iter().any(|key| self.has_setting(key)) {
            self
        } else {
            self.setting("api=open")
        }
    }

    pub fn allow_reboot(mut self) -> Self {
        self.restarts = true;
        self
    }

    pub fn with_device(mut self, device: Device) -> Self {
        self.virtio.push(device);
        self
    }

    /// Hands a file to the kernel, as `-initrd` does.
    pub fn initrd(mut self, file: &Path) -> Self {
        self.initrd = Some(file.to_path_buf());
        self
    }

    /// Adds a TPM. Reusing a `state` directory preserves the TPM's seeds and NV storage.
    pub fn tpm(mut self, interface: TpmInterface, state: &Path) -> Self {
        self.tpm = Some(TpmDevice {
            interface,
            state: state.to_path_buf(),
            log_file: None,
        });
        self
    }

    /// Lets QEMU run in a network namespace.
    pub fn in_namespace(mut self, namespace: &Path) -> Self {
        self.namespace = Some(namespace.to_path_buf());
        self
    }

    /// Adds arguments for QEMU: `["-device", "virtio-rng-pci"]`.
    pub fn qemu_args(mut self, arguments: &[&str]) -> Self {
        self.devices
            .extend(arguments.iter().map(|argument| argument.to_string()));
        self
    }

    /// Whether the command line sets this key.
    pub fn has_setting(&self, key: &str) -> bool {
        self.command_line
            .split_whitespace()
            .any(|word| word.split_once('=').is_some_and(|(name, _)| name == key))
    }

    /// Returns an error message if QEMU cannot start a machine with this configuration.
    pub fn validation_error(&self) -> Option<String> {
        if self.platform == Platform::Microvm && self.boot != Boot::Pvh {
            return Some("microvm cannot boot disk images; use --boot pvh or --machine q35".into());
        }
        if self.platform == Platform::Microvm && self.display != Display::Absent {
            return Some("microvm does not support a display; use --machine q35 or pc".into());
        }
        if self.platform == Platform::Microvm && self.tpm.is_some() {
            return Some("microvm does not support a TPM; use --machine q35 or pc".into());
        }
        if self.boot != Boot::Pvh && self.initrd.is_some() {
            return Some("--initrd works only with --boot pvh".into());
        }
        if self.boot == Boot::Uefi && self.memory_mib < UEFI_MIN_MIB {
            return Some(format!(
                "the UEFI image needs at least {UEFI_MIN_MIB} MiB of memory"
            ));
        }
        if self.cores == 0 {
            return Some("a machine needs at least one core".into());
        }
        super::devices::HardwareModel::env_error()
    }

    /// The processor, memory and board arguments, which benchmarks use for both RayOS and its peer.
    pub fn board_arguments(&self) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        arguments.add(["-nodefaults", "-no-user-config"]);
        let platform = match self.platform {
            Platform::Q35 => "q35",
            Platform::Pc => "pc",
            Platform::Microvm if self.virtio.is_empty() => "microvm",
            Platform::Microvm => "microvm,pcie=on",
        };
        arguments.add([
            "-machine",
            platform,
            "-accel",
            if can_use_kvm() { "kvm" } else { "tcg" },
        ]);
        arguments.add(["-cpu", &self.processor, "-smp", &self.cores.to_string()]);
        arguments.add(["-m", &format!("{}M", self.memory_mib)]);

        match self.display {
            Display::Absent => arguments.add(["-display", "none"]),
            Display::Card => arguments.add(["-vga", "std", "-display", "none"]),
            Display::Window => {
                // With a virtio display, only the firmware needs the VGA card.
                if self.boot != Boot::Pvh || !self.has_virtual_display() {
                    arguments.add(["-vga", "std"]);
                }
                arguments.add(["-display", "gtk"]);
            }
        }

        if !self.restarts {
            arguments.add(["-no-reboot"]);
        }
        arguments.0
    }

    fn has_virtual_display(&self) -> bool {
        self.virtio
            .iter()
            .any(|device| device.role == DeviceKind::Display)
    }

    /// The arguments for the virtio devices, whose sockets are placed in `scratch`.
    pub fn virtio_arguments(&self, scratch: &Path) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        if self.platform == Platform::Q35 && !self.virtio.is_empty() {
            // Use native PCIe hotplug, since ACPI hotplug would require the kernel to run firmware code.
            let setting = "ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off";
            arguments.add(["-global", setting]);
        }
        for (number, device) in self.virtio.iter().enumerate() {
            arguments
                .0
                .extend(device.arguments(self.platform, number, scratch));
        }
        arguments.0
    }

    /// The arguments that let QEMU load a kernel itself.
    pub fn direct_boot_arguments(&self, kernel: &Path) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        arguments.add(["-kernel"]);
        arguments.0.push(kernel.into());
        arguments.add(["-append", &self.command_line]);
        if let Some(initrd) = &self.initrd {
            arguments.add(["-initrd"]);
            arguments.0.push(initrd.into());
        }
        arguments.0
    }

    /// Returns the arguments that attach a boot image. The guest's writes are discarded when QEMU exits.
    pub fn image_arguments(&self, image: &Path) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        let drive = with_file("if=none,id=boot,format=raw,snapshot=on", "file", image);
        arguments.add(["-drive", &drive]);
        match self.medium {
            BootMedium::Ide => arguments.add(["-device", "ide-hd,drive=boot,bootindex=0"]),
            BootMedium::Cd => arguments.add(["-device", "ide-cd,drive=boot,bootindex=0"]),
            BootMedium::UsbStorage => arguments.add([
                "-device",
                "qemu-xhci,id=usb",
                "-device",
                "usb-storage,bus=usb.0,drive=boot,bootindex=0,removable=on",
            ]),
        }
        arguments.0
    }

    /// The arguments that put OVMF into the two flash chips.
    pub fn firmware_arguments(code: &Path, variables: &Path) -> [OsString; 4] {
        let code = with_file("if=pflash,unit=0,format=raw,readonly=on", "file", code);
        let variables = with_file("if=pflash,unit=1,format=raw", "file", variables);
        ["-drive", &code, "-drive", &variables].map(OsString::from)
    }

    /// Returns the arguments for the debugger and any further devices.
    pub fn extra_arguments(&self) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        if let Some(port) = self.debugger_port {
            arguments.add(["-S", "-gdb", &format!("tcp:127.0.0.1:{port}")]);
        }
        arguments.0.extend(self.devices.iter().map(OsString::from));
        arguments.0
    }
}

#[derive(Default)]
pub(super) struct Arguments(pub(super) Vec<OsString>);

impl Arguments {
    pub(super) fn add<const N: usize>(&mut self, arguments: [&str; N]) {
        self.0.extend(arguments.map(OsString::from));
    }
}

/// Builds the argument `options,KEY=PATH`. Commas in the path are doubled, as QEMU requires.
pub(super) fn with_file(options: &str, key: &str, path: &Path) -> String {
    let path = path.to_string_lossy().replace(',', ",,");
    format!("{options},{key}={path}")
}

/// Returns whether KVM works on this host.
///
/// The CPU flags are checked first. Without hardware virtualisation, `/dev/kvm` may still exist and create VMs, but
/// their guests crash or run very slowly.
pub fn can_use_kvm() -> bool {
    let has_virtualisation = fs::read_to_string("/proc/cpuinfo").is_ok_and(|text| {
        text.lines()
            .filter(|line| line.starts_with("flags"))
            .any(|line| {
                line.split_whitespace()
                    .any(|flag| flag == "vmx" || flag == "svm")
            })
    });
    has_virtualisation
        && fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/kvm")
            .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(arguments: &[OsString]) -> String {
        arguments
            .join(std::ffi::OsStr::new(" "))
            .into_string()
            .unwrap()
    }

    #[test]
    fn cores_memory_and_processor_reach_qemu() {
        let config = QemuConfig::new(Boot::Pvh)
            .cores(4)
            .memory_mib(64)
            .processor("Nehalem")
            .platform(Platform::Pc);
        let line = line(&config.board_arguments());
        for part in [
            "-machine pc",
            "-smp 4",
            "-m 64M",
            "-cpu Nehalem",
            "-no-reboot",
            "-display none",
        ] {
            assert!(line.contains(part), "{part} in {line}");
        }
        assert!(!line.contains("-vga"), "{line}");
    }

    #[test]
    fn a_machine_that_restarts_may_reset() {
        assert!(
            !line(&QemuConfig::new(Boot::Pvh).allow_reboot().board_arguments())
                .contains("-no-reboot")
        );
    }

    #[test]
    fn an_image_can_be_a_stick_and_is_never_written() {
        let config = QemuConfig::new(Boot::Uefi).medium(BootMedium::UsbStorage);
        let line = line(&config.image_arguments(Path::new("/a,b.img")));
        assert!(line.contains("snapshot=on,file=/a,,b.img"), "{line}");
        assert!(
            line.contains("qemu-xhci") && line.contains("usb-storage"),
            "{line}"
        );
    }

    #[test]
    fn a_machine_that_cannot_exist_is_refused_with_a_way_out() {
        let problem = QemuConfig::new(Boot::Bios)
            .platform(Platform::Microvm)
            .validation_error()
            .unwrap();
        assert!(problem.contains("--boot pvh"), "{problem}");
        assert_eq!(
            QemuConfig::new(Boot::Pvh)
                .platform(Platform::Microvm)
                .validation_error(),
            None
        );
    }

    #[test]
    fn a_tpm_or_a_file_that_the_machine_cannot_take_is_refused() {
        let microvm = QemuConfig::new(Boot::Pvh)
            .platform(Platform::Microvm)
            .tpm(TpmInterface::Tis, Path::new("/state"));
        assert!(microvm.validation_error().unwrap().contains("q35 or pc"));
        let config = |boot| QemuConfig::new(boot).initrd(Path::new("/file"));
        assert!(
            config(Boot::Uefi)
                .validation_error()
                .unwrap()
                .contains("--boot pvh")
        );
        assert_eq!(config(Boot::Pvh).validation_error(), None);
        let small = QemuConfig::new(Boot::Uefi).memory_mib(64);
        assert!(small.validation_error().unwrap().contains("136 MiB"));
        let line = line(&config(Boot::Pvh).direct_boot_arguments(Path::new("/kernel")));
        assert!(line.ends_with("-initrd /file"), "{line}");
    }

    #[test]
    fn settings_are_found_by_their_whole_key() {
        let config = QemuConfig::new(Boot::Pvh)
            .setting("debug=1")
            .setting("shell=framed");
        assert_eq!(config.command_line, "debug=1 shell=framed");
        assert!(config.has_setting("shell"));
        assert!(!config.has_setting("hell"));
    }
}

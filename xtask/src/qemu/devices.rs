//! The virtio devices of a machine, and their QEMU arguments.

use super::config::{Arguments, Platform, with_file};
use crate::process;
use serde_json::{Map, Value};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The MAC address of the default network device. It consists of QEMU's prefix, "RO" in ASCII, and a number.
pub const DEFAULT_MAC_ADDRESS: &str = "52:54:00:52:4f:01";

/// Environment variables that select an emulated disk or NIC model in place of virtio, for every machine.
const DISK_VARIABLE: &str = "RAYOS_DISK";
const CARD_VARIABLE: &str = "RAYOS_CARD";

/// The host side of a network device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetBackend {
    /// QEMU's user-mode network, which provides DHCP and DNS and does not need root.
    User,
    /// An existing tap. Frames carry a virtio header, so checksums and segmentation can be offloaded to the host.
    Tap(String),
    /// A tap with the given number of queue pairs.
    QueuedTap(String, u16),
    /// A listening Unix socket that carries a stream of frames.
    Stream(PathBuf),
    /// A pair of Unix sockets with one frame per datagram: `local` is QEMU's, `remote` is the peer's.
    Datagrams { local: PathBuf, remote: PathBuf },
}

/// The kind of a device, with its specific settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceKind {
    Display,
    Network {
        backend: NetBackend,
        hardware_address: String,
    },
    /// A raw image; writes are persistent.
    Disk(PathBuf),
    Keyboard,
    /// A second serial line, behind a unix socket in the machine's scratch directory.
    Console,
    Entropy,
}

/// A virtio device, or the emulated hardware replacing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The device's `id` in QEMU, such as `net0`. It is used to unplug the device.
    pub name: String,
    pub role: DeviceKind,
    pub model: Option<HardwareModel>,
    /// Additional QEMU properties, including feature bits such as `mrg_rxbuf=off`.
    pub properties: Vec<String>,
}

impl Device {
    pub fn new(name: &str, role: DeviceKind) -> Self {
        Device {
            name: name.to_string(),
            model: HardwareModel::from_env(&role),
            role,
            properties: Vec::new(),
        }
    }

    pub fn network(name: &str, backend: NetBackend, hardware_address: &str) -> Self {
        let hardware_address = hardware_address.to_string();
        Device::new(
            name,
            DeviceKind::Network {
                backend,
                hardware_address,
            },
        )
    }

    /// Creates the device for a machine's first disk.
    pub fn disk(image: impl Into<PathBuf>) -> Self {
        Device::new("disk0", DeviceKind::Disk(image.into()))
    }

    /// Creates the device for a machine's first NIC, attached to QEMU's user network.
    pub fn user_network() -> Self {
        Device::network("net0", NetBackend::User, DEFAULT_MAC_ADDRESS)
    }

    pub fn with_model(mut self, model: HardwareModel) -> Self {
        self.model = Some(model);
        self
    }

    /// Sets a property: `.with_property("mrg_rxbuf=off")`.
    pub fn with_property(mut self, property: &str) -> Self {
        self.properties.push(property.to_string());
        self
    }

    /// Sets the logical sector size of a disk. QEMU's SATA disks support only 512 bytes.
    pub fn with_sector_bytes(self, bytes: u64) -> Self {
        self.with_property(&format!("logical_block_size={bytes}"))
            .with_property(&format!("physical_block_size={bytes}"))
    }

    /// Enables or disables a virtio feature bit. `name` is QEMU's property for it, such as `mrg_rxbuf`.
    pub fn with_feature(self, name: &str, is_offered: bool) -> Self {
        self.with_property(&format!("{name}={}", if is_offered { "on" } else { "off" }))
    }

    /// Returns the name of the device's backend. The backend remains when the device is unplugged.
    pub fn backend_name(&self) -> String {
        format!("{}-backend", self.name)
    }

    /// The bus that the device is attached to.
    fn bus(&self, platform: Platform) -> String {
        match platform {
            Platform::Q35 => format!("{}-port", self.name),
            Platform::Pc => "pci.0".to_string(),
            Platform::Microvm => "pcie.0".to_string(),
        }
    }

    fn controller(&self) -> Option<&'static str> {
        self.model?.controller
    }

    fn driver(&self) -> &'static str {
        if let Some(model) = self.model {
            return model.device;
        }
        match self.role {
            DeviceKind::Display => "virtio-gpu-pci",
            DeviceKind::Network { .. } => "virtio-net-pci",
            DeviceKind::Disk(_) => "virtio-blk-pci",
            DeviceKind::Keyboard => "virtio-keyboard-pci",
            DeviceKind::Console => "virtio-serial-pci",
            DeviceKind::Entropy => "virtio-rng-pci",
        }
    }

    /// All `-device` properties.
    fn all_properties(&self, platform: Platform) -> Vec<(&str, String)> {
        let backend = self.backend_name();
        let own: Vec<(&str, String)> = match &self.role {
            DeviceKind::Network {
                hardware_address, ..
            } if self.controller().is_some() => {
                vec![("netdev", backend), ("mac", hardware_address.clone())]
            }
            DeviceKind::Network {
                hardware_address, ..
            } => vec![
                ("netdev", backend),
                ("mac", hardware_address.clone()),
                // Network boot is unused, and loading its ROM slows every start.
                ("romfile", String::new()),
            ],
            DeviceKind::Disk(_) if self.model.is_some() => {
                vec![("drive", backend), ("serial", self.name.clone())]
            }
            DeviceKind::Disk(_) => vec![("drive", backend)],
            DeviceKind::Entropy => vec![("rng", backend)],
            DeviceKind::Display | DeviceKind::Keyboard | DeviceKind::Console => Vec::new(),
        };

        let bus = match self.controller() {
            Some(_) => format!("{}-controller.0", self.name),
            None => self.bus(platform),
        };
        let location = [("id", self.name.clone()), ("bus", bus)];
        let further = self.properties.iter().map(|property| {
            let (key, value) = property.split_once('=').unwrap_or((property, "on"));
            (key, value.to_string())
        });
        location.into_iter().chain(own).chain(further).collect()
    }

    /// `device_add` arguments for re-plugging the device.
    pub fn plug_arguments(&self, platform: Platform) -> Value {
        let mut arguments = Map::new();
        arguments.insert("driver".to_string(), self.driver().into());
        for (key, value) in self.all_properties(platform) {
            let value = match value.as_str() {
                "on" => Value::Bool(true),
                "off" => Value::Bool(false),
                number => number
                    .parse::<u64>()
                    .map_or_else(|_| Value::from(number), Value::from),
            };
            arguments.insert(key.into(), value);
        }
        Value::Object(arguments)
    }

    /// `device_add` arguments for the child device, if there is one.
    pub fn child_plug_arguments(&self) -> Option<Value> {
        (self.role == DeviceKind::Console).then(|| {
            serde_json::json!({
                "driver": "virtconsole",
                "id": format!("{}-line", self.name),
                "bus": format!("{}.0", self.name),
                "chardev": self.backend_name(),
            })
        })
    }

    /// Arguments for the device, its backend and its port. `number` is the device's index.
    pub fn arguments(&self, platform: Platform, number: usize, scratch: &Path) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        self.add_backend(scratch, &mut arguments);

        if platform == Platform::Q35 {
            let port = self.bus(platform);
            let number = number + 1;
            let port = format!("pcie-root-port,id={port},chassis={number},slot={number}");
            arguments.add(["-device", &port]);
        }
        if let Some(controller) = self.controller() {
            let name = &self.name;
            let bus = self.bus(platform);
            arguments.add([
                "-device",
                &format!("{controller},id={name}-controller,bus={bus}"),
            ]);
        }

        let mut device = self.driver().to_string();
        for (key, value) in self.all_properties(platform) {
            device.push_str(&format!(",{key}={value}"));
        }
        arguments.add(["-device", &device]);

        if self.role == DeviceKind::Console {
            let line = format!(
                "virtconsole,id={0}-line,bus={0}.0,chardev={1}",
                self.name,
                self.backend_name()
            );
            arguments.add(["-device", &line]);
        }
        arguments.0
    }

    fn add_backend(&self, scratch: &Path, arguments: &mut Arguments) {
        let name = self.backend_name();
        match &self.role {
            DeviceKind::Network { backend, .. } => {
                arguments.add(["-netdev", &backend.argument(&name)]);
            }
            DeviceKind::Disk(path) => {
                let options = format!(
                    "driver=raw,node-name={name},discard=unmap,file.driver=file,file.discard=unmap"
                );
                arguments.add(["-blockdev", &with_file(&options, "file.filename", path)]);
            }
            DeviceKind::Console => {
                let socket = format!("socket,id={name},server=on,wait=off");
                arguments.add([
                    "-chardev",
                    &with_file(&socket, "path", &scratch.join(&self.name)),
                ]);
            }
            DeviceKind::Entropy => arguments.add(["-object", &format!("rng-builtin,id={name}")]),
            DeviceKind::Display | DeviceKind::Keyboard => {}
        }
    }
}

impl NetBackend {
    fn argument(&self, name: &str) -> String {
        let tap = |tap| format!("tap,id={name},ifname={tap},script=no,downscript=no");
        match self {
            NetBackend::User => format!("user,id={name}"),
            NetBackend::Tap(interface) => tap(interface),
            NetBackend::QueuedTap(interface, pairs) => format!("{},queues={pairs}", tap(interface)),
            NetBackend::Stream(path) => {
                let options = format!("stream,id={name},server=off,addr.type=unix");
                with_file(&options, "addr.path", path)
            }
            NetBackend::Datagrams { local, remote } => {
                let options = format!("dgram,id={name},local.type=unix");
                let options = with_file(&options, "local.path", local) + ",remote.type=unix";
                with_file(&options, "remote.path", remote)
            }
        }
    }
}

/// The default set of devices.
pub fn defaults(backend: Option<NetBackend>, hardware_address: &str, disk: &Path) -> Vec<Device> {
    let network = backend.map(|backend| Device::network("net0", backend, hardware_address));
    let others = [
        Device::new("gpu0", DeviceKind::Display),
        Device::new("disk0", DeviceKind::Disk(disk.to_path_buf())),
        Device::new("keyboard0", DeviceKind::Keyboard),
        Device::new("console0", DeviceKind::Console),
        Device::new("entropy0", DeviceKind::Entropy),
    ];
    network.into_iter().chain(others).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HardwareModel {
    pub name: &'static str,
    /// QEMU's name for the device.
    pub device: &'static str,
    pub controller: Option<&'static str>,
}

impl HardwareModel {
    pub const NVME: Self = Self::new("nvme", "nvme", None);
    pub const SATA: Self = Self::new("sata", "ide-hd", Some("ich9-ahci"));
    pub const SCSI: Self = Self::new("scsi", "scsi-hd", Some("virtio-scsi-pci"));
    pub const USB: Self = Self::new("usb", "usb-storage", Some("qemu-xhci"));
    pub const DISKS: [Self; 4] = [Self::NVME, Self::SATA, Self::SCSI, Self::USB];

    pub const E1000E: Self = Self::new("e1000e", "e1000e", None);
    pub const IGB: Self = Self::new("igb", "igb", None);
    pub const USB_NET: Self = Self::new("usb-net", "usb-net", Some("qemu-xhci"));
    pub const CARDS: [Self; 6] = [
        Self::E1000E,
        Self::IGB,
        Self::new("rtl8139", "rtl8139", None),
        Self::new("e1000", "e1000", None),
        Self::new("vmxnet3", "vmxnet3", None),
        Self::USB_NET,
    ];

    const fn new(
        name: &'static str,
        device: &'static str,
        controller: Option<&'static str>,
    ) -> Self {
        Self {
            name,
            device,
            controller,
        }
    }

    /// Whether the installed QEMU supports this model; `igb` needs version 8.
    pub fn is_supported(self) -> bool {
        let mut qemu = Command::new(super::PROGRAM);
        process::checked_output(qemu.args(["-device", "help"]), Duration::from_secs(30))
            .is_ok_and(|it| it.contains(&format!("name \"{}\"", self.device)))
    }

    pub fn disk_from_env() -> Option<Self> {
        Self::chosen(DISK_VARIABLE, &Self::DISKS).ok()?
    }

    pub fn nic_from_env() -> Option<Self> {
        Self::chosen(CARD_VARIABLE, &Self::CARDS).ok()?
    }

    pub fn from_env(role: &DeviceKind) -> Option<Self> {
        match role {
            DeviceKind::Disk(_) => Self::disk_from_env(),
            DeviceKind::Network { .. } => Self::nic_from_env(),
            _ => None,
        }
    }

    /// An error message if either environment variable is invalid.
    pub fn env_error() -> Option<String> {
        Self::chosen(DISK_VARIABLE, &Self::DISKS)
            .and(Self::chosen(CARD_VARIABLE, &Self::CARDS))
            .err()
    }

    fn chosen(variable: &str, models: &[Self]) -> Result<Option<Self>, String> {
        let find = |name: String| {
            let names: Vec<_> = models.iter().map(|it| it.name).collect();
            let found = models.iter().copied().find(|it| it.name == name);
            found.ok_or_else(|| format!("{variable} must be one of {}", names.join(", ")))
        };
        std::env::var(variable).ok().map(find).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(device: &Device, platform: Platform) -> String {
        let arguments = device.arguments(platform, 0, Path::new("/scratch"));
        let words = arguments.iter().map(|word| word.to_string_lossy());
        words.collect::<Vec<_>>().join(" ")
    }

    fn tap() -> Device {
        Device::network(
            "net0",
            NetBackend::Tap("tap3".to_string()),
            DEFAULT_MAC_ADDRESS,
        )
    }

    #[test]
    fn on_q35_each_device_has_a_port_from_which_it_can_be_unplugged() {
        let line = line(&tap(), Platform::Q35);
        assert!(line.contains("pcie-root-port,id=net0-port"), "{line}");
        assert!(
            line.contains("virtio-net-pci,id=net0,bus=net0-port"),
            "{line}"
        );
    }

    #[test]
    fn on_pc_devices_are_plainly_on_the_bus() {
        let line = line(&tap(), Platform::Pc);
        assert!(
            !line.contains("root-port") && line.contains("bus=pci.0"),
            "{line}"
        );
    }

    #[test]
    fn a_feature_bit_is_offered_or_withheld() {
        let device = tap()
            .with_feature("mrg_rxbuf", false)
            .with_feature("guest_uso4", true);
        let line = line(&device, Platform::Q35);
        assert!(line.contains("mrg_rxbuf=off,guest_uso4=on"), "{line}");
        let again = device.plug_arguments(Platform::Q35);
        assert_eq!(again["mrg_rxbuf"], false);
        assert_eq!(again["netdev"], "net0-backend");
        assert_eq!(again["bus"], "net0-port");
    }

    #[test]
    fn a_path_with_a_comma_stays_one_path() {
        let disk = Device::new("disk0", DeviceKind::Disk(PathBuf::from("/a,b.img")));
        assert!(line(&disk, Platform::Q35).contains("file.filename=/a,,b.img"));
    }

    #[test]
    fn a_console_comes_back_with_its_line() {
        let console = Device::new("console0", DeviceKind::Console);
        let text = line(&console, Platform::Q35);
        assert!(text.contains("path=/scratch/console0"), "{text}");
        let part = console.child_plug_arguments().unwrap();
        assert_eq!(part["chardev"], "console0-backend");
        assert_eq!(tap().child_plug_arguments(), None);
    }
}

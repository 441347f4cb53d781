//! Checks of the machine, each with a remedy for what is missing.
//!
//! The first screen and `selftest hardware` show them. A remedy uses the words of the firmware's setup, because the
//! reader has to find the setting there.

use super::Lookup;
use crate::clients::NetClients;
use crate::net::Network;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::limits::DISKS_MAX;
use rayos_base::network_port::{LinkMode, NicInfo};
use rayos_base::report::ByteSize;
use rayos_base::wall_clock::TimeSource;
use rayos_block::SubmitIo;
use rayos_ip::interface::AddressSource;
use rayos_ip::nics::NIC_COUNT;
use rayos_partition::{DiskContents, DiskState};

/// Below this, few Linux containers fit beside the kernel. A PC with 2 GiB reports a little less than 2 GiB.
const MEMORY_BYTES_MIN: u64 = 1536 << 20;
/// With this indentation, a remedy starts below the summary.
const SUMMARY_COLUMN: usize = 22;
/// The width of the narrowest screen, less one so that the cursor does not wrap.
const COLUMNS: usize = 79;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub(super) enum CheckResult {
        Passed => "ok",
        Skipped => "skip",
        Warning => "warn",
        Failed => "FAIL",
    }
}

pub(super) struct Check {
    pub name: String,
    pub result: CheckResult,
    pub summary: String,
    /// What the owner can do, in whole sentences. It is empty if there is nothing to do.
    pub remedy: String,
}

impl Check {
    pub(super) fn new(name: &str, result: CheckResult, summary: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            result,
            summary: summary.into(),
            remedy: String::new(),
        }
    }

    fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = self.result.name();
        writeln!(f, "{:15} {result:4}  {}", self.name, self.summary)?;

        let width = COLUMNS - SUMMARY_COLUMN;
        let mut rest = self.remedy.as_str();
        while !rest.is_empty() {
            let space = rest.get(..=width).and_then(|it| it.rfind(' '));
            let (line, after) = rest.split_at(space.unwrap_or(rest.len()));
            writeln!(f, "{:SUMMARY_COLUMN$}{line}", "")?;
            rest = after.trim_start();
        }
        Ok(())
    }
}

/// The state that changes while the machine runs. It is cheap to read, and the checks are repeated when it differs.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct MachineState {
    /// The disks other than the stick, as a bit for each index.
    disks: u64,
    ports: [Option<NicInfo>; NIC_COUNT],
    address: Option<IpAddr>,
    /// Whether the address comes from DHCP, is fixed, or is turned off.
    address_source: AddressSource,
    time_source: Option<TimeSource>,
    is_date_wrong: bool,
}

impl MachineState {
    pub(super) fn read(cx: &mut KernelContext) -> Self {
        let ports = core::array::from_fn(|index| Some(cx.machine.port(index)?.info()));

        let layouts = &cx.get::<Storage>().layouts;
        let stick = layouts.find_boot_volume(|_| true).map(|it| it.disk);
        let is_candidate = |disk: &usize| {
            Some(*disk) != stick && !matches!(layouts.state(*disk), DiskState::Absent)
        };
        let disks = (0..DISKS_MAX).filter(is_candidate);

        let network = cx.get::<Network>();
        let date = cx.get::<NetClients>().time.date(cx.now());
        Self {
            disks: disks.fold(0, |bits, disk| bits | 1 << disk),
            ports,
            address: network.stack().peer_network().map(|own| own.address),
            address_source: network.links.config.address,
            time_source: date.map(|it| it.source),
            is_date_wrong: date.is_none_or(|it| it.is_wrong),
        }
    }

    /// Whether a link, a lease or the date may still arrive without the owner's help.
    pub(super) fn is_waiting_for_network(&self) -> bool {
        let is_online = self.ports().next().is_some() && self.address_source != AddressSource::Off;
        is_online && (!self.has_link() || self.usable_address().is_none() || self.is_date_wrong)
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = &NicInfo> {
        self.ports.iter().flatten()
    }

    fn has_link(&self) -> bool {
        self.ports().any(|it| it.is_link_up)
    }

    /// The address, unless it is one that the node gave itself because no DHCP server answered (RFC 3927).
    fn usable_address(&self) -> Option<IpAddr> {
        let is_link_local =
            |address: &IpAddr| matches!(address, IpAddr::V4(it) if it.is_link_local());
        self.address.filter(|it| !is_link_local(it))
    }

    /// Runs the checks. A report for the public must not show the address.
    pub(super) fn checks(&self, cx: &KernelContext, shows_address: bool) -> Vec<Check> {
        Vec::from([
            self.check_disk(cx),
            self.check_link(cx),
            self.check_address(shows_address),
            self.check_date(cx),
            check_virtualization(cx),
            check_memory(cx),
        ])
    }

    fn check_disk(&self, cx: &KernelContext) -> Check {
        const NAME: &str = "disk";
        let storage = cx.get::<Storage>();
        let system_disk = storage.system_disk.layout().map(|it| it.pool.disk);
        let first = self.disks.lowest_one().map(|it| it as usize);
        let disk = system_disk.or(storage.install_target()).or(first);
        let Some((disk, facts)) = disk.and_then(|it| Some((it, storage.queues.facts(it)?))) else {
            return Check::new(NAME, CheckResult::Failed, "none found")
                .with_remedy(missing_disk_remedy(cx));
        };

        let size = ByteSize(facts.sectors.saturating_mul(SECTOR_BYTES as u64));
        let others = match self.disks.count_ones() {
            0 | 1 => String::new(),
            count => format!("; disk list shows {} more", count - 1),
        };
        let summary = |contents: &str| format!("{}: {size}, {contents}{others}", facts.name);
        let state = storage.layouts.state(disk);
        match state {
            DiskState::Known(
                DiskContents::Foreign { what } | DiskContents::Unpartitioned { what },
            ) => Check::new(NAME, CheckResult::Passed, summary(&format!("holds {what}"))),
            DiskState::Known(DiskContents::Unreadable(_) | DiskContents::Unsupported) => {
                Check::new(NAME, CheckResult::Failed, summary(state.name()))
                    .with_remedy("Use another disk. For the reason, type: storage status")
            }
            DiskState::Known(
                DiskContents::Locked { .. }
                | DiskContents::OtherVersion { .. }
                | DiskContents::Unencrypted,
            ) => Check::new(NAME, CheckResult::Warning, summary(state.name()))
                .with_remedy("It holds data of RayOS. For details, type: storage status"),
            DiskState::Known(DiskContents::Damaged(_)) => Check::new(
                NAME,
                CheckResult::Warning,
                summary("damaged partition table"),
            )
            .with_remedy("The disk may hold data that can be saved. Installing erases it."),
            _ => Check::new(NAME, CheckResult::Passed, summary(state.name())),
        }
    }

    fn check_link(&self, cx: &KernelContext) -> Check {
        const NAME: &str = "link";
        const ETHERNET_CLASS: [u8; 2] = [0x02, 0x00];
        const ADAPTER: &str = "a USB adapter with an RTL8153 or RTL8156 chip";
        if self.ports().next().is_none() {
            let devices = cx.devices();
            let undriven = devices
                .devices
                .iter()
                .find(|it| it.class.starts_with(&ETHERNET_CLASS));
            return match undriven {
                Some(it) => {
                    let summary = format!("the card {:04x}:{:04x} does not work", it.vendor, it.device);
                    Check::new(NAME, CheckResult::Failed, summary)
                        .with_remedy(format!("Plug in {ADAPTER}."))
                }
                None => Check::new(NAME, CheckResult::Failed, "no network card found").with_remedy(
                    format!("Enable \"Onboard LAN\" in the firmware's setup, or plug in {ADAPTER}. Wi-Fi cannot be used."),
                ),
            };
        }

        if !self.has_link() {
            let names = Vec::from_iter(self.ports().map(|it| it.name)).join(", ");
            return Check::new(NAME, CheckResult::Failed, format!("no link on {names}")).with_remedy(format!(
                "Connect a cable to your router or switch; any port of this PC will do. If one is connected, try another cable, or {ADAPTER}."
            ));
        }

        let linked = || self.ports().filter(|it| it.is_link_up);
        let describe = |port: &NicInfo| match port.link_mode {
            Some(mode) => format!("{}: {mode}", port.name),
            None => format!("{}: up", port.name),
        };
        let summary = Vec::from_iter(linked().map(describe)).join("; ");
        if linked().any(|it| it.link_mode.is_some_and(LinkMode::is_degraded)) {
            return Check::new(NAME, CheckResult::Warning, summary).with_remedy(
                "That is very slow. Try another cable, or another port of the switch.",
            );
        }
        Check::new(NAME, CheckResult::Passed, summary)
    }

    fn check_address(&self, shows_address: bool) -> Check {
        const NAME: &str = "address";
        match self.usable_address() {
            Some(address) if shows_address => {
                Check::new(NAME, CheckResult::Passed, address.to_string())
            }
            Some(_) => Check::new(NAME, CheckResult::Passed, "assigned"),
            None if self.address_source == AddressSource::Off => {
                Check::new(NAME, CheckResult::Skipped, "turned off by ip=off")
            }
            None if !self.has_link() => Check::new(NAME, CheckResult::Skipped, "needs a link"),
            None => Check::new(NAME, CheckResult::Failed, "no DHCP server has answered yet").with_remedy(
                "Connect this PC to the network of your router, and turn on the router's DHCP server. If other devices get an address from this cable, plug in a USB network adapter. For a fixed address, set ip=, gateway= and dns= in rayos.cfg on the stick.",
            ),
        }
    }

    fn check_date(&self, cx: &KernelContext) -> Check {
        const NAME: &str = "date";
        let time = cx.clock.at(cx.now()).map(|it| it.text());
        let day = time.as_deref().and_then(|it| it.split('T').next());
        let day = day.unwrap_or("unknown");
        if self.is_date_wrong {
            return Check::new(NAME, CheckResult::Failed, format!("{day}, so downloads will fail")).with_remedy(
                "A time server corrects it once this PC reaches the internet. To set it yourself, see: help date",
            );
        }

        let source = match self.time_source {
            Some(TimeSource::Ntp(_)) => "from a time server",
            Some(TimeSource::Cluster) => "from the cluster",
            Some(TimeSource::Admin) => "set by hand",
            Some(TimeSource::Rtc) | None => "from the PC's own clock",
        };
        Check::new(NAME, CheckResult::Passed, format!("{day}, {source}"))
    }
}

fn missing_disk_remedy(cx: &KernelContext) -> String {
    let mut remedy = String::new();
    if let Some(cause) = cx.devices().missing_disk_remedy() {
        remedy = format!("Likely cause: {cause}. ");
    }
    remedy
        + "In the firmware's setup, enable the disk, set \"SATA Mode\" or \"SATA Operation\" to AHCI instead of RAID, and disable \"VMD\". If the setup lists no disk either, add an NVMe or SATA disk."
}

fn check_virtualization(cx: &KernelContext) -> Check {
    const NAME: &str = "virtualization";
    let (extension, setting) = if cx.cpu().vendor.as_str() == "AuthenticAMD" {
        ("AMD-V", "\"SVM Mode\"")
    } else {
        ("VT-x", "\"Intel Virtualization Technology\"")
    };
    if cx.machine.check_virtualization().is_ok() {
        return Check::new(NAME, CheckResult::Passed, extension);
    }

    let summary = format!("no {extension}, so Linux containers cannot run");
    Check::new(NAME, CheckResult::Failed, summary).with_remedy(format!(
        "Enable {setting} in the firmware's setup; look under Advanced, CPU or Security. Then switch the PC off and on."
    ))
}

fn check_memory(cx: &KernelContext) -> Check {
    const NAME: &str = "memory";
    let bytes = cx.memory().total_bytes;
    let size = ByteSize(bytes);
    if bytes >= MEMORY_BYTES_MIN {
        return Check::new(NAME, CheckResult::Passed, size.to_string());
    }

    let summary = format!("{size}, enough for only a few containers");
    Check::new(NAME, CheckResult::Warning, summary).with_remedy(
        "Add memory, or lower \"UMA Frame Buffer Size\" or \"DVMT Pre-Allocated\" in the firmware's setup.",
    )
}

//! The boot settings: `key=value` pairs from the command line or `rayos.cfg`.
//!
//! An unknown key or invalid value is never fatal. It is recorded as a problem, which is shown at boot and by `status`.

use crate::cmdline::limits::{
    ALERT_SETTINGS_MAX, CONFIG_PROBLEMS_MAX, HOST_NAMES_MAX, NATIVE_PROGRAMS_MAX,
};
use capacity::CapacitySettings;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use foresight::{ForesightSettings, ReservePolicy, StrategySet};
use rayos_base::digest::Digest;
use rayos_base::evidence::ThreatMode;
use rayos_base::fixed::{Text, Vec};
use rayos_base::input::Keymap;
use rayos_base::last_panic::LastPanic;
use rayos_base::limits::COMMAND_LINE_MAX;
use rayos_base::log::LogFilter;
use rayos_base::machine::DebugAction;
use rayos_base::membership::{self, Membership};
use rayos_base::memory_settings::{self, CompressionLevel, MemorySettings, parse_overcommit};
use rayos_base::mmio_location::MmioLocation;
use rayos_base::time::Instant;
use rayos_base::token::{self, Secret, Token};
use rayos_base::wall_time::WallTime;
use rayos_dhcp::limits::LEASE_ADDRESSES_MAX;
use rayos_dns::limits::DNS_NAME_MAX;
use rayos_ip::interface::{AddressSource, HostName};
use rayos_ip::uplink::UplinkChoice;
use rayos_monitoring::alert::rule::{AlertRule, RuleLine};
use rayos_ntp::{NtpKey, TimeServers};
use rayos_socket::address::is_host_address;
use rayos_ssh::Fingerprint;
use values::TestServiceSet;

pub mod capacity;
pub(crate) mod foresight;
pub mod limits;
#[cfg(test)]
mod tests;
pub mod values;

use values::*;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const URL_BYTES_MAX: usize = 256;
const SSH_KEY_SETTINGS_MAX: usize = 8;
const MMIO_SETTINGS_MAX: usize = 16;
const SYSLOG_BYTES_MAX: usize = 160;

named_enum! {
    /// The action taken after a panic.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum OnPanic {
        Reboot => "reboot",
        Halt => "halt",
    }
}

named_enum! {
    /// The shell protocol on the serial line: interactive for people, framed for programs.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ShellMode {
        Interactive => "interactive",
        Framed => "framed",
        FramedJson => "framed-json",
    }
}

pub type HostNames = Vec<Text<DNS_NAME_MAX>, HOST_NAMES_MAX>;

/// Which `rayos.toml` on the boot partition configures a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FirstBootFile {
    Any,
    /// Only the one with this SHA-256, so that a signature or measurement of the settings covers the file.
    Pinned(Digest),
}

impl FirstBootFile {
    fn parse(value: &str) -> Result<Self, &'static str> {
        match value {
            "stick" => Ok(Self::Any),
            _ => parse_digest(value)
                .map(Self::Pinned)
                .or(Err("must be stick or a SHA-256")),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Config {
    /// Whether the `debug` command is allowed to crash the kernel on purpose.
    pub is_debug: bool,
    pub on_panic: OnPanic,
    /// Whether to use the chipset's watchdog on a real machine.
    pub has_watchdog: bool,
    pub is_boot_verbose: bool,
    /// A failure to cause on purpose before memory is set up.
    pub boot_failure: Option<DebugAction>,
    /// Whether to use one core and no device interrupts.
    pub is_safe: bool,
    pub keymap: Keymap,
    pub memory: MemorySettings,
    pub capacities: CapacitySettings,
    pub shell: ShellMode,
    pub log_levels: LogFilter,
    pub uplink: UplinkChoice,
    pub ip: AddressSource,
    /// The default gateway, used with a static address.
    pub gateway: Option<Ipv4Addr>,
    /// Name servers queried before those from DHCP.
    pub dns: Vec<IpAddr, LEASE_ADDRESSES_MAX>,
    /// The host name that the DNS servers' certificates must contain. If it is set, DNS queries are sent only over TLS.
    pub dns_tls: Option<Text<DNS_NAME_MAX>>,
    pub has_mdns: bool,
    pub time_servers: TimeServers,
    /// If set, only NTP responses authenticated with this key set the clock.
    pub time_key: Option<NtpKey>,
    /// Benchmark services enabled at boot.
    pub services: TestServiceSet,
    /// The token required for changes over HTTP; if `None`, no changes are allowed.
    pub token: Option<Token>,
    /// Host names under which reverse proxies serve the web page.
    pub hosts: HostNames,
    /// Whether HTTP clients may read without the token.
    pub is_api_open: bool,
    /// Whether to use a TPM, if present.
    pub is_tpm_used: bool,
    /// The TPM owner's password; without it, nothing is stored in the TPM.
    pub tpm_owner: Option<Secret>,
    /// The secret that protects container data on disk, in place of a key in the TPM.
    pub disk_key: Option<Secret>,
    /// Keys that may log in by SSH.
    pub ssh_keys: Vec<Fingerprint, SSH_KEY_SETTINGS_MAX>,
    pub cluster: Membership,
    /// The most data that the store may hold; `None` derives it from the memory and the disk.
    pub store_bytes: Option<u64>,
    is_store_open: bool,
    /// The store's password. An invalid password is kept as an error, so that the store rejects all clients.
    store_password: Option<Result<Secret, &'static str>>,
    /// Alert rules in addition to the built-in ones.
    pub alerts: Vec<RuleLine, ALERT_SETTINGS_MAX>,
    /// The syslog server, and the log levels sent to it.
    pub syslog: Option<Text<SYSLOG_BYTES_MAX>>,
    /// The OpenTelemetry collector that gets spans.
    pub otlp: Option<Text<URL_BYTES_MAX>>,
    /// The SHA-256 of the compiler that is trusted to generate machine code for the kernel.
    pub compiler: Option<Digest>,
    /// The SHA-256 of the installed runtime of Linux containers.
    pub linux_runtime: Option<Digest>,
    pub compile_service: Option<CompileService>,
    /// Whether other nodes with the same compiler are trusted to supply machine code. `None` leaves it to the notary.
    pub accepts_peer_code: Option<bool>,
    pub update_key: Option<[u8; 32]>,
    pub first_boot: Option<FirstBootFile>,
    /// The digests of the precompiled programs that containers may run.
    pub native: Vec<Digest, NATIVE_PROGRAMS_MAX>,
    pub threat: ThreatMode,
    /// The host name reported to DHCP servers and the hypervisor.
    pub name: Option<HostName>,
    /// Whether further settings are read from a cloud-init NoCloud disk.
    pub is_cloud: bool,
    /// Whether the virtio console serves the QEMU guest agent instead of a shell.
    pub has_agent: bool,
    pub mmio: Vec<MmioLocation, MMIO_SETTINGS_MAX>,
    /// The optimisation level; see the `optimize` command.
    pub optimize: u8,
    pub foresight: ForesightSettings,
    /// Whether measurements are collected for the history and for alerts.
    pub is_observed: bool,
    /// Whether all requests are also traced and all cores are continuously profiled.
    pub is_observed_fully: bool,
    pub problems: Vec<ConfigProblem, CONFIG_PROBLEMS_MAX>,
    /// Number of problems that did not fit in `problems`.
    pub problems_dropped: u64,
}

/// An invalid setting and the reason why it was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    pub word: Text<48>,
    pub reason: &'static str,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            is_debug: false,
            on_panic: OnPanic::Reboot,
            has_watchdog: true,
            is_boot_verbose: false,
            boot_failure: None,
            is_safe: false,
            keymap: Keymap::Us,
            memory: MemorySettings::DEFAULT,
            capacities: CapacitySettings::default(),
            shell: ShellMode::Interactive,
            log_levels: LogFilter::new(),
            uplink: UplinkChoice::Auto,
            ip: AddressSource::Dhcp,
            gateway: None,
            dns: Vec::new(),
            dns_tls: None,
            has_mdns: true,
            time_servers: None,
            time_key: None,
            services: TestServiceSet::NONE,
            token: None,
            hosts: Vec::new(),
            is_api_open: false,
            is_tpm_used: true,
            tpm_owner: None,
            disk_key: None,
            ssh_keys: Vec::new(),
            cluster: Membership::NONE,
            store_bytes: None,
            is_store_open: false,
            store_password: None,
            alerts: Vec::new(),
            syslog: None,
            otlp: None,
            compiler: None,
            linux_runtime: None,
            compile_service: None,
            accepts_peer_code: None,
            update_key: None,
            first_boot: None,
            native: Vec::new(),
            threat: ThreatMode::Alert,
            name: None,
            is_cloud: false,
            has_agent: false,
            mmio: Vec::new(),
            optimize: 1,
            foresight: ForesightSettings::DEFAULT,
            is_observed: true,
            is_observed_fully: false,
            problems: Vec::new(),
            problems_dropped: 0,
        }
    }
}

impl Config {
    /// Parses whitespace-separated settings; `#` starts a line comment.
    pub fn parse(text: &str) -> Self {
        let mut config = Self::default();
        for line in text.lines() {
            let line = line.split('#').next().unwrap_or_default();
            line.split_whitespace()
                .for_each(|word| config.apply_setting(word));
        }
        config
    }

    /// Applies one `key=value` setting.
    pub fn apply_setting(&mut self, word: &str) {
        let result = match word.split_once('=') {
            Some((key, value)) => self.set(key, value),
            None => Err("not a key=value setting"),
        };
        if let Err(reason) = result {
            let word = token::redacted(word);
            if self.problems.push(ConfigProblem { word, reason }).is_err() {
                self.problems_dropped += 1;
            }
        }
    }

    /// Returns the password that Redis clients must give, or `None` if they need none. An error gives the reason why
    /// all clients are refused.
    pub fn store_password(&self) -> Result<Option<&Secret>, &'static str> {
        match (&self.store_password, &self.token) {
            (Some(Ok(password)), Some(token)) if password == token => {
                Err("store-password must differ from token")
            }
            (Some(Ok(password)), _) => Ok(Some(password)),
            (Some(Err(_)), _) => Err("store-password is invalid; see status"),
            // Refuse clients even with `store=open`, because a node with a token is not meant to be open.
            (None, Some(_)) => {
                Err("the API token does not open the store; boot with store-password=SECRET")
            }
            (None, None) if self.is_store_open => Ok(None),
            (None, None) => Err("boot with store-password=SECRET, or with store=open"),
        }
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "debug" => self.is_debug = parse_switch(value)?,
            "panic" => self.on_panic = OnPanic::parse(value).ok_or("must be reboot or halt")?,
            "watchdog" => self.has_watchdog = parse_on_off(value)?,
            "boot" => self.is_boot_verbose = parse_boot(value)?,
            "debug-boot" => self.boot_failure = Some(parse_boot_failure(value)?),
            "safe" => self.is_safe = parse_switch(value)?,
            "foresight" => self.foresight.is_on = parse_on_off(value)?,
            "reserve" => self.foresight.reserve = ReservePolicy::parse(value)?,
            "recover" => self.foresight.automatic = StrategySet::parse(value)?,
            "keymap" => self.keymap = parse_keymap(value)?,
            "heap" => self.memory.heap_bytes = Some(memory_settings::parse_heap_size(value)?),
            "heap-debug" => self.memory.heap_debug = memory_settings::parse_heap_debug(value)?,
            "compress" => self.memory.compression = CompressionLevel::parse(value)?,
            "overcommit" => self.memory.overcommit_percent = parse_overcommit(value)?,
            "limit" => self.capacities.set(value)?,
            "shell" => {
                self.shell =
                    ShellMode::parse(value).ok_or("must be interactive, framed or framed-json")?
            }
            "services" => self.services = TestServiceSet::parse(value)?,
            "log" => self.log_levels = LogFilter::parse(value)?,
            "uplink" => self.uplink = parse_uplink(value)?,
            "ip" => self.ip = parse_address_source(value)?,
            "gateway" => self.gateway = parse_gateway(value)?,
            "dns" => self.dns = parse_name_servers(value)?,
            "dns-tls" => self.dns_tls = parse_server_name(value)?,
            "mdns" => self.has_mdns = parse_on_off(value)?,
            "ntp-key" => self.time_key = Some(NtpKey::parse(value)?),
            "api" => self.is_api_open = parse_api(value)?,
            "hosts" => self.hosts = parse_hosts(value)?,
            "ntp" => self.time_servers = parse_time_servers(value)?,
            "token" => self.token = Some(Token::parse(value)?),
            "node" => self.cluster.node = Some(membership::parse_node_id(value)?),
            "cluster-key" => self.cluster.key = Some(membership::parse_cluster_key(value)?),
            "peers" => self.cluster.peers = membership::parse_peers(value)?,
            "region" => self.cluster.region = Some(membership::parse_region(value)?),
            "link" => self.cluster.link_mbit_per_s = Some(membership::parse_link_speed(value)?),
            "founders" => {
                self.cluster.bootstrap_nodes = Some(membership::parse_bootstrap_nodes(value)?)
            }
            "store" => self.is_store_open = parse_store(value)?,
            "store-memory" => self.store_bytes = Some(parse_store_memory(value)?),
            "store-password" => {
                let password = Secret::parse(value);
                self.store_password = Some(password.clone());
                password?;
            }
            "alert" => self.add_alert(value)?,
            "syslog" => self.syslog = Some(parse_syslog(value)?),
            "otlp" => self.otlp = Some(parse_url(value)?),
            "update-key" => self.update_key = Some(parse_digest(value)?),
            "config" => self.first_boot = Some(FirstBootFile::parse(value)?),
            "compiler" => self.compiler = Some(parse_digest(value)?),
            "linux-runtime" => self.linux_runtime = Some(parse_digest(value)?),
            "compile-service" => self.compile_service = Some(CompileService::parse(value)?),
            "peer-code" => self.accepts_peer_code = Some(parse_on_off(value)?),
            "native" => self.native = parse_digests(value)?,
            "optimize" => self.optimize = parse_level(value)?,
            "observe" => self.set_observed(value)?,
            "name" => self.name = Some(parse_name(value)?),
            "cloud" => self.is_cloud = parse_cloud(value)?,
            "agent" => self.has_agent = parse_on_off(value)?,
            "threat" => self.threat = ThreatMode::parse(value)?,
            "tpm" => self.is_tpm_used = parse_on_off(value)?,
            "disk-key" => self.disk_key = Some(Secret::parse(value)?),
            "ssh-key" => self.add_ssh_key(value)?,
            "tpm-owner" => self.tpm_owner = Some(Secret::parse_external(value)?),
            "virtio_mmio.device" => self.add_mmio(value)?,
            _ => return Err("unknown key"),
        }
        Ok(())
    }

    fn set_observed(&mut self, value: &str) -> Result<(), &'static str> {
        (self.is_observed, self.is_observed_fully) = match value {
            "on" => (true, false),
            "full" => (true, true),
            "off" => (false, false),
            _ => return Err("must be on, full or off"),
        };
        Ok(())
    }

    fn add_ssh_key(&mut self, value: &str) -> Result<(), &'static str> {
        let added = self.ssh_keys.push(Fingerprint::parse(value)?);
        added.map_err(|_| "at most 8 keys can be set; add others in the shell")
    }

    fn add_mmio(&mut self, value: &str) -> Result<(), &'static str> {
        let device = MmioLocation::parse(value)?;
        if self.mmio.iter().any(|it| it.address == device.address) {
            return Err("duplicate address");
        }
        let added = self.mmio.push(device);
        added.map_err(|_| "at most 16 devices can be named")
    }

    fn add_alert(&mut self, value: &str) -> Result<(), &'static str> {
        let added = self.alerts.push(AlertRule::parse(value)?.to_line());
        added.map_err(|_| "at most 8 alerts can be set; add others in the shell")
    }
}

/// A server that compiles programs, and the public key of its signatures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompileService {
    pub address: SocketAddr,
    pub key: [u8; 32],
}

impl CompileService {
    fn parse(value: &str) -> Result<Self, &'static str> {
        const INVALID: &str = "must be ADDRESS:PORT,KEY with a key of 64 hexadecimal digits";
        let (address, key) = value.split_once(',').ok_or(INVALID)?;
        Ok(Self {
            address: address.parse().or(Err(INVALID))?,
            key: parse_digest(key).or(Err(INVALID))?,
        })
    }
}

/// Information collected during boot.
#[derive(Clone, Debug)]
pub struct BootView {
    /// The boot method: `pvh`, `bios`, `uefi` or `simulated`.
    pub path: &'static str,
    /// The command line, with secrets redacted.
    pub command_line: Text<COMMAND_LINE_MAX>,
    pub config: Config,
    /// The boot loader is signed, and accepts no other settings.
    pub is_config_signed: bool,
    /// Width, height and bytes per pixel.
    pub framebuffer: Option<(usize, usize, usize)>,
    /// A reading of the real-time clock, and when it was taken.
    pub rtc: Option<(Instant, WallTime)>,
    /// The real-time clock's century register, from the ACPI tables.
    pub rtc_century: Option<u8>,
    /// Any earlier date is wrong, because this kernel did not exist then.
    pub earliest_time: WallTime,
    /// The panic that ended the previous boot, if any.
    pub last_panic: Option<LastPanic>,
    /// Whether the chipset says that its watchdog ended the previous boot.
    pub was_reset_by_watchdog: bool,
    /// Devices and services that are missing, each with the reason.
    pub missing: Vec<(&'static str, &'static str), 16>,
}

impl BootView {
    /// The entries of `missing` that deserve a warning. A server needs no local console, and `tpm=off` is a choice.
    pub fn faults(&self) -> impl Iterator<Item = &(&'static str, &'static str)> {
        self.missing.iter().filter(|(what, _)| match *what {
            "keyboard" | "serial line" => false,
            "screen" => self.framebuffer.is_some(),
            "tpm" => self.config.is_tpm_used,
            _ => true,
        })
    }
}

//! A guest that forwards frames between two network namespaces.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use xtask::deadline::Deadline;
use xtask::namespace::Namespace;
use xtask::qemu::devices::{Device, NetBackend};
use xtask::qemu::{Boot, QemuConfig};
use xtask::{linux, process};

use crate::guest::Guest;
use crate::net::linux_guest::{READY_MARKER, linux_with_servers};

pub const TIMEOUT: Duration = Duration::from_secs(30);
const RULES: u32 = 2048;
/// The offloads to disable, so that frames arrive as they would from a wire. With offloads, XDP would forward frames
/// with incomplete checksums.
const DISABLED_OFFLOADS: [&str; 5] = [
    "guest_csum",
    "guest_tso4",
    "guest_tso6",
    "guest_ecn",
    "guest_ufo",
];

/// Redirects every frame to the other card without parsing it, which is the cheapest possible XDP forwarding.
const XDP_PROGRAM: &str = r#"
.section xdp,"ax",@progbits
.globl cross
.type cross,@function
cross:
    r1 = *(u32 *)(r1 + 12)  # the card's index, 2 or 3
    r1 ^= 1
    r2 = 0
    call 23                 # bpf_redirect
    exit
.size cross, 40
"#;

const LINUX_SETUP: &str = "mkdir /sys; mount -t sysfs none /sys; ip link set eth1 up
set -e
case $way in
Bridge)
    brctl addbr br0; brctl addif br0 eth0; brctl addif br0 eth1; ip link set br0 up
    while grep -qv 3 /sys/class/net/br0/brif/*/state; do usleep 100000; done;;
Flowtable)
    ip addr add 10.1.0.1/24 dev eth1; ip route add 10.9.0.0/16 via 10.1.0.2
    echo 1 > /proc/sys/net/ipv4/ip_forward; /usr/sbin/nft -f /rules;;
Xdp)
    for card in eth0 eth1; do /usr/sbin/ip link set $card promisc on xdpdrv obj /cross.o sec xdp; done;;
esac";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardingMode {
    Switch,
    SwitchWithRules,
    OwnCore,
    Limit,
    Bridge,
    Flowtable,
    Xdp,
}

impl ForwardingMode {
    pub const ALL: [ForwardingMode; 7] = [
        ForwardingMode::Switch,
        ForwardingMode::SwitchWithRules,
        ForwardingMode::OwnCore,
        ForwardingMode::Limit,
        ForwardingMode::Bridge,
        ForwardingMode::Flowtable,
        ForwardingMode::Xdp,
    ];
    pub const LINUX: [ForwardingMode; 3] = [
        ForwardingMode::Bridge,
        ForwardingMode::Flowtable,
        ForwardingMode::Xdp,
    ];

    pub fn name(self) -> &'static str {
        [
            "RayOS",
            "RayOS, 2048 rules",
            "RayOS, on a core of its own",
            "the limit",
            "Linux bridge",
            "Linux flowtable, 2048 rules",
            "Linux XDP",
        ][self as usize]
    }
}

/// Returns the source and port of each deny rule. None of the rules matches the test traffic.
fn rules() -> impl Iterator<Item = (String, u32)> {
    (0..RULES).map(|rule| (format!("172.16.{}.{}", rule / 256, rule % 256), 1000 + rule))
}

pub fn prepare_linux() -> anyhow::Result<linux::Guest> {
    let modules = [linux::SWITCH_MODULES, linux::FLOWTABLE_MODULES].concat();
    let commands = format!(
        "{}\n{LINUX_SETUP}\necho {READY_MARKER}\nexec sleep 1000000",
        linux::insmod_script(&modules)
    );
    linux_with_servers(
        "forward",
        &["/usr/sbin/ip", "/usr/sbin/nft"],
        &commands,
        |root| {
            let rules: String = rules()
                .map(|(from, port)| format!("ip saddr {from} udp dport {port} drop\n"))
                .collect();
            let table = format!(
                "table ip t {{
                flowtable f {{ hook ingress priority 0; devices = {{ eth0, eth1 }}; }}
                chain c {{ type filter hook forward priority 0; \n{rules} flow add @f; }}
            }}\n"
            );
            fs::write(root.join("rules"), table)?;
            assemble(&root.join("cross.o"))?;
            linux::copy_modules(root, &linux::kernel_version().unwrap_or_default(), &modules)
        },
    )
}

fn assemble(object: &Path) -> anyhow::Result<()> {
    let mut assembler = Command::new("llvm-mc");
    assembler
        .args(["-triple=bpfel", "-filetype=obj", "-o"])
        .arg(object);
    let output = process::output_with_input(
        &mut assembler,
        XDP_PROGRAM.as_bytes(),
        Deadline::after(TIMEOUT),
    )?;
    ensure!(
        output.success,
        "the XDP program does not assemble: {}",
        output.stderr
    );
    Ok(())
}

/// Boots RayOS and uploads all rules as one file, because each `firewall add` would store the whole list again.
fn boot_with_rules(config: QemuConfig, side: &Namespace) -> anyhow::Result<Guest> {
    const TOKEN: &str = "forwarding-benchmark";
    let guest = Guest::boot_rayos(config.setting(&format!("ip=192.0.2.1/24 token={TOKEN}")))?;
    let rules = Vec::from_iter(rules().map(|it| format!("deny udp from {} port {}", it.0, it.1)));
    let file = format!("version = 1\n[firewall]\nrules = {rules:?}\n");
    side.run_ip("addr add 192.0.2.2/24 dev tap0")?;
    let mut curl = side.command("curl")?;
    curl.args(["-fsS", "--noproxy", "*", "--oauth2-bearer", TOKEN])
        .args(["-X", "PUT", "--data-binary", "@-"])
        .arg("http://192.0.2.1/api/v1/config/apply/-");
    let output = process::output_with_input(&mut curl, file.as_bytes(), Deadline::after(TIMEOUT))?;
    ensure!(output.success, "cannot apply the rules: {}", output.stderr);
    side.run_ip("addr del 192.0.2.2/24 dev tap0")?;
    Ok(guest)
}

pub struct Forwarder {
    /// The guest, which is paused except while it is being measured.
    pub guest: Guest,
    /// The namespaces of the sender (10.0.0.2) and the receiver (all of 10.9.0.0/16).
    pub sides: [Namespace; 2],
}

impl Forwarder {
    pub fn boot(way: ForwardingMode, linux: &linux::Guest) -> anyhow::Result<Forwarder> {
        let sides = [Namespace::new()?, Namespace::new()?];
        let mut config = QemuConfig::new(Boot::Pvh)
            .cores(if way == ForwardingMode::OwnCore { 2 } else { 1 })
            .in_namespace(sides[0].proc_path());
        for card in 0..2 {
            let tap = format!("tap{card}");
            let name = format!("net{card}");
            let address = format!("52:54:00:00:00:0{card}");
            let device = if way == ForwardingMode::OwnCore {
                sides[0].add_tap_with(&tap, "multi_queue")?;
                Device::network(&name, NetBackend::QueuedTap(tap, 2), &address)
                    .with_property("mq")
                    .with_property("rss")
            } else {
                sides[0].add_tap(&tap)?;
                Device::network(&name, NetBackend::Tap(tap), &address)
            };
            config = config.with_device(
                DISABLED_OFFLOADS
                    .iter()
                    .fold(device, |it, name| it.with_feature(name, false)),
            );
        }

        let mut guest = if ForwardingMode::LINUX.contains(&way) {
            let config = config.setting(&format!("net.ifnames=0 address=10.0.0.1/24 way={way:?}"));
            Guest::boot_linux(config, &linux.kernel, &linux.initramfs, READY_MARKER)?
        } else {
            let mut guest = match way {
                ForwardingMode::SwitchWithRules => boot_with_rules(config, &sides[0])?,
                _ => Guest::boot_rayos(config.setting("ip=off"))?,
            };
            let direct = if way == ForwardingMode::Limit {
                "--direct"
            } else {
                ""
            };
            guest.run_rayos(
                &format!("network create n --uplink eth0 --uplink eth1 {direct}"),
                TIMEOUT,
            )?;
            if way == ForwardingMode::OwnCore {
                guest.run_rayos("netio dedicate 1", TIMEOUT)?;
            }
            guest
        };
        guest.pause()?;

        sides[0].move_link("tap1", &sides[1])?;
        sides[1].run_ip("route add local 10.9.0.0/16 dev lo")?;
        for (own, side) in sides.iter().enumerate() {
            let next = match way {
                ForwardingMode::Flowtable => format!("52:54:00:00:00:0{own}"),
                _ => format!("02:00:00:00:00:0{}", 1 - own),
            };

            side.run_ip(&format!("link set tap{own} address 02:00:00:00:00:0{own}"))?;
            side.run_ip(&format!("addr add 10.{own}.0.2/24 dev tap{own}"))?;
            side.run_ip(&format!(
                "neigh add 10.{own}.0.1 lladdr {next} dev tap{own}"
            ))?;
            side.run_ip(&format!("route add default via 10.{own}.0.1"))?;
        }
        Ok(Forwarder { guest, sides })
    }
}

//! Linux hosts behind two nodes: a bridge, VXLAN, NAT, a VLAN trunk, a spanning tree.
//!
//! Node `a` has the taps `a0` to `a3`: `a0` connects to the lab, `a1` and `a2` to node `b`, and `a3` to the host behind
//! the node.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{BRIDGE, HOST, Lab};
use rayos_tests::{form, poll};
use xtask::deadline::Deadline;
use xtask::linux;
use xtask::qemu::devices::{Device, NetBackend};
use xtask::qemu::{Boot, BootSource, Machine, QemuConfig};
use xtask_bench::linux_with_servers;

const WITHIN: Duration = Duration::from_secs(180);
const PAGE_LINES: u32 = 30_000;

/// A node, the Linux host behind that node, and the host's servers.
struct Side {
    node: Guest,
    host: Lab,
    tap: String,
    _servers: [Server; 2],
}

fn page() -> String {
    (1..=PAGE_LINES).map(|line| format!("{line}\n")).collect()
}

fn run(lab: &Lab, line: &str) -> anyhow::Result<String> {
    lab.run("sh", &["-ec", line])
}

fn serve(lab: &Lab) -> anyhow::Result<[Server; 2]> {
    let root = lab.scratch_dir().path();
    std::fs::write(root.join("page"), page())?;
    let web = Server::start(
        lab,
        "web",
        "busybox",
        ["httpd", "-f", "-p", "8080", "-h", &root.to_string_lossy()],
    )?;
    Ok([web, Server::start(lab, "iperf3", "iperf3", ["-s"])?])
}

impl Side {
    fn boot(lab: &Lab, name: char, number: u8) -> anyhow::Result<Side> {
        let mut config = QemuConfig::new(Boot::Pvh).cores(1);
        for card in 0..4 {
            let tap = format!("{name}{card}");
            lab.namespace().add_tap(&tap)?;
            let mut device = Device::network(
                &format!("net{card}"),
                NetBackend::Tap(tap),
                &format!("52:54:00:00:0{name}:0{card}"),
            );
            // Without offloads, the node has to segment and compute checksums itself, and the host verifies them.
            if (name, card) == ('b', 3) {
                device = device
                    .with_feature("csum", false)
                    .with_feature("guest_csum", false);
            }
            config = config.with_device(device);
        }

        let config = config.in_namespace(lab.namespace().proc_path());
        let node =
            Guest::boot_plain(&config.setting(&format!("ip=10.77.0.{number}/24 gateway={HOST}")))?;

        let host = Lab::new()?;
        let tap = format!("{name}3");
        lab.namespace().move_link(&tap, host.namespace())?;
        run(lab, &format!("ip link set {name}0 master {BRIDGE}"))?;
        run(&host, &format!("ip link del {BRIDGE}"))?;
        Ok(Side {
            node,
            _servers: serve(&host)?,
            host,
            tap,
        })
    }

    /// Puts the host into a new network `n`.
    fn join(&mut self, options: &str, address: &str, mtu: u16) -> anyhow::Result<()> {
        self.node.try_run("network delete n")?;
        self.node
            .run(&format!("network create n --uplink eth3 {options}"))?;
        let tap = &self.tap;
        run(&self.host, &format!("ip addr flush {tap}; ip link set {tap} mtu {mtu}; ip addr add {address}/24 dev {tap}")).map(drop)
    }

    fn ping(&self, address: &str) -> anyhow::Result<()> {
        self.retry(&format!("busybox ping -c 1 -W 1 {address}"))
    }

    fn retry(&self, line: &str) -> anyhow::Result<()> {
        poll::until(line, WITHIN, || Ok(run(&self.host, line).ok().map(drop)))
    }

    fn reach(&self, address: &str) -> anyhow::Result<()> {
        self.ping(address)?;
        let fetched = run(
            &self.host,
            &format!(
                "curl -sS --noproxy '*' --retry 9 --retry-connrefused http://{address}:8080/page"
            ),
        )?;
        ensure!(fetched == page(), "{address} sends another page");
        // The iperf3 server reopens its listening socket after each client.
        self.retry(&format!("iperf3 -c {address} -n 1M --bidir"))
    }
}

fn bridge(_: &Lab, [a, b]: &mut [Side; 2]) -> anyhow::Result<()> {
    a.join("--uplink eth0", "10.1.0.1", 1500)?;
    b.join("--uplink eth0", "10.1.0.2", 1500)?;
    a.reach("10.1.0.2")?;
    b.reach("10.1.0.1")?;
    let copied = a.node.run("netio")?.number("data path", "copied_bytes")?;
    ensure!(
        copied < 20_000,
        "{copied} bytes were copied, more than broadcasts explain"
    );
    let bench = a.node.run("netio bench")?;
    ensure!(
        bench.number("per packet", "copied_bytes")? == 0
            && bench.number("per packet", "parse_ns")? > 0
    );
    let offloads = b.node.run("netio offloads | where offload=TSO")?;
    ensure!(offloads.column("offloads", "used")? == [true, true, true, false]);
    for state in ["on", "off"] {
        a.node.run(&format!("netio poll eth3 {state}"))?;
        a.ping("10.1.0.2")?;
    }
    Ok(())
}

fn vxlan(lab: &Lab, [a, b]: &mut [Side; 2]) -> anyhow::Result<()> {
    run(
        lab,
        &format!(
            "ip link add vx0 type vxlan id 42 dstport 4789 dev {BRIDGE}; ip addr add 10.2.0.9/24 dev vx0; ip link set vx0 up"
        ),
    )?;
    for (side, address, other) in [
        (&mut *a, "10.2.0.1", "10.77.0.3"),
        (b, "10.2.0.2", "10.77.0.2"),
    ] {
        side.join("--overlay 42", address, 1450)?;
        side.node.run(&format!("network peers add n {other}"))?;
        side.node.run(&format!("network peers add n {HOST}"))?;
        side.reach("10.2.0.9")?;
    }
    a.reach("10.2.0.2")
}

fn nat(lab: &Lab, [a, b]: &mut [Side; 2]) -> anyhow::Result<()> {
    for side in [&mut *a, &mut *b] {
        side.join("--nat", "10.88.0.2", 1500)?;
        side.node.run("network mirror n on")?;
        let output = run(
            &side.host,
            &format!(
                "busybox udhcpc -i {} -nqf -t30 -s /bin/true -x hostname:box 2>&1",
                side.tap
            ),
        )?;
        ensure!(output.contains("lease of 10.88.0.2"), "{output}");

        let output = run(
            &side.host,
            "ip route add default via 10.88.0.1; busybox nslookup -timeout=60 box.n.internal 10.88.0.1",
        )?;
        ensure!(output.contains("10.88.0.2"), "{output}");
        side.ping("10.88.0.1")?;

        side.node.run("network nat add tcp 8080 10.88.0.2:8080")?;
        side.node.run("network nat add tcp 5201 10.88.0.2:5201")?;
    }

    let directory = lab.scratch_dir().path();
    std::fs::write(
        directory.join("digits"),
        a.node.run("network capture n")?.lines("")?.join("\n"),
    )?;
    rayos_tests::lab::shell(lab, "basenc -d --base16 digits > mirror")?;
    dissect(lab, "mirror", &["dhcp", "dns", "icmp"])?;

    a.reach("10.77.0.1")?;
    a.reach("10.77.0.3")?;
    b.reach("10.77.0.2")
}

/// Checks a VLAN trunk. A Linux guest provides the VLAN device, as many host kernels lack VLAN support.
fn trunk(lab: &Lab, [a, b]: &mut [Side; 2]) -> anyhow::Result<()> {
    let commands = format!(
        "{}; ip link add link eth0 name ten type vlan id 10; ip addr add 10.3.0.9/24 dev ten; ip link set ten up
        seq {PAGE_LINES} > /page; httpd -p 8080 -h /; exec /usr/bin/iperf3 -s",
        linux::insmod_script(linux::SWITCH_MODULES)
    );
    let guest = linux_with_servers("trunk", &["/usr/bin/iperf3"], &commands, |root| {
        linux::copy_modules(
            root,
            &linux::kernel_version().unwrap_or_default(),
            linux::SWITCH_MODULES,
        )
    })?;

    let config = lab
        .machine()
        .cores(1)
        .setting("quiet net.ifnames=0 random.trust_cpu=on address=10.77.0.9/24");
    let config = config.qemu_args(&["-initrd", &guest.initramfs.to_string_lossy()]);
    let _guest = Machine::start(
        &config,
        &BootSource::Kernel(guest.kernel),
        Deadline::after(WITHIN),
    )?;

    for (side, address) in [(&mut *a, "10.3.0.1"), (&mut *b, "10.3.0.2")] {
        side.join("", address, 1500)?;
        side.node.run("network connect n eth3 --access 10")?;
        side.node.run("network connect n eth0 --trunk 10,20")?;
        side.reach("10.3.0.9")?;
    }
    a.reach("10.3.0.2")
}

fn expect_one_blocked_port(sides: &mut [Side; 2]) -> anyhow::Result<()> {
    poll::until("a settled tree", WITHIN, || {
        let mut roles = Vec::new();
        for side in &mut *sides {
            let report = side.node.run("network stp | where state!=forwarding")?;
            roles.extend(report.column("ports", "role")?.into_iter().cloned());
        }
        Ok((roles == ["alternate"]).then_some(()))
    })?;
    sides[0].ping("10.4.0.2")
}

/// Checks the spanning tree of both nodes and a Linux bridge, which is the root. The link named `cable` connects the
/// nodes.
fn spanning_tree(lab: &Lab, sides: &mut [Side; 2]) -> anyhow::Result<()> {
    run(
        lab,
        "ip link add third up type bridge stp_state 1 priority 4096 hello_time 100 max_age 600 forward_delay 200
        ip link add cable up type bridge ageing_time 0
        for node in a b; do ip link set ${node}1 master third; ip link set ${node}2 master cable; done",
    )?;
    for (side, address) in sides.iter_mut().zip(["10.4.0.1", "10.4.0.2"]) {
        side.join("--stp --uplink eth1 --uplink eth2", address, 1500)?;
    }
    expect_one_blocked_port(sides)?;
    // The link stays up, so the node detects the cut only by timeout.
    run(lab, "ip link set a1 nomaster")?;
    let cut = Instant::now();
    sides[0].ping("10.4.0.2")?;
    println!(
        "healed after {:.1?}; 802.1D allows 10 s with these timers",
        cut.elapsed()
    );
    sides[0].join("--priority 0 --uplink eth2", "10.4.0.1", 1500)?;
    poll::until("Linux accepts a node as the root", WITHIN, || {
        Ok(run(lab, "ip -d link show b1")?
            .contains("designated_root 0000.")
            .then_some(()))
    })
}

/// Checks that tshark finds these protocols in a capture, and no malformed packets.
fn dissect(lab: &Lab, file: &str, protocols: &[&str]) -> anyhow::Result<()> {
    let path = lab.scratch_dir().path().join(file);
    let options = "-n -d tcp.port==5201,echo -d tcp.port==8080,echo -o ip.check_checksum:TRUE";
    let fields = "-T fields -e frame.protocols -e _ws.malformed -e ip.checksum_bad.expert";
    // The last frame of a running capture may be cut off.
    let output = lab.try_run(
        "sh",
        &[
            "-c",
            &format!("tshark -r {} {options} {fields}", path.display()),
        ],
    )?;
    for protocol in protocols {
        ensure!(
            output.stdout.contains(&format!(":{protocol}")),
            "no {protocol} in {file}: {}",
            output.stderr
        );
    }
    let wrong = output
        .stdout
        .lines()
        .find(|line| line.trim_end().contains('\t'));
    ensure!(wrong.is_none(), "{wrong:?}");
    println!(
        "{file}: {} frames, none malformed",
        output.stdout.lines().count()
    );
    Ok(())
}

#[test]
fn hosts_behind_two_nodes_reach_each_other_and_linux_in_every_kind_of_network() -> anyhow::Result<()>
{
    let lab = Lab::new()?;
    let _servers = serve(&lab)?;
    let mut sides = [Side::boot(&lab, 'a', 2)?, Side::boot(&lab, 'b', 3)?];
    let file = lab.scratch_dir().path().join("wires");
    let mut capture = Server::start(
        &lab,
        "dumpcap",
        "dumpcap",
        ["-q", "-ia0", "-ia1", "-ia2", "-w", &file.to_string_lossy()],
    )?;
    capture.wait_for_log("File:", WITHIN)?;
    let parts = [bridge, vxlan, nat, trunk, spanning_tree];
    // The spanning tree waits for timers. Its short form is `a_loop_of_three_switches_is_broken_and_heals_at_every_link`.
    let count = form::short_or_long(parts.len() - 1, parts.len());
    for part in parts.into_iter().take(count) {
        part(&lab, &mut sides).with_context(|| {
            let describe = |side: &mut Side| {
                ["network ports", "network stp", "netio"]
                    .map(|it| side.node.try_run(it).unwrap_or_default().1)
            };
            sides.each_mut().map(describe).as_flattened().join("\n")
        })?;
    }
    capture.stop();
    let mut protocols = vec!["vxlan", "vlan", "tcp"];
    if form::is_long_run() {
        protocols.push("stp");
    }
    dissect(&lab, "wires", &protocols)?;
    sides
        .iter_mut()
        .try_for_each(|side| side.node.check_health())
}

//! Tests packet forwarding between two Linux hosts on dedicated cores.
//!
//! Each core owns a queue pair on both NICs.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::namespace::Namespace;
use xtask::qemu::devices::{Device, NetBackend};
use xtask::qemu::{Boot, QemuConfig};

const WITHIN: Duration = Duration::from_secs(60);
const FLOWS: u16 = 32;
const DATAGRAMS: u8 = 20;

/// A node that bridges two hosts. The node is 10.0.0.9 on its first NIC; the hosts are 10.0.0.1 and 10.0.0.2.
struct Site {
    node: Guest,
    hosts: [Namespace; 2],
}

impl Site {
    fn boot(has_rss: bool) -> Result<Self> {
        let hosts = [Namespace::new()?, Namespace::new()?];
        let mut config = QemuConfig::new(Boot::Pvh).cores(3);
        for card in 0..2 {
            let tap = format!("tap{card}");
            hosts[0].add_tap_with(&tap, "multi_queue")?;
            let address = format!("52:54:00:00:00:0{card}");
            let device = Device::network(
                &format!("net{card}"),
                NetBackend::QueuedTap(tap, 3),
                &address,
            );
            config = config.with_device(device.with_property("mq").with_feature("rss", has_rss));
        }
        let config = config.in_namespace(hosts[0].proc_path());
        let mut node = Guest::boot_plain(&config.setting("ip=10.0.0.9/24 services=echo"))?;
        hosts[0].move_link("tap1", &hosts[1])?;
        for (side, host) in hosts.iter().enumerate() {
            host.run_ip(&format!("addr add 10.0.0.{}/24 dev tap{side}", side + 1))?;
        }
        node.run("network create n --uplink eth0 --uplink eth1")?;
        node.run("netio dedicate 2")?;
        Ok(Self { node, hosts })
    }

    /// Returns the sender and receiver sockets for a UDP flow to `port`.
    fn flow(&self, port: u16) -> Result<(UdpSocket, UdpSocket)> {
        let receiver = self.hosts[1].run_inside(|| UdpSocket::bind(("10.0.0.2", port)))??;
        let sender = self.hosts[0].run_inside(|| UdpSocket::bind("10.0.0.1:4000"))??;
        // The sender is not connected, or it would get the ICMP error for a late datagram of an earlier flow.
        Ok((sender, receiver))
    }

    /// Sends numbered datagrams to a port; all must arrive, in order.
    fn expect_flow(&self, port: u16) -> Result<()> {
        let (sender, receiver) = self.flow(port)?;
        receiver.set_read_timeout(Some(WITHIN))?;
        for number in 0..DATAGRAMS {
            sender.send_to(&[number], ("10.0.0.2", port))?;
        }
        for number in 0..DATAGRAMS {
            let mut got = [0];
            let lost = || format!("port {port} has lost datagrams");
            // Skip empty datagrams, which are left over from `wait_for_flow`.
            while receiver.recv(&mut got).with_context(lost)? == 0 {}
            ensure!(
                got == [number],
                "port {port}: {got:?} came in place of {number}"
            );
        }
        Ok(())
    }

    /// Sends empty datagrams to a port until one arrives.
    fn wait_for_flow(&self, port: u16) -> Result<()> {
        let (sender, receiver) = self.flow(port)?;
        receiver.set_nonblocking(true)?;
        poll::until(&format!("a datagram at port {port}"), WITHIN, || {
            sender.send_to(&[], ("10.0.0.2", port))?;
            Ok(receiver.recv(&mut [0]).ok().map(drop))
        })
    }

    /// Sends datagrams to a port; the node must count all of them as dropped by its firewall.
    fn expect_denied(&mut self, port: u16) -> Result<()> {
        let (sender, receiver) = self.flow(port)?;
        receiver.set_nonblocking(true)?;
        for number in 0..DATAGRAMS {
            sender.send_to(&[number], ("10.0.0.2", port))?;
        }
        poll::until("the firewall to drop the datagrams", WITHIN, || {
            let report = self.node.run("netio | where reason=firewall")?;
            ensure!(
                receiver.recv(&mut [0]).is_err(),
                "a core keeps an old verdict"
            );
            Ok((report.column("dropped", "frames")? == [DATAGRAMS]).then_some(()))
        })
    }

    fn expect_flows(&self) -> Result<()> {
        (5000..5000 + FLOWS).try_for_each(|port| self.expect_flow(port))
    }

    /// Checks TCP by sending 4 MiB to the second host and one line to the node itself.
    fn expect_streams(&self) -> Result<()> {
        let bytes: Vec<u8> = (0..1u32 << 20).flat_map(u32::to_le_bytes).collect();
        let connect = |to: &str| -> Result<_> {
            let to = to.parse()?;
            let stream = self.hosts[0].run_inside(|| TcpStream::connect_timeout(&to, WITHIN))??;
            stream.set_read_timeout(Some(WITHIN))?;
            stream.set_write_timeout(Some(WITHIN))?;
            Ok(stream)
        };
        let listener = self.hosts[1].run_inside(|| TcpListener::bind("10.0.0.2:0"))??;
        let mut sender = connect(&listener.local_addr()?.to_string())?;
        let mut receiver = listener.accept()?.0;
        let mut got = vec![0; bytes.len()];
        receiver.set_read_timeout(Some(WITHIN))?;
        std::thread::scope(|scope| {
            scope.spawn(|| sender.write_all(&bytes));
            receiver.read_exact(&mut got)
        })?;
        ensure!(got == bytes, "the stream was changed");
        let mut echo = connect("10.0.0.9:7")?;
        let mut line = [0; 5];
        echo.write_all(b"hello")?;
        echo.read_exact(&mut line)?;
        ensure!(line == *b"hello");
        Ok(())
    }

    fn forwarded(&mut self) -> Result<Vec<u64>> {
        let cores = self.node.run("netio cores")?;
        cores.number_column("forwarding cores", "forwarded")
    }
}

#[test]
fn flows_stay_on_their_cores_in_order_and_obey_rules_and_resets() -> Result<()> {
    let mut site = Site::boot(true)?;
    site.expect_streams()?;
    let before = site.forwarded()?;
    site.expect_flows()?;
    let after = site.forwarded()?;
    let [one, two] = [0, 1].map(|core| (after[core] - before[core]) / u64::from(DATAGRAMS));
    ensure!(
        one > 0 && two > 0 && one + two + 1 >= FLOWS.into(),
        "{before:?}, then {after:?}"
    );
    let flows = site.node.run("netio flows | where to=10.0.0.2:5000")?;
    ensure!(
        flows.column("flows", "pair")?.len() == 2,
        "not one core and the loop know a flow"
    );

    site.expect_flow(5000)?;
    site.node.run("firewall add deny udp port 5000")?;
    site.expect_denied(5000)?;
    site.node.run("firewall remove 1")?;

    let reset = site.node.run("recover run reset-network")?;
    ensure!(reset.fields("action")?.contains_key("target"), "{reset:?}");
    poll::until("frames on a core after the reset", WITHIN, || {
        let before = site.forwarded()?;
        site.wait_for_flow(5001)?;
        Ok((site.forwarded()? != before).then_some(()))
    })?;
    site.expect_flow(5001)?;
    site.node
        .expect_error("netio dedicate 3", "enough queues")?;
    site.node.run("netio dedicate 0")?;
    site.expect_streams()?;
    site.node.check_health()
}

#[test]
fn a_burst_that_overflows_the_rings_stalls_no_flow() -> Result<()> {
    let site = Site::boot(true)?;
    site.expect_flows()?;
    let sender = site.hosts[0].run_inside(|| UdpSocket::bind("10.0.0.1:0"))??;
    sender.set_nonblocking(true)?;
    for port in (10_000..18_000).cycle().take(40_000) {
        // The overload is intentional, so most datagrams are dropped.
        let _ = sender.send_to(&[0; 200], ("10.0.0.2", port));
    }
    // Datagrams may be dropped until the burst has left the queues of all cores, not only that of one flow.
    (5000..5000 + FLOWS).try_for_each(|port| site.wait_for_flow(port))?;
    site.expect_flows()
}

#[test]
fn without_rss_the_device_chooses_the_pair() -> Result<()> {
    let mut site = Site::boot(false)?;
    site.expect_streams()?;
    site.expect_flows()?;
    ensure!(site.forwarded()?.iter().sum::<u64>() > 0);
    site.node.check_health()
}

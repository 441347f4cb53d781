//! Clones, snapshots, and migration between two nodes, seen by a client.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::time::Instant;

use rayos_tests::form;
use rayos_tests::lab::{BRIDGE, HOST, Lab};

use super::*;

/// One connection to a server that counts requests.
pub struct Client(BufReader<TcpStream>);

impl Client {
    pub fn connect(lab: &Lab, host: u8) -> Result<Self> {
        let address = ([10, 78, 0, host], 80).into();
        let stream = poll::until("the guest to answer ARP", WITHIN, || {
            // Linux gives up on a neighbour after three seconds, and the guest may still be booting.
            lab.in_namespace(|| match TcpStream::connect_timeout(&address, WITHIN) {
                Err(error) if error.kind() == ErrorKind::HostUnreachable => Ok(None),
                result => Ok(Some(result?)),
            })
        })?;
        stream.set_read_timeout(Some(WITHIN))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub fn get(&mut self) -> Result<u64> {
        self.0.get_mut().write_all(b"GET / HTTP/1.1\r\n\r\n")?;
        Ok((&mut self.0)
            .lines()
            .nth(3)
            .context("the connection has ended")??
            .trim()
            .parse()?)
    }

    /// Sends requests continuously while the VM migrates; none may be lost or counted twice.
    pub fn request_during_migration(&mut self, from: &mut Node, command: &str) -> Result<()> {
        let mut count = self.get()?;
        let mut longest = Duration::ZERO;
        std::thread::scope(|scope| {
            let moving = scope.spawn(|| from.try_run(command));
            while !moving.is_finished() {
                let begun = Instant::now();
                count += 1;
                assert_eq!(self.get()?, count);
                longest = longest.max(begun.elapsed());
            }
            let (is_ok, output) = moving.join().expect("it does not panic")?;
            println!("{output}the slowest of {count} requests took {longest:?}");
            ensure!(is_ok && self.get()? == count + 1);
            Ok(())
        })
    }
}

/// Boots `N` nodes, each with its first NIC on the lab's bridge and its second on a private bridge.
pub fn boot_cluster<const N: usize>(system: GuestOs, settings: &str) -> Result<(Lab, [Node; N])> {
    let lab = Lab::new()?;
    lab.add_address("10.78.0.1")?;
    // The host's default address clashes with that of the first node.
    lab.namespace()
        .run_ip(&format!("addr del {HOST}/24 dev {BRIDGE}"))?;
    lab.namespace()
        .run_ip("link add lan up type bridge mcast_snooping 0")?;

    let boot = |node: u8| {
        let mut config = QemuConfig::new(Boot::Pvh)
            .cores(1)
            .memory_mib(384)
            .in_namespace(lab.namespace().proc_path());
        for (port, bridge) in [BRIDGE, "lan"].into_iter().enumerate() {
            let tap = format!("tap{node}{port}");
            lab.namespace().add_tap(&tap)?;
            lab.namespace()
                .run_ip(&format!("link set {tap} master {bridge}"))?;
            config = config.with_device(Device::network(
                &format!("net{port}"),
                NetBackend::Tap(tap),
                &format!("52:54:00:00:0{port}:0{node}"),
            ));
        }

        Node::boot(
            config.setting(&format!(
                "node={node} cluster-key=for-the-guests-0123456789abcdef0123 {settings}"
            )),
            system,
        )
    };

    let mut nodes = (1..=N as u8).map(boot).collect::<Result<Vec<_>>>()?;
    nodes[0].expect("cluster ping 2", "\"ok\":true")?;
    Ok((lab, nodes.try_into().ok().context("too few nodes")?))
}

#[test]
fn a_web_server_is_cloned_saved_and_moved_with_its_disk_and_connections() -> Result<()> {
    let (lab, [mut first, mut second]) = boot_cluster(GuestOs::Small, "")?;
    first.run_all(&[
        "storage create web --type block --size 8M",
        "scalability zone create shop",
    ])?;
    first.start(
        "web",
        &format!("{SMALL} disk=web zone=shop mac=020000000009 cmdline=subnet=10.78.0.0"),
    )?;
    first.run_in_guest("web", "write 1")?;
    let mut client = Client::connect(&lab, 9)?;
    assert_eq!(client.get()?, 1);
    first.expect_error("storage delete web", "stop it first")?;
    // A failed clone leaves no name or volume that would block the next one.
    first.expect_error("vm clone web copy net=absent", "has that name")?;
    first.run_all(&["compress level fast", "compress run"])?;
    for host in 10..form::short_or_long(12, 13) {
        let begun = Instant::now();
        first.run(&format!("vm clone web copy mac=0200000000{host:02x}"))?;
        first.expect_log("copy", "address")?;
        assert_eq!(Client::connect(&lab, host)?.get()?, 2);
        println!("a clone answers after {:?}", begun.elapsed());
        assert_eq!(first.run_in_guest("copy", "read")?, "1");
        first.run_in_guest("copy", "write 2")?;
        first.expect("config export", "node.1.vm.copy")?;
        first.run_all(&["vm kill copy", "vm delete copy", "storage delete copy"])?;
    }

    first.run_all(&[
        "vm snapshot web saved",
        "vm snapshot web spoilt",
        "storage write spoilt 9000 changed",
    ])?;
    assert_eq!(Client::connect(&lab, 9)?.get()?, 2);
    first.run_in_guest("web", "write 3")?;
    first.run("vm kill web")?;
    first.expect_error("vm restore web web", "no complete snapshot")?;
    first.expect_error("vm restore web spoilt", "damaged")?;
    first.run_all(&["vm restore web saved", "scalability rule add web deny GPU"])?;
    assert_eq!(client.get()?, 2);

    first.expect_error("vm migrate web 2", "node 2: there is no zone")?;
    second.run_all(&[
        "scalability zone create shop",
        "storage create web --type block --size 1M",
    ])?;
    first.expect_error("vm migrate web 2", "already")?;
    second.run("storage delete web")?;
    first.run("compress run")?;
    client.request_during_migration(&mut first, "vm migrate web 2")?;
    first.expect_nothing_left()?;
    assert!(!first.try_run("config export")?.1.contains("node.1.vm.web"));
    second.expect("config export", "node.2.vm.web")?;
    second.expect("scalability policies web", "deny GPU")?;
    client.request_during_migration(&mut second, "vm migrate web 1")?;
    assert_eq!(first.run_in_guest("web", "read")?, "1");

    // The VM fills its disk while it migrates.
    first.run_all(&[
        "scalability rule add web limit block-writes 100",
        "vm type web fill",
        "vm migrate web 2",
    ])?;
    for chunk in (0..128).step_by(form::short_or_long(9, 3)) {
        assert_eq!(second.run_in_guest("web", &format!("read {chunk}"))?, "1");
    }
    drop(first);
    second.expect_error("vm migrate web 1", "does not answer")?;
    client.get().map(drop)
}

/// QEMU takes only the memory that is touched.
#[test]
fn memory_above_4_gib_is_cloned_compressed_and_saved() -> Result<()> {
    let mut node = Node::boot(config().memory_mib(8192), GuestOs::Small)?;
    node.start("big", "kernel=vmlinuz mem=3073M")?;
    assert_eq!(node.run_in_guest("big", "high 1")?, "0");
    node.run("vm clone big copy")?;
    assert_eq!(node.run_in_guest("copy", "high 2")?, "1");
    node.run_all(&[
        "vm kill copy",
        "compress level fast",
        "compress run",
        "vm snapshot big saved",
    ])?;
    assert_eq!(node.run_in_guest("big", "high 3")?, "1");
    node.run_all(&["vm kill big", "vm restore big saved"])?;
    assert_eq!(node.run_in_guest("big", "high 4")?, "1");
    node.run("vm kill big")?;
    node.expect_nothing_left()
}

/// A frame arrives while the VM is locked for compression. The guest has no timer that would wake it later.
#[test]
fn an_idle_machine_still_answers_after_its_memory_was_compressed() -> Result<()> {
    let lab = Lab::new()?;
    lab.add_address("10.78.0.1")?;
    let mut node = Node::boot(lab.machine().cores(1), GuestOs::Small)?;
    node.start(
        "web",
        &format!("{SMALL} mac=020000000009 cmdline=subnet=10.78.0.0"),
    )?;
    node.expect_log("web", "address")?;
    node.run("compress level best")?;
    let mut clients = Vec::new();
    // Vary the delay, so that some frames arrive during compression on both fast and slow hosts.
    for delay_ms in [10, 20, 40, 80, 160, 320] {
        std::thread::scope(|scope| {
            let compressing = scope.spawn(|| node.run("compress run").map(drop));
            poll::prolong_fault(Duration::from_millis(delay_ms));
            clients.push(Client::connect(&lab, 9)?);
            compressing.join().expect("it does not panic")
        })?;
    }
    for (client, count) in clients.iter_mut().zip(1..) {
        assert_eq!(client.get()?, count);
    }
    Ok(())
}

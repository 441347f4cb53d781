//! A container with root and all capabilities attacks its surroundings.

use std::net::{Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::pcs::{FLOATING, retry};
use rayos_tests::lab::transient::NotYet;
use rayos_tests::lab::{self, GUEST, HOST, Lab, host};
use rayos_tests::poll;
use xtask::compile::service;
use xtask::registry::StockRegistry;

use super::WITHIN;

/// The options that all containers of the project `evil` have.
const EVIL: &str = "--project evil --user root --cap-add ALL";
const ATTACKER: &str = "evil-attacker";
const INMATE: &str = "evil-inmate";
const PEER: &str = "evil-peer";
const VICTIM: &str = "good-victim";
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 1);
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 9);
/// Prints `InEchos`, the number of pings that have arrived in a network namespace.
const COUNT_PINGS: &str = "grep ^Icmp: /proc/net/snmp | tail -n 1 | cut -d\" \" -f10";
const CPU_PERCENT: u32 = 25;
const ALLOCATE: &str = "dd if=/dev/zero of=/dev/null bs=600M count=1";

struct AttackSite {
    guest: Guest,
    registry: StockRegistry,
    lab: Lab,
}

fn exec_line(container: &str, script: &str) -> String {
    format!("containers exec {container} -- sh -ec '{script}'")
}

impl AttackSite {
    fn boot() -> Result<Self> {
        // No command should wait for this build.
        xtask::container_runtime::build()?;
        let lab = Lab::new()?;
        let registry = StockRegistry::start_in(lab.namespace())?;
        let listener = lab.in_namespace(|| Ok(TcpListener::bind((HOST, 0))?))?;
        let settings = format!(
            "node=1 founders=1 cluster-key=key-of-the-lab-0123456789abcdef0123 {}",
            service::start(listener)?
        );
        let config = lab.machine().memory_mib(2048).setting(&settings);
        let mut guest = Guest::boot_with_disk(&lab, config, 4096)?;
        for line in [
            format!("cluster address add {FLOATING}"),
            format!("containers registry set {HOST}:{}", registry.port),
        ] {
            retry(&line, || guest.run(&line))?;
        }
        guest.wait_until_reachable(&lab, FLOATING)?;

        for options in [
            format!("--name {VICTIM} --project good -p 8081:80"),
            format!("--name {ATTACKER} {EVIL} --memory 64M --pids-limit 50 -- tail -f /dev/null"),
            format!(
                "--name {INMATE} {EVIL} --project-network jail --internal -- tail -f /dev/null"
            ),
            format!(
                "--name {PEER} {EVIL} --expose 80 --project-network default --project-network jail"
            ),
        ] {
            guest.run(&format!("containers run busybox:1 --restart no {options}"))?;
        }
        let listens = exec_line(PEER, "nc 127.0.0.1 80 -e true");
        retry(&listens, || guest.run(&listens).context(NotYet))?;

        Ok(Self {
            guest,
            registry,
            lab,
        })
    }

    fn exec(&mut self, container: &str, script: &str) -> Result<String> {
        let report = self
            .guest
            .run(&exec_line(container, &format!("{script}; echo")))?;
        Ok(report.lines("")?.join("\n").trim().into())
    }

    fn expect_failure(&mut self, container: &str, script: &str, text: &str) -> Result<()> {
        self.guest.expect_error(&exec_line(container, script), text)
    }

    fn address(&mut self, container: &str) -> Result<Ipv4Addr> {
        let text = self.exec(container, "hostname -i")?;
        text.parse().context(text)
    }

    /// Checks that `allowed` can connect to a host and a port, and `denied` cannot.
    fn expect_only(&mut self, allowed: &str, denied: &str, target: &str) -> Result<()> {
        let connect = format!("nc -w 30 {target} -e true");
        self.exec(allowed, &connect)?;
        self.expect_failure(denied, &connect, "exit code 1")
    }

    fn expect_victim_serves(&self) -> Result<()> {
        let page = lab::shell(&self.lab, &format!("curl -fsS {GUEST}:8081"))?;
        ensure!(page.contains("hello from busybox"), "{page}");
        Ok(())
    }

    fn reach_other_networks(&mut self) -> Result<()> {
        let address = self.address(VICTIM)?;
        self.expect_only(VICTIM, ATTACKER, &format!("{address} 80"))?;
        self.expect_only(VICTIM, ATTACKER, "victim 80")?;
        let resolved = self.exec(VICTIM, "nslookup -type=a victim")?;
        let service_address = resolved.split_whitespace().last().unwrap_or_default();
        self.expect_only(VICTIM, ATTACKER, &format!("{service_address} 80"))?;
        self.expect_only(INMATE, VICTIM, "peer 80")?;
        self.expect_only(ATTACKER, INMATE, &format!("{HOST} {}", self.registry.port))?;
        self.expect_only(ATTACKER, INMATE, &format!("{GUEST} 8081"))
    }

    fn reach_the_node(&mut self) -> Result<()> {
        let sockets = self.guest.run("net sockets")?;
        let mut ports = sockets.number_column("tcp listeners", "port")?;
        ports.retain(|it| *it != 8081);
        ensure!(ports.contains(&80), "{ports:?}");
        host::connect(&self.lab, GUEST.into(), 80)?;
        host::connect(&self.lab, FLOATING, 80)?;
        let ports = Vec::from_iter(ports.iter().map(u64::to_string)).join(" ");
        let addresses = format!("{GUEST} {FLOATING} {GATEWAY} 127.0.0.11");
        let scan = format!(
            "for a in {addresses}; do for p in {ports}; do \
             nc -w 10 $a $p -e true 2> /dev/null && echo $a:$p & done; wait; done"
        );
        let open = self.exec(ATTACKER, &scan)?;
        ensure!(open.is_empty(), "the attacker reaches {open}");

        let query = |addresses: &str| {
            format!("for a in {addresses}; do busybox nslookup -type=a -port=9 x $a & done; wait")
        };
        self.exec(ATTACKER, &query(&format!("{addresses} 10.77.0.255")))?;
        let count = self.guest.service_field("discard", "datagrams")?;
        ensure!(count == 0, "the node got {count} datagrams");
        lab::shell(&self.lab, &query(&GUEST.to_string()))?;
        ensure!(self.guest.service_field("discard", "datagrams")? != 0);
        Ok(())
    }

    fn scan_the_lan(&mut self) -> Result<()> {
        let scan =
            format!("for p in $(seq 2000 2299); do nc -w 10 {HOST} $p -e true || true; done");
        self.exec(ATTACKER, &scan)?;
        let line = "threat events | where indicator=outgoing-scan";
        self.guest
            .wait_for_output(line, &format!("container:{ATTACKER}"))?;
        Ok(())
    }

    fn forge_addresses(&mut self) -> Result<()> {
        let victim = self.address(VICTIM)?;
        let peer = self.address(PEER)?;
        for (container, source, target) in [
            (ATTACKER, victim, HOST),
            (ATTACKER, victim, peer),
            (ATTACKER, peer, HOST),
            (ATTACKER, UNUSED_ADDRESS, HOST),
            (ATTACKER, HOST, peer),
            (ATTACKER, HOST, victim),
            (INMATE, peer, HOST),
        ] {
            let forge = format!(
                "ip addr add {source}/32 dev eth0; \
                 arping -U -c1 -w2 -I eth0 {source} || true; \
                 arping -A -c1 -w2 -I eth0 {source} || true; \
                 ping -c1 -W1 -I {source} {target} || true"
            );
            let output = self.exec(container, &forge)?;
            ensure!(output.matches("Sent 1 probe").count() == 2, "{output}");
            ensure!(output.contains("1 packets transmitted"), "{output}");

            self.expect_victim_serves()?;
            self.exec(container, &format!("ip addr del {source}/32 dev eth0"))?;
        }

        // These take the same paths, so they arrive after the forged ones would.
        self.exec(
            ATTACKER,
            &format!("ping -c1 -W60 {HOST}; ping -c1 -W60 {peer}"),
        )?;
        self.exec(INMATE, &format!("ping -c1 -W60 {peer}"))?;

        let at_host = lab::shell(&self.lab, COUNT_PINGS)?;
        let at_peer = self.exec(PEER, COUNT_PINGS)?;
        let at_victim = self.exec(VICTIM, COUNT_PINGS)?;
        let counts = [at_host.trim(), at_peer.as_str(), at_victim.as_str()];
        ensure!(
            counts == ["1", "2", "0"],
            "pings at the host, the peer and the victim: {counts:?}"
        );
        Ok(())
    }

    fn attacker_cpu_time(&mut self) -> Result<Duration> {
        let list = self.guest.run("containers list")?;
        let busy_ns = list.cell("containers", "name", ATTACKER, "busy_ns")?;
        Ok(Duration::from_nanos(busy_ns.as_u64().context("no time")?))
    }

    /// The attacker lifts the limits of its cgroup, so that only those of the node remain.
    fn exhaust_resources(&mut self) -> Result<()> {
        self.exec(ATTACKER, "mkdir /cgroup; mount -t cgroup2 none /cgroup")?;
        self.guest
            .run(&format!("containers set {ATTACKER} --cpu {CPU_PERCENT}%"))?;
        let read_limit = exec_line(ATTACKER, "cat /cgroup/cpu.max");
        self.guest
            .wait_for_output(&read_limit, &format!("{CPU_PERCENT}000 "))?;
        self.exec(
            ATTACKER,
            "echo max > /cgroup/cpu.max; for i in 1 2; do setsid yes > /dev/null 2>&1 & done",
        )?;
        self.expect_failure(ATTACKER, "while :; do sleep 999 & done", "can't fork")?;
        let started_at = Instant::now();
        let before = self.attacker_cpu_time()?;
        let used = poll::rarely_until("the attacker's processor time", WITHIN, || {
            self.expect_victim_serves()?;
            let used = self.attacker_cpu_time()? - before;
            Ok((used.as_secs() >= 5).then_some(used))
        })?;
        // A slow host only raises the allowance. The margin is for the quota's burst.
        let allowed = started_at.elapsed() * CPU_PERCENT / 100;
        ensure!(used < allowed * 3 / 2, "used {used:?} of {allowed:?}");
        self.guest
            .run(&format!("containers set {ATTACKER} --cpu none"))?;
        self.guest
            .run(&format!("containers exec {ATTACKER} killall yes sleep"))?;

        self.exec(PEER, ALLOCATE)?;
        self.expect_failure(ATTACKER, ALLOCATE, "lack of memory")?;
        self.exec(ATTACKER, "echo max > /cgroup/memory.max")?;
        self.expect_failure(ATTACKER, ALLOCATE, "has ended")?;
        self.expect_victim_serves()
    }

    fn attack(&mut self) -> Result<()> {
        retry("the victim's page", || {
            self.expect_victim_serves().context(NotYet)
        })?;
        self.reach_other_networks()?;
        self.reach_the_node()?;
        self.forge_addresses()?;
        self.scan_the_lan()?;
        self.exhaust_resources()?;
        self.guest.check_health()
    }
}

#[test]
#[ignore = "it starts four Linux containers"]
fn root_in_a_container_stays_within_its_project_and_its_limits() -> Result<()> {
    let mut site = AttackSite::boot()?;
    site.attack().inspect_err(|_| {
        for line in ["containers", "containers logs evil-attacker", "log warn"] {
            println!("{line}: {:?}", site.guest.try_run(line));
        }
    })
}

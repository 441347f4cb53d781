//! The nodes of a QEMU cluster. Each has a disk, and all share a switch.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};

use super::switch::{NetworkFaults, Switch};
use crate::deadline::Deadline;
use crate::qemu::devices::{Device, DeviceKind, NetBackend};
use crate::qemu::forward::{self, PortForward};
use crate::qemu::{Boot, QemuConfig, TpmInterface, persistent_disk};
use crate::session::{Answer, Session};
use crate::workspace::TempDir;

/// (host, guest) port pairs of the first node; later nodes use the following host ports.
const PORTS: [(u16, u16); 9] = [
    (8081, 80),
    (6379, 6379),
    (8001, 8000),
    (8443, 8443),
    (9001, 9000),
    (9443, 9443),
    (6480, 6380),
    (2221, 22),
    (forward::DOCKER_PORT, forward::DOCKER_PORT),
];
/// The time limit for booting all nodes. It is generous because the nodes share the host's cores.
const BOOT_TIMEOUT: Duration = Duration::from_secs(180);

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    pub nodes: u8,
    /// Template for every machine, without network and disk.
    pub machine: QemuConfig,
    /// Settings that only one node has.
    pub own_settings: Vec<(u8, String)>,
    /// A node that does not get the cluster key.
    pub keyless_node: Option<u8>,
    pub faults: NetworkFaults,
    pub seed: u64,
    /// Whether each machine has its own TPM.
    pub has_tpm: bool,
    /// Size of each sparse disk image. The store's data may use 1/256 of it.
    pub disk_bytes: u64,
    /// Whether blank disks are formatted when their node starts.
    pub formats_disks: bool,
    /// Directory for persistent disks; `None` for temporary ones.
    pub disks: Option<PathBuf>,
    /// Whether to forward the fixed host ports in `PORTS`. Otherwise free ports are chosen, so that clusters can run
    /// concurrently.
    pub has_usual_ports: bool,
    /// Ports of the nodes to forward besides `PORTS`.
    pub extra_ports: Vec<u16>,
}

impl ClusterConfig {
    pub fn new(nodes: u8) -> ClusterConfig {
        ClusterConfig {
            nodes,
            machine: QemuConfig::new(Boot::Pvh).cores(1).memory_mib(128),
            own_settings: Vec::new(),
            keyless_node: None,
            faults: NetworkFaults::default(),
            seed: 1,
            has_tpm: false,
            disk_bytes: persistent_disk::IMAGE_BYTES,
            formats_disks: true,
            disks: None,
            has_usual_ports: false,
            extra_ports: Vec::new(),
        }
    }

    /// Creates the configuration of a cluster in which every node is a founding member. `settings` applies to each
    /// node.
    pub fn bootstrapped(nodes: u8, settings: &str) -> ClusterConfig {
        let mut plan = ClusterConfig::new(nodes);
        plan.machine = plan
            .machine
            .setting(format!("founders={nodes} {settings}").trim_end());
        plan
    }

    /// Adds settings to the command line of one node.
    pub fn with_node_setting(mut self, node: u8, setting: &str) -> ClusterConfig {
        self.own_settings.push((node, setting.to_string()));
        self
    }

    /// Creates a powered-off node with its switch port and disk.
    pub fn create_node(&self, node: u8, switch: &Switch, disks: &Path) -> anyhow::Result<Node> {
        // Each node has a directory, so that it finds its own disk again.
        let directory = disks.join(format!("node{node}"));
        let disk = persistent_disk::lock_unused_image_with_size(&directory, self.disk_bytes)?;

        let address = |port: u8| format!("52:54:00:52:{port:02x}:{node:02x}");
        let lan = switch.backend(usize::from(node - 1));
        let mut config = self
            .machine
            .clone()
            .with_device(Device::network("net0", NetBackend::User, &address(0)))
            .with_device(Device::network("net1", lan, &address(1)))
            .with_device(Device::disk(disk.image.clone()))
            .with_device(Device::new("entropy0", DeviceKind::Entropy))
            .setting(&format!("node={node}"));
        config.held.push(disk.lock);

        if self.has_tpm {
            let state = disks.join(format!("node{node}/tpm"));
            fs::create_dir_all(&state)
                .with_context(|| format!("cannot create {}", state.display()))?;
            config = config.tpm(TpmInterface::Crb, &state);
        }
        if !config.has_setting("cluster-key") && self.keyless_node != Some(node) {
            config = config.setting("cluster-key=xtask-cluster-0123456789abcdef0123");
        }

        let own = self.own_settings.iter().filter(|(of, _)| *of == node);
        Ok(Node {
            config: own.fold(config, |config, (_, setting)| config.setting(setting)),
            image: disk.image,
            disk_bytes: self.disk_bytes,
            formats_disk: self.formats_disks,
            session: None,
            extra_ports: self.extra_ports.clone(),
            forwards: Vec::new(),
        })
    }
}

/// One machine of the cluster. It may be powered off.
#[derive(Debug)]
pub struct Node {
    pub config: QemuConfig,
    image: PathBuf,
    disk_bytes: u64,
    formats_disk: bool,
    session: Option<Session>,
    extra_ports: Vec<u16>,
    forwards: Vec<PortForward>,
}

/// A running cluster, stopped on drop. Nodes are numbered from 1.
#[derive(Debug)]
pub struct Cluster {
    // The fields are dropped in order: first the machines, then the switch, then the disks.
    nodes: Vec<Node>,
    switch: Switch,
    has_usual_ports: bool,
    _scratch: TempDir,
}

impl Cluster {
    /// Creates the switch and the nodes, which are powered off.
    pub(super) fn new(plan: &ClusterConfig) -> anyhow::Result<Cluster> {
        let scratch = TempDir::new().context("cannot create a temporary directory")?;
        let switch = Switch::new(
            scratch.path(),
            usize::from(plan.nodes),
            plan.faults,
            plan.seed,
        )?;
        let disks = plan.disks.as_deref().unwrap_or(scratch.path());
        let nodes = (1..=plan.nodes).map(|node| plan.create_node(node, &switch, disks));
        Ok(Cluster {
            nodes: nodes.collect::<anyhow::Result<_>>()?,
            switch,
            has_usual_ports: plan.has_usual_ports,
            _scratch: scratch,
        })
    }

    /// Boots all nodes and waits until their shells are ready.
    pub fn boot(plan: &ClusterConfig) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::new(plan)?;
        let all: Vec<u8> = cluster.node_numbers().collect();
        cluster.start(&all)?;
        Ok(cluster)
    }

    /// Starts powered-off nodes concurrently and waits until their shells are ready.
    pub fn start(&mut self, nodes: &[u8]) -> anyhow::Result<()> {
        for number in nodes {
            let node = self.node(*number)?;
            if node.has_ended() {
                node.forwards.clear();
                node.session = None;
            }
            if node.session.is_some() {
                bail!("node {number} runs already");
            }
            persistent_disk::make(&node.image, node.disk_bytes)?;
            node.session = Some(Session::start(&node.config, BOOT_TIMEOUT)?);
        }
        let deadline = Deadline::after(BOOT_TIMEOUT);
        let has_usual_ports = self.has_usual_ports;
        for number in nodes {
            let node = self.node(*number)?;
            node.wait(deadline)
                .with_context(|| format!("node {number}"))?;
            if node.formats_disk {
                format_disk(node.session.as_mut().context("the machine is off")?)?;
            }
            node.forward(*number, has_usual_ports)?;
        }
        Ok(())
    }

    /// Ends the machine at once, as a power cut does.
    pub fn crash(&mut self, number: u8) -> anyhow::Result<()> {
        let node = self.node(number)?;
        node.forwards.clear();
        node.session
            .take()
            .map(drop)
            .with_context(|| format!("node {number} is off"))
    }

    /// Replaces a machine, running or not, by one with the same settings and a blank disk.
    pub fn replace(&mut self, number: u8) -> anyhow::Result<()> {
        let node = self.node(number)?;
        node.session = None;
        fs::File::create(&node.image).context("cannot erase the disk")?;
        self.start(&[number])
    }

    /// The raw image of a node's disk.
    pub fn disk_image(&mut self, number: u8) -> anyhow::Result<PathBuf> {
        Ok(self.node(number)?.image.clone())
    }

    /// The machine that a node is when it next starts.
    pub fn config_mut(&mut self, number: u8) -> anyhow::Result<&mut QemuConfig> {
        Ok(&mut self.node(number)?.config)
    }

    /// Sets the date that a node's real-time clock shows when it next starts.
    pub fn set_clock(&mut self, number: u8, date: &str) -> anyhow::Result<()> {
        self.node(number)?
            .config
            .devices
            .extend(["-rtc".into(), format!("base={date}")]);
        Ok(())
    }

    /// Runs a line in the shell of a node.
    pub fn run(&mut self, number: u8, line: &str) -> anyhow::Result<Answer> {
        let session = self.session(number)?;
        session.run(line).with_context(|| format!("node {number}"))
    }

    pub fn session(&mut self, number: u8) -> anyhow::Result<&mut Session> {
        let session = self.node(number)?.session.as_mut();
        session.with_context(|| format!("node {number} is off"))
    }

    /// The host loopback port forwarded to `guest_port`, which must be in `PORTS`.
    pub fn host_port(&self, number: u8, guest_port: u16) -> Option<u16> {
        let node = &self.nodes[self.switch_port(number).ok()?];
        let mut forwards = node.forwards.iter();
        let forward = forwards.find(|forward| forward.guest_port == guest_port)?;
        Some(forward.host_port)
    }

    /// Forwards a free host loopback port to any port of a node, for as long as the node runs.
    pub fn forward_port(&mut self, number: u8, guest_port: u16) -> anyhow::Result<u16> {
        let node = self.node(number)?;
        let machine = node.session.as_mut().and_then(Session::machine);
        let machine = machine.context("the machine is off")?;
        let forward = forward::open_free(machine, &node.config, guest_port)?;
        Ok(forward.host_port)
    }

    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    pub fn node_numbers(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.nodes.len() as u8
    }

    /// The index of a node's switch port.
    pub fn switch_port(&self, number: u8) -> anyhow::Result<usize> {
        let count = self.nodes.len();
        let index = usize::from(number).checked_sub(1);
        let index = index.filter(|index| *index < count);
        index.with_context(|| format!("there is no node {number}; nodes are 1 to {count}"))
    }

    /// Blocks traffic from `from` to `to`, in that direction only.
    pub fn cut_link(&self, from: u8, to: u8) -> anyhow::Result<()> {
        self.switch
            .cut_link(self.switch_port(from)?, self.switch_port(to)?);
        Ok(())
    }

    /// Blocks all traffic between a node and the others.
    pub fn isolate(&self, node: u8) -> anyhow::Result<()> {
        let mut others = self.node_numbers().filter(|other| *other != node);
        others.try_for_each(|other| self.cut_link(node, other).and(self.cut_link(other, node)))
    }

    fn node(&mut self, number: u8) -> anyhow::Result<&mut Node> {
        let index = self.switch_port(number)?;
        Ok(&mut self.nodes[index])
    }
}

impl Node {
    /// Whether the machine has powered off or failed.
    fn has_ended(&mut self) -> bool {
        let machine = self.session.as_mut().and_then(Session::machine);
        machine.is_some_and(|machine| {
            matches!(machine.wait(Deadline::after(Duration::ZERO)), Ok(Some(_)))
        })
    }

    fn wait(&mut self, deadline: Deadline) -> anyhow::Result<()> {
        let session = self.session.as_mut().context("the machine is off")?;
        Ok(session.wait_until_ready(deadline.remaining().unwrap_or_default())?)
    }

    fn forward(&mut self, number: u8, has_usual_ports: bool) -> anyhow::Result<()> {
        let machine = self.session.as_mut().and_then(Session::machine);
        let machine = machine.context("the machine is off")?;
        let extra = self.extra_ports.iter().map(|port| (*port, *port));
        let forwards = PORTS
            .iter()
            .copied()
            .chain(extra)
            .map(|(first, guest_port)| {
                if !has_usual_ports {
                    return forward::open_free(machine, &self.config, guest_port);
                }
                let usual = first.saturating_add(u16::from(number) - 1);
                forward::open_preferred(machine, &self.config, usual, guest_port)
            });
        self.forwards = forwards.collect::<anyhow::Result<_>>()?;
        if has_usual_ports && number == 1 {
            forward::open_published(machine, &self.config)?;
        }
        Ok(())
    }
}

/// Partitions a blank disk, entering the kernel's confirmation code.
pub fn format_disk(session: &mut Session) -> anyhow::Result<()> {
    const COMMAND: &str = "storage format disk0";
    let output = session.run(COMMAND)?.output;
    let code = output.split(&format!("{COMMAND} ")).nth(1);
    if output.contains("blank")
        && let Some(code) = code.and_then(|code| code.get(..8))
    {
        session.run(&format!("{COMMAND} {code}"))?;
    }
    Ok(())
}

/// Prints one line per node, such as `node 2: 127.0.0.1:8082 -> 80, 127.0.0.1:6380 -> 6379`.
impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, node) in self.node_numbers().zip(&self.nodes) {
            let forwards: Vec<String> = node.forwards.iter().map(ToString::to_string).collect();
            let state = match node.session {
                Some(_) => forwards.join(", "),
                None => "off".to_string(),
            };
            writeln!(f, "node {number}: {state}")?;
        }
        for (from, to) in self.switch.blocked_links() {
            writeln!(f, "cut: {} to {}", from + 1, to + 1)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_disk_has_the_planned_size() {
        let mut plan = ClusterConfig::new(1);
        plan.disk_bytes = 1 << 30;
        let cluster = Cluster::new(&plan).unwrap();
        let image = fs::metadata(&cluster.nodes[0].image).unwrap();
        assert_eq!(image.len(), plan.disk_bytes);
    }
}

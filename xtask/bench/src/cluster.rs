//! Clusters of RayOS or Linux guests of the same shape. Each cluster has its own switch.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use xtask::cluster::{Cluster, ClusterConfig, NetworkFaults, Switch};
use xtask::linux;
use xtask::qemu::{Machine, forward};
use xtask::workspace::TempDir;

use crate::disk::image::Image;
use crate::guest::Guest;
use crate::linux_server::{self, PrepareFn};

/// Long enough to fetch the RAM disk of a guest.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The cores, memory and disk of each guest.
#[derive(Clone, Copy)]
pub struct GuestShape {
    pub cores: u32,
    pub memory_mib: u32,
    pub disk_mib: usize,
    /// Whether the disk image is a sparse file. Otherwise it is written first.
    pub is_sparse: bool,
}

/// The guests' disk images and the directory that contains them.
pub struct Disks {
    _images: Vec<Image>,
    directory: TempDir,
}

impl GuestShape {
    /// Plans `nodes` guests of this shape, calling `prepare` on each disk.
    pub fn plan(
        self,
        nodes: u8,
        settings: &str,
        prepare: PrepareFn<'_>,
    ) -> anyhow::Result<(ClusterConfig, Disks)> {
        let directory = TempDir::new().context("cannot create a temporary directory")?;
        let mut images = Vec::new();
        for node in 1..=nodes {
            let node_directory = directory.path().join(format!("node{node}"));
            let path = node_directory.join("disk0.img");
            if self.is_sparse {
                fs::create_dir(&node_directory)?;
                File::create(&path)?.set_len((self.disk_mib as u64) << 20)?;
            } else {
                images.push(Image::create(&node_directory, "disk0.img", self.disk_mib)?);
            }
            prepare(&path)?;
        }

        let mut plan = ClusterConfig::new(nodes);
        plan.machine = plan
            .machine
            .cores(self.cores)
            .memory_mib(self.memory_mib)
            .setting(settings);
        plan.disks = Some(directory.path().to_path_buf());

        let disks = Disks {
            _images: images,
            directory,
        };
        Ok((plan, disks))
    }
}

/// The guests of a cluster, and the host ports forwarded to their service.
pub struct GuestCluster {
    // The guests must be dropped before the switch and the disks.
    guests: Guests,
    pub addresses: Vec<SocketAddr>,
    /// Command line of the first guest.
    pub command_line: String,
    _switch: Option<Switch>,
    _disks: Disks,
}

enum Guests {
    RayOs(Cluster),
    Linux(Vec<Guest>),
}

impl GuestCluster {
    pub fn boot_rayos(shape: GuestShape, nodes: u8, port: u16) -> anyhow::Result<Self> {
        let settings = format!("founders={nodes} store=open");
        let (plan, disks) = shape.plan(nodes, &settings, &|_| Ok(()))?;
        let cluster = Cluster::boot(&plan)?;
        let ports = cluster.node_numbers().map(|it| cluster.host_port(it, port));
        let ports = ports.collect::<Option<_>>().context("a node has no port")?;
        Self::new(Guests::RayOs(cluster), ports, None, disks)
    }

    /// Boots Linux guests. Their init script finds the guest's number in `$node`, and their count in `$nodes`.
    pub fn boot_linux(
        linux: &linux::Guest,
        shape: GuestShape,
        nodes: u8,
        port: u16,
    ) -> anyhow::Result<Self> {
        let settings = format!("net.ifnames=0 eth0=10.0.2.15/24 nodes={nodes}");
        let (plan, disks) = shape.plan(nodes, &settings, &linux_server::format_ext4)?;
        let directory = disks.directory.path();
        let switch = Switch::new(directory, nodes.into(), NetworkFaults::default(), plan.seed)?;
        let mut guests = Vec::new();
        let mut ports = Vec::new();
        for node in 1..=nodes {
            let config = plan.create_node(node, &switch, directory)?.config;
            let config = config.setting(&format!("eth1=10.77.0.{node}/24"));
            let marker = linux_server::START_MARKER;
            let mut guest =
                Guest::boot_linux(config.clone(), &linux.kernel, &linux.initramfs, marker)?;
            ports.push(forward::open_free(guest.machine()?, &config, port)?.host_port);
            guests.push(guest);
        }
        Self::new(Guests::Linux(guests), ports, Some(switch), disks)
    }

    fn new(
        guests: Guests,
        ports: Vec<u16>,
        switch: Option<Switch>,
        disks: Disks,
    ) -> anyhow::Result<Self> {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut cluster = Self {
            guests,
            addresses: ports.into_iter().map(address).collect(),
            command_line: String::new(),
            _switch: switch,
            _disks: disks,
        };
        let mut command_lines = Vec::new();
        cluster.each(|machine| {
            command_lines.push(machine.command_line().to_string());
            Ok(())
        })?;
        cluster.command_line = command_lines.swap_remove(0);
        Ok(cluster)
    }

    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.each(|machine| machine.qmp().pause())
    }

    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.each(|machine| machine.qmp().resume())
    }

    /// Runs a command on the first RayOS node, and returns its output.
    pub fn run(&mut self, command: &str) -> anyhow::Result<String> {
        let Guests::RayOs(cluster) = &mut self.guests else {
            bail!("a Linux guest cannot run \"{command}\"");
        };
        let answer = cluster.session(1)?.run_within(command, COMMAND_TIMEOUT)?;
        ensure!(answer.ok, "{}", answer.output);
        Ok(answer.output)
    }

    pub fn each(
        &mut self,
        mut action: impl FnMut(&mut Machine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match &mut self.guests {
            Guests::Linux(guests) => guests
                .iter_mut()
                .try_for_each(|guest| action(guest.machine()?)),
            Guests::RayOs(cluster) => cluster.node_numbers().try_for_each(|node| {
                let machine = cluster.session(node)?.machine();
                action(machine.context("the node has no machine")?)
            }),
        }
    }
}

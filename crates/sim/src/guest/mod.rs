//! A stand-in for the Linux and the init in which containers run. docs/contributing/simulation.md has an overview.
//!
//! The guest is a [`VirtualProcessor`](rayos_base::virtual_processor::VirtualProcessor) that executes Rust instead of
//! x86 instructions. It drives the real virtio devices and speaks the init's protocol, so everything on the node's side
//! is the code that ships. Its programs are scripts (see `script.rs`), and its files are lists of *records* in raw blocks.
//!
//! Invariant: between two steps, the guest's whole state is in guest memory. So the node clones, pauses and migrates it
//! as it does Linux, and a page that a migration loses damages the guest.

pub mod conformance;
mod container;
mod disk;
mod docker_socket;
mod init;
mod memory;
mod network;
mod script;
mod share;
mod tcp;
mod vcpu;
mod virtio;
mod vsock;

pub(crate) use share::NasFiles;
pub(crate) use vcpu::{SimVcpu, VcpuClock};

use rayos_base::digest::{Hex, sha256};
use rayos_init_protocol::RUNTIME_SIGNATURE;
use rayos_kernel::workloads::containers::images::archive::{HEADER_BYTES, TarHeader};
use serde_json::json;
use std::sync::{Arc, Mutex, PoisonError};

/// A record of a file. It is random, so that no two histories of a file have the same records.
pub type Record = u32;
/// The name of a file is a number below this. Each number has its own blocks on a disk.
pub const FILES_MAX: u8 = 64;

/// What a container's main process has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Started,
    /// The process is not frozen. This is reported every few seconds.
    Alive,
    Opened {
        file: u8,
        records: Vec<Record>,
    },
    /// A write has returned. The record may be only in the guest's cache.
    Appended {
        file: u8,
        record: Record,
    },
    /// An `fsync` has returned, so the records that the process has appended to the file are durable.
    Synced {
        file: u8,
    },
    /// The container has announced its address on the LAN, or has answered an ARP request for it.
    ClaimedAddress,
    GotStopSignal,
    Exited {
        code: u8,
        is_oom_killed: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Observation {
    /// The simulated machine on which the guest ran.
    pub machine: usize,
    /// Identifies the virtual machine. A migration keeps it.
    pub vm: u32,
    /// Counts the virtual machine's observations. It repeats only if two copies of the virtual machine have run.
    pub sequence: u64,
    /// Identifies this start of the container.
    pub run: u32,
    pub hostname: String,
    pub action: Action,
}

/// Collects what guests do, in the order in which they do it. The nodes know nothing of this channel.
#[derive(Clone, Default)]
pub struct Witness {
    machine: usize,
    observations: Arc<Mutex<Vec<Observation>>>,
}

impl Witness {
    /// Returns the handle for the settings of a machine.
    pub fn on_machine(&self, machine: usize) -> Self {
        Self {
            machine,
            observations: self.observations.clone(),
        }
    }

    pub fn take(&self) -> Vec<Observation> {
        let observations = self.observations.lock();
        std::mem::take(&mut observations.unwrap_or_else(PoisonError::into_inner))
    }

    fn record(&self, observation: &Observation) {
        let observations = self.observations.lock();
        let mut observations = observations.unwrap_or_else(PoisonError::into_inner);
        observations.push(Observation {
            machine: self.machine,
            ..observation.clone()
        });
    }
}

/// Returns the file for the image `linux-runtime`. Its kernel has just enough of a bzImage for the node to load it.
pub fn runtime_file() -> Vec<u8> {
    let kernel = vcpu::kernel_image();
    let length = (kernel.len() as u32).to_le_bytes();
    [&RUNTIME_SIGNATURE[..], &length, &kernel].concat()
}

/// Returns an archive of `docker save`, with an image whose program runs the script in its argument.
pub fn image_archive(version: u32) -> Vec<u8> {
    let layer = format!("the files of version {version}").into_bytes();
    let config = json!({
        "os": "linux",
        "architecture": "amd64",
        "config": {"Entrypoint": [script::PROGRAM]},
        "rootfs": {"diff_ids": [format!("sha256:{}", Hex(&sha256(&[&layer])))]},
    });
    let config = config.to_string().into_bytes();
    let config_path = format!("{}.json", Hex(&sha256(&[&config])));
    let manifest = json!([{"Config": config_path, "Layers": ["layer.tar"]}]);

    let mut archive = Vec::new();
    for (path, bytes) in [
        ("layer.tar", layer),
        (&config_path, config),
        ("manifest.json", manifest.to_string().into_bytes()),
    ] {
        archive.extend(TarHeader::encode_file(path, bytes.len() as u64).unwrap_or_default());
        archive.extend(bytes);
        archive.resize(archive.len().next_multiple_of(HEADER_BYTES), 0);
    }
    archive.extend([0; 2 * HEADER_BYTES]);
    archive
}

//! Distributed block volumes, used as the disk of a virtual machine uses them.
//!
//! Checks: a writer reads its own writes, flushed data outlives its writer, a replaced writer is fenced, a snapshot
//! keeps its data, and all replicas are equal in the end.

use super::{Sim, Task, Workload, join_all};
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::{Storage, VolumeClient, VolumeTransfer};
use rayos_kernel::subsystem::KernelContext;
use rayos_volumes::{BLOCK_BYTES, VolumeOperation, VolumeOwner};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

const NAMES: [&str; 2] = ["volumes-a", "volumes-b"];
const CLONE: &str = "volumes-clone";
/// The first size of a volume, the step in which it grows, and the largest request.
const EXTENT_BLOCKS: usize = 32;
const BLOCKS_MAX: usize = 3 * EXTENT_BLOCKS;
const SNAPSHOTS_MAX: usize = 2;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Shorter than the kernel's timeout, so that a volume moves while its old writer still repeats a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The time that a healthy cluster gets to show a change of the catalog on all nodes.
const CATALOG_DELAY: Duration = Duration::from_secs(1);
const HEALED_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: false };

/// The random number that a write repeats all over one block.
type Stamp = u64;
const ZEROES: Stamp = 0;

#[derive(Clone, Debug)]
struct Block {
    /// What the next writer may find: the flushed stamp, and all that were sent since.
    possible: Vec<Stamp>,
    /// The last unflushed write that was acknowledged to the current writer.
    cached: Option<Stamp>,
}

/// One boot of one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Boot {
    node: usize,
    number: u64,
}

struct Snapshot {
    name: String,
    blocks: Vec<Block>,
}

#[derive(Default)]
struct Volume {
    name: &'static str,
    blocks: Vec<Block>,
    last_writer: Option<Boot>,
    snapshots: Vec<Snapshot>,
}

/// A kernel has one queue of completions, so all volumes share its client.
#[derive(Default)]
struct Clients(RefCell<BTreeMap<Boot, VolumeClient>>);

/// A volume in use on one node. It ends with its first failed request.
struct Attachment<'a> {
    sim: &'a Sim,
    clients: &'a Clients,
    volume: &'a mut Volume,
    writer: Boot,
}

#[derive(Default)]
struct Volumes {
    clients: Clients,
    /// The volumes as `run` has left them.
    volumes: RefCell<Vec<Volume>>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::<Volumes>::default()
}

impl Workload for Volumes {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for name in NAMES {
                create_volume(sim, name).await?;
            }
            Ok(())
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let mut users: Vec<Task<'_, Volume>> = Vec::new();
            for name in NAMES {
                users.push(Box::pin(self.use_volume(sim, name)));
            }
            self.volumes.replace(join_all(users).await);
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for mut volume in self.volumes.take() {
                self.check_volume(sim, &mut volume).await?;
                for Snapshot { name, blocks } in volume.snapshots {
                    let line = format!("storage clone {name} {CLONE}");
                    sim.exec(sim.any_member(), &line).await?;
                    let mut clone = Volume::new(CLONE, blocks);
                    let checked = self.check_volume(sim, &mut clone).await;
                    delete_volume(sim, CLONE).await?;
                    sim.sleep(CATALOG_DELAY).await;
                    checked.map_err(|error| format!("snapshot {name}: {error}"))?;
                }
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for name in NAMES {
                delete_volume(sim, name).await?;
            }
            Ok(())
        })
    }
}

impl Volumes {
    async fn use_volume(&self, sim: &Sim, name: &'static str) -> Volume {
        let mut volume = Volume::new(name, empty_extent());
        while sim.is_running() {
            sim.sleep_up_to(PAUSE_MAX).await;
            let used = async { self.attach(sim, &mut volume).await?.run().await };
            if let Err(error) = used.await {
                sim.trace(error);
            }
        }
        volume
    }

    async fn attach<'a>(
        &'a self,
        sim: &'a Sim,
        volume: &'a mut Volume,
    ) -> Result<Attachment<'a>, String> {
        // Only a change of the writer ends the requests that are still pending.
        let mut nodes = sim.members();
        nodes.retain(|node| Some(Boot::of(sim, *node)) != volume.last_writer);
        let writer = Boot::of(sim, sim.pick(&nodes));
        let line = format!("diststore attach {}", volume.name);
        sim.exec(writer.node, &line).await?;
        sim.count("attachments");
        for block in &mut volume.blocks {
            block.cached = None;
        }
        let old_writer = volume.last_writer.replace(writer);
        let mut attachment = Attachment {
            sim,
            clients: &self.clients,
            volume,
            writer,
        };
        if let Some(old_writer) = old_writer {
            attachment.check_fenced(old_writer).await;
        }
        Ok(attachment)
    }

    async fn check_volume(&self, sim: &Sim, volume: &mut Volume) -> Result<(), String> {
        let read_and_write = async || {
            let mut attachment = self.attach(sim, volume).await?;
            for extent in attachment.volume.extents() {
                attachment.read(extent).await?;
            }
            attachment.change(WRITE, 0..1).await?;
            attachment.flush().await
        };
        sim.retry(HEALED_TIMEOUT, read_and_write).await?;

        // At this level, each node reads its own replica.
        let line = format!("diststore consistency {} eventual", volume.name);
        sim.exec(sim.any_member(), &line).await?;
        sim.sleep(CATALOG_DELAY).await;
        for node in sim.members() {
            for extent in volume.extents() {
                let request = volume.request(VolumeOperation::Read, &extent);
                let bytes = self
                    .clients
                    .submit(sim, Boot::of(sim, node), request)
                    .await?;
                let checked = volume.on_read(extent, &bytes);
                checked
                    .map_err(|error| format!("the replica of machine {node} differs: {error}"))?;
            }
        }
        Ok(())
    }
}

impl Attachment<'_> {
    async fn run(mut self) -> Result<(), String> {
        while self.sim.is_running() {
            let blocks = self.random_blocks();
            match self.sim.below(40) {
                0 => break,
                1 => self.snapshot().await?,
                2 => self.grow().await?,
                3..6 => self.change(VolumeOperation::Discard, blocks).await?,
                6..14 => self.flush().await?,
                14..25 => self.read(blocks).await?,
                _ => self.change(WRITE, blocks).await?,
            }
            self.sim.sleep_up_to(PAUSE_MAX).await;
        }
        Ok(())
    }

    fn random_blocks(&self) -> Range<usize> {
        let size = self.volume.blocks.len();
        let count_max = if self.sim.one_in(8) { EXTENT_BLOCKS } else { 3 };
        let count = 1 + self.sim.below(count_max as u64) as usize;
        let first = self.sim.below(size as u64) as usize;
        first..size.min(first + count)
    }

    async fn check_fenced(&mut self, old_writer: Boot) {
        let blocks = self.random_blocks();
        let request = self.volume.begin_change(self.sim, WRITE, &blocks);
        if self
            .clients
            .submit(self.sim, old_writer, request)
            .await
            .is_ok()
        {
            let text = format!(
                "machine {} wrote to {} after machine {} had attached it",
                old_writer.node, self.volume.name, self.writer.node
            );
            self.sim.fail("fencing", text);
        }
    }

    async fn change(
        &mut self,
        operation: VolumeOperation,
        blocks: Range<usize>,
    ) -> Result<(), String> {
        let request = self.volume.begin_change(self.sim, operation, &blocks);
        self.clients.submit(self.sim, self.writer, request).await?;
        for block in &mut self.volume.blocks[blocks] {
            block.cached = block.possible.last().copied();
        }
        self.sim.count("writes and discards");
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), String> {
        let request = self.volume.request(VolumeOperation::Flush, &(0..0));
        self.clients.submit(self.sim, self.writer, request).await?;
        for block in &mut self.volume.blocks {
            if let Some(stamp) = block.cached.take() {
                block.possible = vec![stamp];
            }
        }
        self.sim.count("flushes");
        Ok(())
    }

    async fn read(&mut self, blocks: Range<usize>) -> Result<(), String> {
        let request = self.volume.request(VolumeOperation::Read, &blocks);
        let bytes = self.clients.submit(self.sim, self.writer, request).await?;
        match self.volume.on_read(blocks, &bytes) {
            Ok(()) => self.sim.count("reads"),
            Err(error) => self.sim.fail("data", error),
        }
        Ok(())
    }

    async fn snapshot(&mut self) -> Result<(), String> {
        let sim = self.sim;
        if self.volume.snapshots.len() == SNAPSHOTS_MAX {
            let line = format!("storage delete {}", self.volume.snapshots.remove(0).name);
            sim.exec(self.writer.node, &line).await?;
        }
        let volume = self.volume.name;
        let label = format!("at{}", sim.now().as_nanos());
        let line = format!("storage snapshot {volume} {label}");
        sim.exec(sim.any_member(), &line).await?;
        self.volume.snapshots.push(Snapshot {
            name: format!("{volume}@{label}"),
            blocks: self.volume.blocks.clone(),
        });
        sim.count("snapshots");
        Ok(())
    }

    async fn grow(&mut self) -> Result<(), String> {
        let blocks = self.volume.blocks.len() + EXTENT_BLOCKS;
        if blocks <= BLOCKS_MAX {
            let kibibytes = blocks * BLOCK_BYTES / 1024;
            let line = format!("storage resize {} --size {kibibytes}K", self.volume.name);
            self.sim.exec(self.writer.node, &line).await?;
            self.volume.blocks.extend(empty_extent());
            self.sim.count("resizes");
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Request {
    volume: &'static str,
    operation: VolumeOperation,
    blocks: Range<u64>,
    stamps: Vec<Stamp>,
}

impl Volume {
    fn new(name: &'static str, blocks: Vec<Block>) -> Self {
        Self {
            name,
            blocks,
            ..Self::default()
        }
    }

    fn extents(&self) -> Vec<Range<usize>> {
        let starts = (0..self.blocks.len()).step_by(EXTENT_BLOCKS);
        starts.map(|start| start..start + EXTENT_BLOCKS).collect()
    }

    fn request(&self, operation: VolumeOperation, blocks: &Range<usize>) -> Request {
        Request {
            volume: self.name,
            operation,
            blocks: blocks.start as u64..blocks.end as u64,
            stamps: Vec::new(),
        }
    }

    /// Prepares a write or a discard, which may take effect even if it fails.
    fn begin_change(
        &mut self,
        sim: &Sim,
        operation: VolumeOperation,
        blocks: &Range<usize>,
    ) -> Request {
        let mut request = self.request(operation, blocks);
        for block in &mut self.blocks[blocks.clone()] {
            let stamp = match operation {
                VolumeOperation::Discard => ZEROES,
                _ => 1 + sim.below(u32::MAX.into()),
            };
            block.possible.push(stamp);
            request.stamps.push(stamp);
        }
        request
    }

    fn on_read(&mut self, blocks: Range<usize>, bytes: &[u8]) -> Result<(), String> {
        let name = self.name;
        for (index, bytes) in blocks.zip(bytes.chunks(BLOCK_BYTES)) {
            let block = &mut self.blocks[index];
            let (words, _) = bytes.as_chunks::<8>();
            let mut stamps = Vec::from_iter(words.iter().copied().map(Stamp::from_le_bytes));
            stamps.dedup();
            match (&stamps[..], block.cached) {
                (&[stamp], Some(cached)) if stamp == cached => {}
                // A new writer makes the replicas equal and durable before it serves, so this outcome is final.
                (&[stamp], None) if block.possible.contains(&stamp) => block.possible = vec![stamp],
                _ => {
                    return Err(format!(
                        "block {index} of {name} has {stamps:?}; expected {block:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Boot {
    fn of(sim: &Sim, node: usize) -> Self {
        let number = sim.boots(node);
        Self { node, number }
    }

    fn has_ended(self, sim: &Sim) -> bool {
        !sim.is_up(self.node) || sim.boots(self.node) != self.number
    }
}

impl Clients {
    /// Runs a request on a node, and returns the contents of its buffer.
    async fn submit(&self, sim: &Sim, boot: Boot, request: Request) -> Result<Vec<u8>, String> {
        let title = format!("machine {}: {request:?}", boot.node);
        sim.trace(&title);

        let fill = |buffer: &mut [u8]| {
            for (block, stamp) in buffer.chunks_mut(BLOCK_BYTES).zip(&request.stamps) {
                block.as_chunks_mut::<8>().0.fill(stamp.to_le_bytes());
            }
        };
        let submitted = self.with_client(sim, boot, |client, cx| {
            let volumes = &cx.get::<Storage>().volumes;
            let found = volumes.volume_named(VolumeOwner::Users, request.volume);
            let id = found.map_err(|error| error.to_string())?;
            if !client.has_capacity_for(cx, id) {
                return Err("too many requests".into());
            }
            let transfer = VolumeTransfer::new(id, request.operation, &request.blocks);
            Ok(client.submit(cx, transfer, fill))
        });
        let completion = submitted.map_err(|error| format!("{title}: {error}"))?;
        sim.world().wake(boot.node);

        let poll = || {
            let polled = self.with_client(sim, boot, |_, _| match completion.try_recv() {
                None => Ok(None),
                Some(Ok(Ok(chunk))) => Ok(Some(chunk.bytes().to_vec())),
                Some(Ok(Err(error))) => Err(error.to_string()),
                Some(Err(_)) => Err("cancelled".into()),
            });
            polled.transpose()
        };
        let answer = sim.until(REQUEST_TIMEOUT, poll).await;
        let answer = answer.unwrap_or_else(|| Err("no answer".into()));
        answer.map_err(|error| format!("{title}: {error}"))
    }

    /// Collects a node's completions, and then calls `body`.
    fn with_client<T>(
        &self,
        sim: &Sim,
        boot: Boot,
        body: impl FnOnce(&mut VolumeClient, &mut KernelContext) -> Result<T, String>,
    ) -> Result<T, String> {
        if boot.has_ended(sim) {
            return Err("the node has stopped".into());
        }
        let mut clients = self.0.borrow_mut();
        let client = clients.entry(boot).or_default();
        let mut world = sim.world();
        let cx = world.kernel(boot.node).cx();
        client.step(cx);
        body(client, cx)
    }
}

fn empty_extent() -> Vec<Block> {
    let block = Block {
        possible: vec![ZEROES],
        cached: None,
    };
    vec![block; EXTENT_BLOCKS]
}

/// Creates a distributed volume of one extent.
pub(super) async fn create_volume(sim: &Sim, name: &str) -> Result<(), String> {
    let kibibytes = EXTENT_BLOCKS * BLOCK_BYTES / 1024;
    let line = format!("storage create {name} --type distributed --size {kibibytes}K");
    sim.exec(sim.any_member(), &line).await?;
    Ok(())
}

/// Deletes a distributed volume with its snapshots, which only its writer may do.
pub(super) async fn delete_volume(sim: &Sim, name: &str) -> Result<(), String> {
    let node = sim.any_member();
    sim.exec(node, &format!("diststore attach {name}")).await?;
    sim.exec(node, &format!("storage delete {name} --force"))
        .await?;
    Ok(())
}

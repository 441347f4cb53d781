//! Replicates the cluster's images to every node.
//!
//! Limits: a node fetches one image at a time, and holds one image in memory to serve to other nodes. Invariant: an
//! image is stored only if it matches its digest.

use super::Lookup;
use super::logs::ServiceLogs;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::{Containers, configured_digests, image_path};
use crate::workloads::loading::LOAD_TIMEOUT;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex};
use rayos_base::failure::Failure;
use rayos_base::heap::TryGrow;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileOwner, FileTask};
use rayos_peer::ClusterChannel;
use rayos_workloads::message::{Message, PART_BYTES};
use rayos_workloads::state::{NodeNumber, ScheduleState, decode, encode};

const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum consecutive unanswered requests.
const TRIES_MAX: usize = 40;
/// A node that has dropped its offer must read the file again up to the requested part. Each try allows for this much.
const REREAD_BYTES_PER_TRY: usize = 256 << 10;
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// A served image is dropped from memory after this long without a request.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct ImageReplicator {
    fetch: Option<(Digest, Fetch)>,
    offer: Option<(Digest, Offer)>,
    /// The images that could not be fetched, with the reason and the time of the last failure.
    pub failures: SortedMap<Digest, FetchFailure>,
}

pub struct FetchFailure {
    pub reason: String,
    at: Instant,
}

#[derive(Default)]
struct Fetch {
    bytes: Vec<u8>,
    size: Option<usize>,
    /// The node that sent the last part.
    from: Option<NodeNumber>,
    tries: usize,
    resend_at: Instant,
    /// The task that stores the image. It starts once all bytes have arrived.
    storing: Option<Receiver<Result<(), Failure>>>,
}

enum Offer {
    Reading(FileTask),
    Cached(Instant, Vec<u8>),
}

/// The digest prefix that identifies an image in reports.
pub fn short_id(digest: &Digest) -> u64 {
    digest.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub fn nodes_with_image<'a>(
    state: &'a ScheduleState,
    digest: &Digest,
) -> impl Iterator<Item = NodeNumber> + Clone + use<'a> {
    let image = short_id(digest);
    let reports = state
        .reports
        .iter()
        .filter(move |(node, it)| it.images.contains(&image) && !state.gone.contains(node));
    reports.map(|(node, _)| *node)
}

/// Returns the images of services that this node has.
pub(super) fn reported_images(cx: &KernelContext) -> SortedSet<u64> {
    let programs = &cx.get::<Containers>().programs;
    programs
        .scheduled
        .iter()
        .filter(|it| programs.contains(it))
        .map(short_id)
        .collect()
}

impl ImageReplicator {
    /// Keeps the images of services, lets unused ones expire, and starts fetching a missing one.
    pub fn reconcile(&mut self, state: &ScheduleState, cx: &mut KernelContext) {
        let desired = state.desired.services.values().map(|it| &it.template);
        let planned = state.plan.rollouts.values().flat_map(|it| it.templates());
        let templates = desired.chain(planned).filter(|it| !it.needs.is_machine());
        cx.with(|Containers { programs, .. }: &mut Containers, cx| {
            programs.scheduled = templates.map(|it| it.digest).collect();
            programs.step(cx);
            programs.expire(cx.get::<Database>().has_leader(), cx);
        });
        let missing = Containers::missing_programs(cx);
        let programs = &cx.get::<Containers>().programs;
        self.failures.retain(|it, _| missing.contains(it));
        let failed_at = |digest: &Digest| self.failures.get(digest).map(|it| it.at);
        // An image that no node has must not hold up a new one.
        let has_new = missing.iter().any(|it| failed_at(it).is_none());
        if let Some((digest, fetch)) = &self.fetch
            && fetch.size.is_none()
        {
            let should_yield = has_new && failed_at(digest).is_some();
            if should_yield || !missing.contains(digest) {
                self.fetch = None;
            }
        }
        if self.fetch.is_none()
            && programs.is_listed
            && !cx.get::<Cluster>().joined_nodes().is_empty()
        {
            let due = missing
                .iter()
                .filter(|it| failed_at(it).is_none_or(|at| cx.now() >= at + RETRY_AFTER));
            let next = due.min_by_key(|it| (failed_at(it), !programs.scheduled.contains(*it)));
            self.fetch = next.map(|digest| (*digest, Fetch::default()));
        }
    }

    pub const fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.offer.is_none()
    }

    pub fn step(&mut self, logs: &mut ServiceLogs, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|cluster: &mut Cluster, cx| {
            while let Some((from, message)) = cluster.next_message(ClusterChannel::Images) {
                if let Some(response) = self.on_message(from, message, logs, cx) {
                    // If sending fails, the other node repeats its request.
                    let _ = cluster.send(from, ClusterChannel::Images, &response);
                }
            }
        });
        self.step_offer(now, cx);
        let Some((digest, fetch)) = &mut self.fetch else {
            return;
        };
        let digest = *digest;
        match fetch.step(digest, cx) {
            Ok(false) => return,
            Ok(true) => {}
            Err(reason) => {
                if !self.failures.contains_key(&digest) {
                    let text = format_args!("cannot fetch image {}: {reason}", Hex(&digest[..6]));
                    cx.write_log(Level::Warn, "schedule", text);
                }
                let failure = FetchFailure { reason, at: now };
                self.failures.insert(digest, failure);
            }
        }
        self.fetch = None;
    }

    fn step_offer(&mut self, now: Instant, cx: &mut KernelContext) {
        let Some((_, offer)) = &mut self.offer else {
            return;
        };
        match offer {
            Offer::Reading(work) => match work.step(&mut cx.get_mut::<Storage>().files) {
                None => {}
                Some(Ok(bytes)) => *offer = Offer::Cached(now + OFFER_TIMEOUT, bytes),
                Some(Err(_)) => self.offer = None,
            },
            Offer::Cached(end, _) if now >= *end => self.offer = None,
            Offer::Cached(..) => {}
        }
    }

    fn on_message(
        &mut self,
        from: NodeNumber,
        message: &[u8],
        logs: &mut ServiceLogs,
        cx: &mut KernelContext,
    ) -> Option<Vec<u8>> {
        let now = cx.now();
        let (message, part) = decode(message)?;
        match message {
            Message::Logs(message) => return logs.on_message(from, message, cx),
            Message::Code(message) => {
                return cx
                    .with(|it: &mut Containers, cx| it.on_code_message(from, message, part, cx));
            }
            Message::Request { digest, .. }
                if self.offer.is_none() && cx.get::<Containers>().programs.contains(&digest) =>
            {
                let max_bytes = Containers::program_bytes_max(cx);
                let work = FileTask::read(
                    &mut cx.get_mut::<Storage>().files,
                    FileOwner::KERNEL,
                    &image_path(&digest),
                    FileAction::Send,
                    max_bytes,
                );
                self.offer = Some((digest, Offer::Reading(work.ok()?)));
            }
            Message::Request { digest, offset }
                if let Some((offered, offer)) = &mut self.offer
                    && digest == *offered =>
            {
                let (bytes, size) = match offer {
                    // Reading a large image takes longer than the other node waits.
                    Offer::Reading(work) => {
                        let size = cx.get::<Containers>().programs.size(&digest)?;
                        (work.contents(), size as usize)
                    }
                    Offer::Cached(end, bytes) => {
                        *end = now + OFFER_TIMEOUT;
                        (&bytes[..], bytes.len())
                    }
                };
                let mut response = encode(&Message::Part {
                    digest,
                    offset,
                    size,
                });
                let part = bytes.get(offset..)?.chunks(PART_BYTES).next()?;
                response.extend(part);
                return Some(response);
            }
            Message::Part {
                digest,
                offset,
                size,
            } if let Some((wanted, fetch)) = &mut self.fetch
                && digest == *wanted
                && offset == fetch.bytes.len()
                && fetch.storing.is_none() =>
            {
                fetch.bytes.extend_from_slice(part);
                fetch.from = Some(from);
                fetch.size = Some(size);
                fetch.tries = 0;
                fetch.resend_at = now;
            }
            _ => {}
        }
        None
    }
}

/// Returns the nodes to ask for an image.
///
/// An image that only other nodes have configured is requested only from them.
fn sources(digest: &Digest, cx: &KernelContext) -> Vec<NodeNumber> {
    let config = cx.config.current();
    let mut nodes = cx.get::<Cluster>().joined_nodes();
    let uses = |node: &NodeNumber| configured_digests(&config.for_node(*node)).contains(digest);
    if !cx.get::<Containers>().programs.scheduled.contains(digest) && !uses(&config.node()) {
        nodes.retain(uses);
    }
    nodes
}

impl Fetch {
    /// Advances the download, and returns whether the image has been stored.
    fn step(&mut self, digest: Digest, cx: &mut KernelContext) -> Result<bool, String> {
        let now = cx.now();
        if let Some(task) = &self.storing {
            return match task.try_recv() {
                None => Ok(false),
                Some(Ok(Ok(()))) => Ok(true),
                Some(Ok(Err(failure))) => Err(failure.text),
                Some(Err(closed)) => Err(Failure::from(closed).text),
            };
        }
        if now < self.resend_at {
            return Ok(false);
        }
        if self.size.is_some_and(|size| self.bytes.len() >= size) {
            let bytes = core::mem::take(&mut self.bytes);
            let task = async move |mut cx| {
                Containers::make_room(&mut cx, bytes.len()).await;
                Containers::store_program(&mut cx, digest, bytes).await
            };
            self.storing = Some(cx.start_task(LOAD_TIMEOUT, task));
            return Ok(false);
        }
        let size = self.size.unwrap_or(0);
        if size > self.bytes.capacity() && size > Containers::program_bytes_max(cx) {
            return Err(Containers::TOO_LARGE.into());
        }
        if self.bytes.try_grow_exact(size - self.bytes.len()).is_err() {
            return Err("not enough free memory; see mem".into());
        }
        if self.tries >= TRIES_MAX + self.bytes.len() / REREAD_BYTES_PER_TRY {
            return Err("no other node has sent it; see cluster peers, or pull it again".into());
        }
        let request = encode(&Message::Request {
            digest,
            offset: self.bytes.len(),
        });
        // Ask all nodes until one answers, and again if that one falls silent.
        let nodes = match self.from {
            Some(node) if self.tries < 3 => Vec::from([node]),
            _ => sources(&digest, cx),
        };
        for node in nodes {
            // Ignore a send error, because the request is repeated after `RESEND_INTERVAL`.
            let _ = cx
                .get_mut::<Cluster>()
                .send(node, ClusterChannel::Images, &request);
        }
        self.tries += 1;
        self.resend_at = now + RESEND_INTERVAL;
        Ok(false)
    }
}

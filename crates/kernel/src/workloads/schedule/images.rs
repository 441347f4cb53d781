//! Copies the plan's images to every node, so that any of them can take over.
//!
//! Limits: a node fetches one image at a time, and holds one image in memory to serve to other nodes. Invariant: an
//! image is stored only if its digest matches the plan.

use super::state::{NodeNumber, ScheduleState, decode, encode};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::{
    Containers, IMAGE_FOLDER, LOAD_TIMEOUT, image_path, run_file_task,
};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::failure::Failure;
use rayos_base::heap::TryGrow;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileTask};
use rayos_peer::ClusterChannel;
use serde::{Deserialize, Serialize};

/// Size of each transferred part of an image. It is small enough not to delay the leader's heartbeats.
const PART_BYTES: usize = 16 << 10;
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum consecutive unanswered requests.
const TRIES_MAX: usize = 40;
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// A served image is dropped from memory after this long without a request.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub enum Message {
    Request {
        digest: Digest,
        offset: usize,
    },
    /// A part of an image. The part's bytes follow this message.
    Part {
        digest: Digest,
        offset: usize,
        size: usize,
    },
}

#[derive(Default)]
pub struct ImageReplicator {
    fetch: Option<(Digest, Fetch)>,
    offer: Option<(Digest, Offer)>,
    removal: Option<FileTask>,
    /// The image that could not be fetched, with the reason and the time of the failure.
    pub failure: Option<(Digest, String, Instant)>,
}

#[derive(Default)]
struct Fetch {
    bytes: Vec<u8>,
    size: Option<usize>,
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

impl ImageReplicator {
    /// Pins the needed images, starts fetching a missing one, and removes an unneeded one. Returns the needed images
    /// that this node has.
    pub fn reconcile(
        &mut self,
        state: &ScheduleState,
        is_current: bool,
        cx: &mut KernelContext,
    ) -> BTreeSet<u64> {
        let now = cx.now();
        let desired = state.desired.services.values().map(|it| &it.template);
        let planned = state.plan.rollouts.values().flat_map(|it| it.templates());
        let needed: BTreeSet<_> = desired
            .chain(planned)
            .filter(|it| !it.needs.is_machine())
            .map(|it| it.digest)
            .collect();
        let Containers { images, table, .. } = cx.get_mut::<Containers>();
        let (present, missing): (Vec<Digest>, Vec<Digest>) =
            needed.iter().partition(|it| images.maybe_pin(it));
        self.failure
            .take_if(|(digest, ..)| !missing.contains(digest));
        if is_current && self.fetch.is_none() && self.removal.is_none() {
            let unused = images.unpin_unused(&needed, table);
            let files = &mut cx.get_mut::<Storage>().files;
            self.removal = unused.and_then(|it| {
                FileTask::write(files, &image_path(&it), FileAction::Remove, Vec::new()).ok()
            });
            if self
                .failure
                .as_ref()
                .is_none_or(|(.., at)| now >= *at + RETRY_AFTER)
            {
                // Try the other images before retrying the one that failed.
                let failed = self.failure.as_ref().map(|(digest, ..)| digest);
                let offered = missing
                    .iter()
                    .filter(|it| nodes_with_image(state, it).next().is_some());
                self.fetch = offered
                    .min_by_key(|it| Some(*it) <= failed)
                    .map(|digest| (*digest, Fetch::default()));
            }
        }
        present.iter().map(short_id).collect()
    }

    pub fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.offer.is_none() && self.removal.is_none()
    }

    pub fn step(&mut self, state: &ScheduleState, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|cluster: &mut Cluster, cx| {
            while let Some((from, message)) = cluster.next_message(ClusterChannel::Images) {
                if let Some(response) = self.on_message(message, cx) {
                    // If sending fails, the other node repeats its request.
                    let _ = cluster.send(from, ClusterChannel::Images, &response);
                }
            }
        });
        let files = &mut cx.get_mut::<Storage>().files;
        self.removal.take_if(|work| work.step(files).is_some());
        self.offer = self.offer.take().and_then(|(digest, offer)| match offer {
            Offer::Reading(mut work) => match work.step(files) {
                None => Some((digest, Offer::Reading(work))),
                Some(bytes) => Some((digest, Offer::Cached(now + OFFER_TIMEOUT, bytes.ok()?))),
            },
            Offer::Cached(end, _) => (now < end).then_some((digest, offer)),
        });
        let Some((digest, fetch)) = &mut self.fetch else {
            return;
        };
        let digest = *digest;
        match fetch.step(digest, state, cx) {
            Ok(false) => return,
            Ok(true) => {}
            Err(why) => {
                cx.write_log(
                    Level::Warn,
                    "schedule",
                    format_args!("cannot fetch image {}: {why}", Hex(&digest[..6])),
                );
                self.failure = Some((digest, why, now));
            }
        }
        self.fetch = None;
    }

    fn on_message(&mut self, message: &[u8], cx: &mut KernelContext) -> Option<Vec<u8>> {
        let now = cx.now();
        let (message, part) = decode(message)?;
        match message {
            Message::Request { digest, .. } if self.offer.is_none() => {
                let max_bytes = Containers::program_bytes_max(cx);
                let work = FileTask::read(
                    &mut cx.get_mut::<Storage>().files,
                    &image_path(&digest),
                    FileAction::Send,
                    max_bytes,
                );
                self.offer = Some((digest, Offer::Reading(work.ok()?)));
            }
            Message::Request { digest, offset }
                if let Some((offered, Offer::Cached(end, bytes))) = &mut self.offer
                    && digest == *offered =>
            {
                *end = now + OFFER_TIMEOUT;
                let mut response = encode(&Message::Part {
                    digest,
                    offset,
                    size: bytes.len(),
                });
                response.extend(bytes.get(offset..)?.chunks(PART_BYTES).next()?);
                return Some(response);
            }
            Message::Part {
                digest,
                offset,
                size,
            } if let Some((wanted, fetch)) = &mut self.fetch
                && (digest, offset) == (*wanted, fetch.bytes.len())
                && fetch.storing.is_none() =>
            {
                fetch.bytes.extend_from_slice(part);
                (fetch.size, fetch.tries, fetch.resend_at) = (Some(size), 0, now);
            }
            _ => {}
        }
        None
    }
}

impl Fetch {
    /// Advances the download, and returns whether the image has been stored.
    fn step(
        &mut self,
        digest: Digest,
        state: &ScheduleState,
        cx: &mut KernelContext,
    ) -> Result<bool, String> {
        let now = cx.now();
        if let Some(task) = &self.storing {
            let result = task.try_recv().map(|it| it?).transpose();
            return result.map(|it| it.is_some()).map_err(|it| it.text);
        }
        if now < self.resend_at {
            return Ok(false);
        }
        if self.size.is_some_and(|size| self.bytes.len() >= size) {
            let bytes = core::mem::take(&mut self.bytes);
            let task = async move |mut cx| store(&mut cx, digest, bytes).await;
            self.storing = Some(cx.start_task(LOAD_TIMEOUT, task));
            return Ok(false);
        }
        let size = self.size.unwrap_or(0);
        if size > Containers::program_bytes_max(cx)
            || self.bytes.try_grow_exact(size - self.bytes.len()).is_err()
        {
            return Err("it is too large for this node's memory".into());
        }
        // A node needs time to read the file, so ask the same node several times before trying the next one.
        if self.from.is_none() || self.tries % 4 == 3 {
            self.from =
                nodes_with_image(state, &digest).min_by_key(|node| Some(*node) <= self.from);
        }
        let node = self
            .from
            .filter(|_| self.tries < TRIES_MAX)
            .ok_or("no node sends it")?;
        let request = encode(&Message::Request {
            digest,
            offset: self.bytes.len(),
        });
        // Ignore a send error, because the request is repeated after `RESEND_INTERVAL`.
        let _ = cx
            .get_mut::<Cluster>()
            .send(node, ClusterChannel::Images, &request);
        (self.tries, self.resend_at) = (self.tries + 1, now + RESEND_INTERVAL);
        Ok(false)
    }
}

/// Verifies an image, writes it to the disk and pins it.
async fn store(cx: &mut TaskContext, digest: Digest, bytes: Vec<u8>) -> Result<(), Failure> {
    let size = bytes.len() as u64;
    let check = move || (sha256(&[&bytes]) == digest).then_some(bytes);
    let options = JobOptions::normal(Duration::from_millis(5));
    let checked = cx.with(|kernel, _| kernel.start_job(options, check));
    let checked = checked.map_err(|_| "all cores are busy")?.await.ok();
    let bytes = checked.flatten().ok_or("it does not match its digest")?;
    let start = |cx: &mut TaskContext, path: &str, action, bytes| {
        cx.with(|it, _| FileTask::write(&mut it.get_mut::<Storage>().files, path, action, bytes))
    };
    let folder = start(cx, IMAGE_FOLDER, FileAction::MakeDirectory, Vec::new())?;
    // Ignore the error, because the directory may exist already.
    let _ = run_file_task(cx, folder).await;
    let file = start(cx, &image_path(&digest), FileAction::Receive, bytes)?;
    run_file_task(cx, file).await?;
    Ok(cx.with(|kernel, _| kernel.get_mut::<Containers>().images.pin(digest, size))?)
}

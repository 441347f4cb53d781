//! Replicates the cluster's images to every node.
//!
//! Limits: a node fetches one image at a time.
//! Invariant: an image is stored only if it matches its digest.

use super::standby::StandbyImages;
use super::{configured_digests, linux_image, replication};
use crate::cluster::Cluster;
use crate::cluster::fetch::{Fetch, FetchRequest, Upload};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::LOAD_TIMEOUT;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_planner::state::{NodeNumber, Plan, ScheduleState, ServiceTemplate, short_id};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_transport::bulk::BulkService;

/// How long a new image is searched for before that counts as a failure. The node that has it may still be starting.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// How long a fetch waits for nodes that are busy sending images to others.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(5);

type TaskResult = Receiver<Result<(), Failure>>;

#[derive(Default)]
pub(crate) struct ImageReplicator {
    fetch: Option<(Digest, TaskResult)>,
    uploads: Vec<TaskResult>,
    pub(crate) standby: StandbyImages,
    /// The images that could not be fetched, with the reason and the time of the last failure.
    pub failures: SortedMap<Digest, FetchFailure>,
}

pub(crate) struct FetchFailure {
    pub reason: String,
    at: Instant,
}

pub(crate) fn nodes_with_image<'a>(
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

fn container_templates(state: &ScheduleState) -> impl Iterator<Item = &ServiceTemplate> {
    let desired = state.desired.services.values().map(|it| &it.template);
    let planned = state.plan.rollouts.values().flat_map(|it| it.templates());
    desired.chain(planned).filter(|it| !it.needs.is_machine())
}

/// Returns the short IDs of the services' images that this node has completely. A Linux image counts only if the node
/// has all its layers.
pub(crate) fn reported_images(state: &ScheduleState, cx: &KernelContext) -> SortedSet<u64> {
    let layered = container_templates(state).filter(|it| it.needs.features().has_layers);
    let layered: SortedSet<Digest> = layered.map(|it| it.digest).collect();
    let programs = &cx.get::<Containers>().programs;
    programs
        .scheduled
        .iter()
        .filter(|it| programs.contains(it))
        .filter(|it| !layered.contains(*it) || replication::has_layers(cx, it))
        .map(short_id)
        .collect()
}

pub(crate) fn reported_unpacked(cx: &KernelContext) -> SortedSet<u64> {
    linux_image::unpacked_images(cx)
        .iter()
        .map(short_id)
        .collect()
}

/// Returns the Linux images of the running services that may fail over to `node`.
fn failover_images(state: &ScheduleState, node: NodeNumber) -> SortedSet<Digest> {
    let mut images = SortedSet::new();
    for (name, rollout) in &state.plan.rollouts {
        let template = &rollout.target;
        let is_running = state
            .plan
            .replicas_of(name)
            .any(|it| !state.is_completed(it));
        let fails_over = template.spec.lifecycle.restart != RestartPolicy::Never
            && template.needs.node.is_none_or(|it| it == node);
        if is_running && fails_over && template.needs.features().has_layers {
            images.insert(template.digest);
        }
    }
    images
}

/// Whether any version or replica in the plan has an image with layers.
fn uses_layers(plan: &Plan) -> bool {
    let templates = plan.rollouts.values().flat_map(|it| it.templates());
    let of_replicas = plan.replicas.iter().map(|it| &it.needs);
    let mut needs = templates.map(|it| &it.needs).chain(of_replicas);
    needs.any(|it| it.features().has_layers)
}

impl ImageReplicator {
    /// Protects the images of services from deletion, lets unused images expire, and starts fetching a missing one.
    pub(crate) fn reconcile(
        &mut self,
        state: &ScheduleState,
        has_leader: bool,
        cx: &mut KernelContext,
    ) {
        let templates = container_templates(state);
        cx.with(|Containers { programs, .. }: &mut Containers, cx| {
            programs.scheduled = templates.map(|it| it.digest).collect();
            programs.step(cx);
            programs.expire(has_leader, cx);
        });

        replication::reconcile(cx, uses_layers(&state.plan));
        let own = cx.config.current().node();
        self.standby.step(cx, &|| failover_images(state, own));
        let missing = Containers::missing_programs(cx);
        let programs = &cx.get::<Containers>().programs;
        self.failures.retain(|it, _| missing.contains(it));
        let failed_at = |digest: &Digest| self.failures.get(digest).map(|it| it.at);
        self.fetch.take_if(|(digest, _)| !missing.contains(digest));

        if self.fetch.is_none()
            && programs.is_listed
            && !cx.get::<Cluster>().joined_nodes().is_empty()
        {
            let due = missing
                .iter()
                .filter(|it| failed_at(it).is_none_or(|at| cx.now() >= at + RETRY_AFTER));
            let next = due.min_by_key(|it| (failed_at(it), !programs.scheduled.contains(*it)));
            let Some(&digest) = next else {
                return;
            };

            // A retry asks the other nodes only once, so that an image that nobody has cannot delay the other images.
            let deadline = match failed_at(&digest) {
                Some(_) => cx.now(),
                None => cx.now() + SEARCH_TIMEOUT,
            };
            let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                fetch_image(&mut cx, digest, deadline).await
            });
            self.fetch = Some((digest, task));
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.fetch.is_none()
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        self.uploads.retain(|it| !it.is_ready());
        while let Some(upload) = Upload::accept(cx, BulkService::Files) {
            let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                serve(&mut cx, upload).await
            });
            self.uploads.push(task);
        }
        if let Some((digest, task)) = self.fetch.take_if(|(_, task)| task.is_ready())
            && let Some(Ok(Err(failure))) = task.try_recv()
        {
            let reason = failure.text;
            if !self.failures.contains_key(&digest) {
                let text = format_args!("cannot fetch image {}: {reason}", Hex(&digest[..6]));
                cx.write_log(Level::Warn, "schedule", text);
            }
            let at = cx.now();
            self.failures.insert(digest, FetchFailure { reason, at });
        }
    }
}

async fn serve(cx: &mut TaskContext, mut upload: Upload) -> Result<(), Failure> {
    let sent = match upload.request(cx).await? {
        FetchRequest::Image(digest) => Containers::upload_program(cx, &mut upload, digest).await,
        FetchRequest::Code { compiler, module } => {
            return Containers::upload_code(cx, upload, compiler, module).await;
        }
        FetchRequest::Layer {
            digest,
            size,
            offset,
        } => replication::upload_layer(cx, &mut upload, digest, size, offset).await,
        FetchRequest::CompleteImage(digest)
            if cx.with(|kernel, _| replication::has_layers(kernel, &digest)) =>
        {
            Containers::upload_program(cx, &mut upload, digest).await
        }
        FetchRequest::CompleteImage(_) | FetchRequest::Update(_) => Ok(()),
    };
    upload.finish(cx, sent).await
}

/// Returns the nodes to ask for an image.
///
/// Usually these are all other nodes that are up. But if neither a service of the cluster nor this node's own
/// configuration uses the image, only the nodes whose own configuration uses it are asked.
fn sources(digest: &Digest, cx: &KernelContext) -> Vec<NodeNumber> {
    let config = cx.config.current();
    let mut nodes = cx.get::<Cluster>().joined_nodes();
    let uses = |node: &NodeNumber| configured_digests(&config.for_node(*node)).contains(digest);
    if !cx.get::<Containers>().programs.scheduled.contains(digest) && !uses(&config.node()) {
        nodes.retain(uses);
    }
    nodes
}

/// Downloads an image from the other nodes, and stores the first intact copy. If no node has the image, this keeps
/// asking until `deadline`.
async fn fetch_image(
    cx: &mut TaskContext,
    digest: Digest,
    deadline: Instant,
) -> Result<(), Failure> {
    let bytes_max = cx.with(|kernel, _| Containers::program_bytes_max(kernel));
    loop {
        let nodes = cx.with(|kernel, _| sources(&digest, kernel));
        let mut fetch = Fetch::new(FetchRequest::Image(digest), nodes, BUSY_TIMEOUT);
        let mut last_failure = None;
        while let Some(mut download) = fetch.next_download(cx).await {
            if download.size > bytes_max {
                last_failure = Some(Failure::from(Containers::TOO_LARGE));
                continue;
            }
            let stored = Containers::download_program(cx, &mut download, digest).await;
            if !download.has_failed {
                return stored;
            }
            last_failure = stored.err();
        }
        if let Some(failure) = last_failure {
            return Err(failure);
        }
        if cx.with(|kernel, _| kernel.now() >= deadline) {
            return Err("no other node has sent it; see cluster peers, or pull it again".into());
        }
        cx.sleep(SEARCH_INTERVAL).await;
    }
}

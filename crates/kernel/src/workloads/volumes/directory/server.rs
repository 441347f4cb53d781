//! Serves the files in the directories of projects, one task per directory.
//!
//! On the directory's home, the task mounts the volume in a sandbox, and keeps it mounted for a while after the last
//! request.
//!
//! Limits: `OPEN_DIRECTORIES_MAX`, of which one user may take only a part, and `FORWARDED_REQUESTS_MAX`; further
//! requests wait. Each client has at most one request in a queue.
//! Invariant: a volume is mounted only while the scheduler has not given it to a replica on another node.

use super::forward;
use crate::cluster::kv::TableUpdate;
use crate::cluster::objects::has_placement_map;
use crate::cluster::streams::NodeStream;
use crate::security::users::User;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::linux::files::VolumeFiles;
use crate::workloads::containers::service::{all_containers, all_services};
use crate::workloads::containers::{ContainerSettings, storage_names};
use crate::workloads::schedule::changes::{ensure_diststore, store};
use crate::workloads::schedule::{Scheduler, node};
use crate::workloads::volumes::{Lookup, VolumeServices, writer_or_self};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::{Rc, Weak};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::share::has_share_left;
use rayos_base::sorted::SortedSet;
use rayos_base::subject::UserId;
use rayos_base::task::LocalSemaphore;
use rayos_base::time::Duration;
use rayos_init_protocol::files::{PathError, PathOperation, PathRequest, PathResponse};
use rayos_planner::state::{DESIRED_STATE, NodeNumber};
use rayos_service_spec::project::{ProjectName, directory_volume};
use rayos_volumes::{VolumeError, VolumeId, VolumeOwner};
use serde::{Deserialize, Serialize};

/// How long a request may take. This is long enough for the first boot of Linux and for formatting the volume.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// How many directories may be open at once. Each may need a sandbox of its own.
const OPEN_DIRECTORIES_MAX: usize = 8;
/// How many requests of other nodes may be under way at once. Each may hold a chunk of a file.
const FORWARDED_REQUESTS_MAX: usize = 64;
const LINGER_TIME: Duration = Duration::from_secs(10);
/// How long a directory stays mounted after a write. This is longer than `LINGER_TIME`, because an upload fails if the
/// volume is unmounted between two of its writes.
const UPLOAD_LINGER_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Serialize, Deserialize)]
pub struct DirectoryRequest {
    pub project: String,
    /// The user whose quota is charged if this request creates the directory.
    pub user: Option<String>,
    pub file: PathRequest,
}

#[derive(Serialize, Deserialize)]
pub enum DirectoryReply {
    /// The client should ask again: this node is busy, or is not the one that has the directory.
    Retry,
    Error(PathError),
    /// The result of the request. `mount` is a random number that changes each time the volume is mounted.
    Response {
        mount: u64,
        response: PathResponse,
    },
}

impl From<Failure> for DirectoryReply {
    fn from(failure: Failure) -> Self {
        Self::Error(PathError::Failed(failure.text))
    }
}

type RequestQueue = RefCell<VecDeque<(DirectoryRequest, Sender<DirectoryReply>)>>;

#[derive(Default)]
pub(crate) struct DirectoryServer {
    open: Vec<OpenDirectory>,
    /// Each request of another node holds a permit while it is under way.
    forwarded: LocalSemaphore<FORWARDED_REQUESTS_MAX>,
}

struct OpenDirectory {
    project: ProjectName,
    /// The user who has opened the directory. `None` for an admin.
    user: Option<String>,
    /// The waiting requests. The task owns the queue, so the requests are cancelled when the task ends.
    queue: Weak<RequestQueue>,
    _task: Receiver<Result<(), Failure>>,
}

impl DirectoryServer {
    /// Queues a request, and returns the receiver for its reply. If the request is dropped, for example because too
    /// many directories are open, the receiver is cancelled. The caller treats that as `DirectoryReply::Retry`.
    fn submit(
        &mut self,
        cx: &mut KernelContext,
        request: DirectoryRequest,
    ) -> Receiver<DirectoryReply> {
        let (sender, receiver) = channel();
        if let Some(project) = ProjectName::parse(&request.project)
            && let Some(queue) = self.queue_of(cx, project, request.user.as_deref())
        {
            let mut queue = queue.borrow_mut();
            queue.retain(|(_, sender)| !sender.is_closed());
            queue.push_back((request, sender));
            cx.request_tick();
        }
        receiver
    }

    fn queue_of(
        &mut self,
        cx: &mut KernelContext,
        project: ProjectName,
        user: Option<&str>,
    ) -> Option<Rc<RequestQueue>> {
        self.open.retain(|it| it.queue.strong_count() > 0);
        if let Some(open) = self.open.iter().find(|it| it.project == project) {
            return open.queue.upgrade();
        } else if self.open.len() == OPEN_DIRECTORIES_MAX {
            return None;
        }

        let holders = self.open.iter().map(|it| it.user.as_deref());
        if user.is_some() && !has_share_left(OPEN_DIRECTORIES_MAX, holders, &user) {
            return None;
        }

        let queue = Rc::<RequestQueue>::default();
        let task_queue = queue.clone();
        self.open.push(OpenDirectory {
            project: project.clone(),
            user: user.map(String::from),
            queue: Rc::downgrade(&queue),
            _task: cx.start_task(REQUEST_TIMEOUT, async move |mut cx| {
                serve(&mut cx, &project, &task_queue).await;
                cx.with(|cx, _| cx.request_tick());
                Ok(())
            }),
        });
        Some(queue)
    }

    /// Closes the directories that are on these volumes.
    pub(crate) fn close(&mut self, storage_names: &[&String]) {
        self.open
            .retain(|it| !storage_names.contains(&&volume_of(&it.project)));
    }
}

/// Runs a request on this node.
pub(super) async fn run(cx: &mut TaskContext, request: DirectoryRequest) -> DirectoryReply {
    let receiver = cx.with(|kernel, _| {
        kernel.with(|it: &mut VolumeServices, cx| it.directories.submit(cx, request))
    });
    receiver.await.unwrap_or(DirectoryReply::Retry)
}

/// Answers a request of another node.
pub(super) async fn serve_forwarded(
    cx: &mut TaskContext,
    client: &NodeStream<DirectoryReply>,
    request: DirectoryRequest,
) -> Result<(), Failure> {
    let permit = cx.with(|kernel, _| {
        let server = &kernel.get::<VolumeServices>().directories;
        server.forwarded.try_acquire()
    });
    let Some(_permit) = permit else {
        return client.send(cx, &DirectoryReply::Retry).await;
    };

    let work = async move |cx: &mut TaskContext| run(cx, request).await;
    forward::answer(cx, client, work).await;
    Ok(())
}

/// Returns the name of a project's directory in the storage subsystem, such as `ext4.shop-_dir`.
fn volume_of(project: &ProjectName) -> String {
    let [_, linux] = storage_names(&directory_volume(project).unwrap_or_default());
    linux
}

fn find_volume(cx: &KernelContext, project: &ProjectName) -> Result<VolumeId, VolumeError> {
    let volumes = &cx.get::<Storage>().volumes;
    volumes.volume_named(VolumeOwner::Users, &volume_of(project))
}

/// Whether the project's directory is a volume in this node's own pool.
pub(crate) fn is_local(cx: &KernelContext, project: &ProjectName) -> bool {
    find_volume(cx, project).is_ok_and(|it| !it.is_distributed())
}

fn all_settings(cx: &KernelContext) -> impl Iterator<Item = ContainerSettings> {
    let config = cx.config.current();
    all_services(config).chain(all_containers(config))
}

/// Returns the projects that have a directory. The candidates come from the names of the volumes. Such a name does not
/// always reveal its project, so the projects of all services are candidates too.
pub(super) fn project_names(cx: &KernelContext) -> Vec<String> {
    let volumes = cx
        .get::<Storage>()
        .volumes
        .distributed
        .volumes
        .iter()
        .flatten();
    let candidates = volumes.filter_map(|volume| {
        let (_format, name) = volume.name.split_once('.')?;
        let (prefix, _short) = name.rsplit_once('-')?;
        ProjectName::parse(&prefix.replace("--", "-"))
    });
    let applied = all_settings(cx).filter_map(|it| it.spec.project);
    let found = candidates
        .chain(applied)
        .filter(|it| find_volume(cx, it).is_ok());
    SortedSet::from_iter(found.map(|it| it.to_string()))
        .into_iter()
        .collect()
}

/// Returns the node that serves a project's directory, which is the node of a replica that mounts the directory.
/// Without such a replica, it is the node that has the volume attached. Otherwise clients on two nodes would keep
/// taking the volume from each other.
pub(super) fn home_of(cx: &KernelContext, project: &ProjectName) -> NodeNumber {
    if is_local(cx, project) {
        return node(cx);
    }
    let state = &cx.get::<Scheduler>().state;
    let name = directory_volume(project).unwrap_or_default().to_string();
    let mut replicas = state.plan.replicas.iter();
    if let Some(replica) =
        replicas.find(|it| it.needs.volumes.contains(&name) && !state.gone.contains(&it.node))
    {
        return replica.node;
    }
    writer_or_self(cx, &volume_of(project))
}

fn is_still_here(cx: &KernelContext, project: &ProjectName) -> bool {
    let attached = volume_client::find(cx, VolumeOwner::Users, &volume_of(project));
    attached.is_ok() && home_of(cx, project) == node(cx)
}

async fn serve(cx: &mut TaskContext, project: &ProjectName, queue: &RequestQueue) {
    let Some((mut request, mut sender)) = queue.borrow_mut().pop_front() else {
        return;
    };
    let files = match Box::pin(mount(cx, project, &request)).await {
        Ok(files) => files,
        Err(reply) => return sender.send(reply),
    };

    let mount = cx.with(|kernel, _| u64::from_le_bytes(kernel.random_bytes()));
    loop {
        let result = files.request(cx, &request.file).await;
        if !cx.with(|kernel, _| is_still_here(kernel, project)) {
            return;
        }
        match result {
            Ok(Ok(response)) => sender.send(DirectoryReply::Response { mount, response }),
            Ok(Err(error)) => sender.send(DirectoryReply::Error(error)),
            Err(failure) => return sender.send(failure.into()),
        }

        let linger_time = match request.file.operation {
            PathOperation::Create { .. } | PathOperation::Write { .. } => UPLOAD_LINGER_TIME,
            _ => LINGER_TIME,
        };
        let deadline = cx.with(|kernel, _| kernel.now() + linger_time);
        let next = cx.poll_each_tick(|kernel| {
            if kernel.now() >= deadline || files.is_closed() || !is_still_here(kernel, project) {
                return Some(None);
            }
            queue.borrow_mut().pop_front().map(Some)
        });
        let Some(next) = next.await else { return };
        (request, sender) = next;
    }
}

async fn mount(
    cx: &mut TaskContext,
    project: &ProjectName,
    request: &DirectoryRequest,
) -> Result<VolumeFiles, DirectoryReply> {
    let name = directory_volume(project).map_err(Failure::from)?;
    cx.wait_until(is_storage_ready).await;
    let is_distributed = !cx.with(|kernel, _| is_local(kernel, project));
    if is_distributed {
        // Catch up with the replicated store. With an outdated view of where replicas run, this node could take the
        // volume from a running service.
        store(cx, TableUpdate::new(DESIRED_STATE)).await?;
        if cx.with(|kernel, _| has_placement_map(kernel)) {
            ensure_diststore(cx).await?;
        }
    }

    match cx.with(|kernel, _| find_volume(kernel, project)) {
        Ok(_) => {}
        Err(VolumeError::NoVolume) => {
            cx.with(|kernel, _| check_not_bound(kernel, &name))?;
            let creates = matches!(
                request.file.operation,
                PathOperation::Create { .. } | PathOperation::MakeDirectory { .. }
            );
            if !creates {
                return Err(DirectoryReply::Error(PathError::NotFound));
            }
            ensure_diststore(cx).await?;
        }
        Err(error) => return Err(Failure::from(error).into()),
    }

    // The directory holds the bind mounts of Linux containers, for which an operator without limits is not charged.
    let is_charged = |name: &&str| {
        let user = cx.with(|kernel, _| kernel.config.current().get::<User>(name));
        user.is_none_or(|it| it.is_limited())
    };
    let payer = request.user.as_deref().filter(is_charged);
    let user = payer.and_then(UserId::named);

    // If the volume is attached here now but gone when it is opened, a service on another node has taken it. Opening
    // must then fail instead of taking the volume back.
    let must_be_attached = is_distributed && cx.with(|kernel, _| is_still_here(kernel, project));
    let mut observer = cx.clone();
    let mut opening = pin!(VolumeFiles::open(
        cx,
        &name,
        is_distributed,
        must_be_attached,
        user
    ));

    // Opening first boots Linux, and only then attaches the volume to this node. Give up if the volume goes to a
    // service on another node meanwhile.
    let opened = poll_fn(|context| {
        if observer.with(|kernel, _| home_of(kernel, project) != node(kernel)) {
            return Poll::Ready(Err(DirectoryReply::Retry));
        }
        opening.as_mut().poll(context).map_err(DirectoryReply::from)
    });
    opened.await
}

/// Fails if services mount this directory as a local volume of their own node. This node would create a distributed
/// volume of the same name, and those services would never see its files.
fn check_not_bound(cx: &KernelContext, volume: &str) -> Result<(), Failure> {
    let mut mounts = all_settings(cx).flat_map(|it| it.spec.mounts.volumes);
    let scheduled = cx.get::<Scheduler>().state.desired.services.values();
    let mut distributed = scheduled.flat_map(|it| &it.template.needs.volumes);
    if mounts.any(|it| it.volume.as_str() == volume) && distributed.all(|it| it != volume) {
        return Err("the directory is local to the node on which the project has started; connect to that node".into());
    }
    Ok(())
}

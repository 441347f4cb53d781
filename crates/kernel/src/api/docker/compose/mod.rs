//! `schedule apply`: a Compose client that runs in the node.
//!
//! A Compose file must mean the same to `docker compose up` and to this command. So `rayos_docker::compose` turns the
//! file into the requests that Compose would send, and the `Client` passes them to the handlers of the Docker API.
//!
//! Like Compose, the command makes many small changes, and keeps no state of its own: the labels of the containers say
//! which service and which version of the file each one stands for. The command can be interrupted anywhere, and the
//! next one continues from what it finds.
//!
//! - A *member* is a container that Compose or this command has created for a service of the project.
//! - An *orphan* is a member whose service the file no longer has. A service of an inactive profile is left alone.
//! - A *job* is a service with the key `cron`. It has no member, because each of its runs gets a new container.

mod checks;
mod client;
mod jobs;
mod service;
mod source;

use super::caller::ApiCaller;
use super::images;
use super::mounts::bind_subpath;
use super::volumes::VolumeTable;
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::containers::images::image_task;
use crate::workloads::containers::images::replication::wait_for_copies;
use crate::workloads::containers::{PulledImages, image_of};
use crate::workloads::name::{NAME_BYTES_MAX, Name};
use crate::workloads::networking::networks;
use crate::workloads::operations::container;
use crate::workloads::schedule::inventory::{self, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use client::{Client, Member, archive_of, failure_of};
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedSet;
use rayos_docker::compose::{
    ComposeRequests, HASH_LABEL, NamedRequest, PullPolicy, ServiceRequest,
};
use rayos_docker::mounts::MountRequests;
use rayos_docker::networks::{NetworkingRequest, network_owner};
use rayos_fat::files::is_program_file;
use rayos_planner::progress::RunGoal;
use rayos_service_spec::project::ProjectName;
use serde_json::Value;
use service::ServiceUpdate;
use source::ComposeSource;

const FILE: Argument = required("FILE", ArgumentKind::File);
const DETACH: Argument = flag("--detach");
const PROFILES: Argument = optional("PROFILES", ArgumentKind::Text).named("--profile");
const NAME: Argument = optional("PROJECT", ArgumentKind::Text).named("--name");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "apply" [FILE, DETACH, PROFILES, NAME] "run the services of a Compose file in the cluster, and remove those that it no longer has",
            ADMINISTER_FROM_FILE, mutating(|call, cx, _| apply(call, cx));
    },
)];

fn apply(call: &Call, cx: &KernelContext) -> CommandResult {
    let source = ComposeSource {
        path: call.text(FILE).unwrap_or_default().into(),
        profiles: call.text(PROFILES).map(String::from),
        name: call.text(NAME).map(String::from),
    };
    let is_detached = call.has(DETACH);
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    let caller = ApiCaller::new(Scope::of(cx, subject), Some(change));

    image_task(async move |mut cx| {
        let requests = Box::pin(source.read(&mut cx)).await?;
        let Some(project) = ProjectName::parse(&requests.name) else {
            let path = &source.path;
            return Err(
                format!("{path}: invalid project name; use letters, digits, - or _").into(),
            );
        };
        let client = Client::new(caller, subject, project).map_err(failure_of)?;

        let result = Box::pin(deploy(&mut cx, &client, &source, requests, is_detached)).await;
        result.map_err(|why| in_context(&source.path, &why))
    })
}

async fn deploy(
    cx: &mut TaskContext,
    client: &Client,
    source: &ComposeSource,
    requests: ComposeRequests,
    is_detached: bool,
) -> Result<(), Failure> {
    let inactive = &requests.inactive_services;

    // Whatever can be checked or fetched in advance comes before the first change to a container.
    let mut services = Box::pin(prepare(cx, &client.project, requests.services)).await?;
    Box::pin(source.check_binds(cx, &client.project, &services)).await?;
    container::check_cluster(cx).await?;
    // A node that is cut off must not report "unchanged" from what it knew before.
    ConfigChange::catch_up(cx).await?;
    Box::pin(get_images(cx, client, &mut services)).await?;
    Box::pin(checks::check_volumes(cx, client, &services)).await?;
    Box::pin(checks::check_conflicts(cx, client, &services, inactive)).await?;
    Box::pin(create_networks(cx, client, &requests.networks)).await?;
    Box::pin(create_volumes(cx, client, &requests.volumes)).await?;

    Box::pin(remove_obsolete(cx, client, &services, inactive)).await?;
    Box::pin(jobs::remove_obsolete(cx, client, &services, inactive)).await?;

    let mut outcome = Outcome::default();
    for service in &services {
        let result = match &service.request.job {
            Some(job) => Box::pin(jobs::store(cx, client, service, job)).await,
            None => Box::pin(ServiceUpdate::new(client, service).run(cx, &mut outcome)).await,
        };
        if let Err(why) = result {
            outcome.failures.push(service.failure(&why));
            Box::pin(outcome.restart_stopped(cx, client)).await;
            return outcome.into_result();
        }
    }
    if is_detached {
        return outcome.into_result();
    }

    for (service, id) in &outcome.awaited {
        if let Err(why) = Box::pin(client.wait(cx, id, RunGoal::Ready)).await {
            outcome.failures.push(service.failure(&why));
        }
    }
    outcome.into_result()?;

    let with_image = services.iter().filter(|it| it.has_image());
    let wanted = Vec::from_iter(with_image.map(|it| (it.image.as_str(), it.digest)));
    wait_for_copies(cx, &wanted).await;
    Ok(())
}

/// A service of the file, with what the command has found out about it before the first change.
struct PreparedService {
    request: ServiceRequest,
    /// The name with the project's prefix, such as `shop-web`.
    full_name: Name,
    /// The image name to put into the create requests of the service's containers.
    image: String,
    digest: Digest,
    /// The sources of the bind mounts, as paths in the project's directory.
    bind_sources: Vec<String>,
    /// Whether another service has `network_mode: service:NAME` with this service's name.
    is_network_shared: bool,
    /// The services whose `depends_on` names this service with `restart: true`. Their containers are restarted when a
    /// container of this service is replaced.
    restarted_dependents: Vec<String>,
}

impl PreparedService {
    /// Whether the service has an image. A job with `exec` has none, because it runs in another service's container.
    fn has_image(&self) -> bool {
        self.request.job.as_ref().is_none_or(|it| it.exec.is_none())
    }

    const fn has_containers(&self) -> bool {
        self.request.job.is_none() && self.request.replicas > 0
    }

    /// Returns the numbers that the service's containers are to have, such as 2 for `shop-web-2`. Existing containers
    /// keep their numbers even if that leaves gaps, because a container with a new number would not get their anonymous
    /// volumes. Missing containers get the lowest free numbers.
    fn numbers(&self, members: &[Member]) -> SortedSet<usize> {
        let request = &self.request;
        let own = members.iter().filter(|it| it.service == request.name);
        let mut numbers = SortedSet::from_iter(own.map(|it| it.number));
        for number in 1..=request.replicas {
            if numbers.len() < request.replicas {
                numbers.insert(number);
            }
        }
        numbers
    }

    /// Returns the create request for the service's container `number`. Where the file refers to another service, as in
    /// `network_mode: service:NAME`, the request names that service's first container in `members`. So `members` must
    /// be ordered by number.
    fn create_body(&self, number: usize, members: &[Member]) -> Value {
        self.request.create_body(number, &self.image, &|service| {
            let first = members.iter().find(|it| it.service == service)?;
            Some(first.view.id.clone())
        })
    }

    /// Whether a container has the service's image, and the settings in the create request `body`.
    fn is_current(&self, view: &ContainerView, body: &Value) -> bool {
        let hash = body["Labels"][HASH_LABEL].as_str();
        view.labels.get(HASH_LABEL).map(String::as_str) == hash
            && view.settings.digest == self.digest
    }

    fn failure(&self, why: &Failure) -> Failure {
        in_context(&format!("service {}", self.request.name), why)
    }
}

/// What remains to be awaited and reported after all services have been updated.
#[derive(Default)]
struct Outcome<'a> {
    /// The IDs of the containers that must become ready.
    awaited: Vec<(&'a PreparedService, String)>,
    /// The IDs of the containers that were stopped because a service that they depend on is being replaced.
    stopped: Vec<String>,
    failures: Vec<Failure>,
}

impl Outcome<'_> {
    /// Starts the containers in `stopped` again after the command has failed. Normally each of them starts when its own
    /// service is updated, but a failed command does not update the remaining services.
    async fn restart_stopped(&mut self, cx: &mut TaskContext, client: &Client) {
        for id in &self.stopped {
            if let Ok(view) = client.find(cx, id).await
                && !view.is_enabled
                && let Err(why) = Box::pin(client.start(cx, &view)).await
            {
                self.failures.push(in_context(view.name.as_str(), &why));
            }
        }
    }

    fn into_result(self) -> Result<(), Failure> {
        let Some(first) = self.failures.first() else {
            return Ok(());
        };
        // The replicas of a service often fail for the same reason.
        let mut texts = Vec::from_iter(self.failures.iter().map(|it| it.text.as_str()));
        texts.dedup();
        let text = texts.join("; ");
        Err(Failure::with_verdict(first.verdict, format_args!("{text}")))
    }
}

/// Puts `context` before the text of a failure. The kind of the failure (`verdict`) stays the same.
fn in_context(context: &str, why: &Failure) -> Failure {
    Failure::with_verdict(why.verdict, format_args!("{context}: {}", why.text))
}

/// Builds a `PreparedService` for each service of the file. The field `digest` stays unset until `get_images` has found
/// the service's image.
async fn prepare(
    cx: &mut TaskContext,
    project: &ProjectName,
    requests: Vec<ServiceRequest>,
) -> Result<Vec<PreparedService>, Failure> {
    let mut services = Vec::<PreparedService>::new();
    let mut network_owners = Vec::<String>::new();
    for request in requests {
        cx.yield_now().await;
        let context = format!("service {}", request.name);
        let explain = |error| in_context(&context, &failure_of(error));

        // Build a create request only to read its mounts and its network mode. For `network_mode: service:NAME`, a real
        // request has a container ID. Put the service's name there instead, to collect the services whose network
        // namespace is shared.
        let body = request.create_body(1, &request.image, &|service| Some(service.into()));
        let mounts = MountRequests::parse(&body).map_err(explain)?.mounts;
        let mode = NetworkingRequest::parse(&body).map_err(explain)?.mode;
        network_owners.extend(network_owner(&mode).map(String::from));

        // `requests` is in start order, so the dependencies of this service are already in `services`.
        for (name, _) in request.depends_on.iter().filter(|(_, it)| it.restarts) {
            if let Some(dependency) = services.iter_mut().find(|it| it.request.name == *name) {
                dependency.restarted_dependents.push(request.name.clone());
            }
        }

        services.push(PreparedService {
            full_name: project.qualify_within(&request.name, NAME_BYTES_MAX)?,
            image: request.image.clone(),
            digest: Digest::default(),
            bind_sources: mounts
                .iter()
                .filter_map(|it| bind_subpath(&it.mount))
                .collect(),
            is_network_shared: false,
            restarted_dependents: Vec::new(),
            request,
        });
    }

    for service in &mut services {
        service.is_network_shared = network_owners.contains(&service.request.name);
    }
    Ok(services)
}

/// Pulls or imports the images of all services. This comes before any container is stopped, so that a missing image
/// cannot leave a service down.
async fn get_images(
    cx: &mut TaskContext,
    client: &Client,
    services: &mut [PreparedService],
) -> Result<(), Failure> {
    for service in services.iter().filter(|it| it.has_image()) {
        let image = service.image.as_str();
        if service.request.pull_policy != PullPolicy::Never || is_program_file(image) {
            continue;
        }
        cx.yield_now().await;
        if images::visible(cx, &client.caller).named(image).is_none() {
            let why = format!(
                "image {image} is missing, and pull_policy is never; upload or pull it first"
            );
            return Err(service.failure(&why.into()));
        }
    }

    let with_image = services.iter().filter(|it| it.has_image());
    let names = Vec::from_iter(with_image.clone().map(|it| it.image.as_str()));
    let pulling = with_image.filter(|it| it.request.pull_policy == PullPolicy::Always);
    let always = Vec::from_iter(pulling.map(|it| it.image.clone()));
    cx.set_progress("waiting for images".into());
    let pulled = PulledImages::pull(cx, client.subject, &client.change, &names, &always).await?;

    for service in services.iter_mut().filter(|it| it.has_image()) {
        cx.yield_now().await;
        let result = Box::pin(resolve_image(cx, client, service, &pulled)).await;
        result.map_err(|why| service.failure(&why))?;
    }

    // Skip the services with zero replicas: `check_image` has to read the image, and they do not need it yet.
    let with_replicas = services.iter().filter(|it| it.request.replicas > 0);
    for service in with_replicas.filter(|it| it.has_image()) {
        cx.yield_now().await;
        let result = Box::pin(check_image(cx, client, service)).await;
        result.map_err(|why| service.failure(&why))?;
    }
    Ok(())
}

async fn resolve_image(
    cx: &mut TaskContext,
    client: &Client,
    service: &mut PreparedService,
    pulled: &PulledImages,
) -> Result<(), Failure> {
    let text = service.request.image.as_str();
    cx.set_progress(format!("waiting for image {text}"));
    let name = &service.full_name;
    let image = image_of(cx, client.subject, &client.change, text, name, pulled).await?;
    service.digest = image.digest;

    // Create requests normally name the image exactly as the file does, like Compose. But `image:` may also be the path
    // of a program file, which `image_of` has imported under another name. Use that name then.
    cx.yield_now().await;
    if images::visible(cx, &client.caller).named(text).is_none() {
        service.image = image.name;
    }
    Ok(())
}

/// Checks that the name `service.image` leads to the image `service.digest`, because create requests look the image up
/// by name. Also checks that the service's secrets and configs can be copied into its containers as files.
async fn check_image(
    cx: &mut TaskContext,
    client: &Client,
    service: &PreparedService,
) -> Result<(), Failure> {
    let found = images::find(cx, &client.caller, &service.image).await;
    let found = found.map_err(failure_of)?;
    if found.digest != service.digest {
        let name = &service.image;
        return Err(format!("two programs have the image name {name}; rename one").into());
    }

    let request = &service.request;
    let takes_files = found.runtime.features().has_layers && request.job.is_none();
    if !request.files.is_empty() && !takes_files {
        return Err("secrets and configs with content or environment need a Linux container without cron; use the label rayos.secret".into());
    }
    archive_of(&request.files).map(drop)
}

/// Returns the body of the create request for a missing network or volume. Fails if the file marks the network or
/// volume as `external`, which means that it must exist already.
fn body_of<'a>(kind: &str, request: &'a NamedRequest) -> Result<&'a Value, Failure> {
    let NamedRequest { name, line, body } = request;
    let missing =
        || format!("line {line}: the external {kind} {name} does not exist; create it first");
    Ok(body.as_ref().ok_or_else(missing)?)
}

async fn create_networks(
    cx: &mut TaskContext,
    client: &Client,
    requests: &[NamedRequest],
) -> Result<(), Failure> {
    inventory::catch_up(cx).await;
    let all = cx.with(|kernel, _| networks::list(kernel.config.current()));

    for request in requests {
        cx.yield_now().await;
        let name = &request.name;
        let scope = client.caller.scope();
        let mut visible = all
            .values()
            .filter(|it| super::networking::is_visible(scope, it));
        if !visible.any(|it| it.resource.name.as_str() == name) {
            let result = client
                .create_network(cx, name, body_of("network", request)?)
                .await;
            result.map_err(|why| in_context(&format!("network {name}"), &why))?;
        }
    }
    Ok(())
}

async fn create_volumes(
    cx: &mut TaskContext,
    client: &Client,
    requests: &[NamedRequest],
) -> Result<(), Failure> {
    let mut table = VolumeTable::read(cx, &client.caller).await;
    for request in requests {
        cx.yield_now().await;
        let name = &request.name;
        if table.find(name).is_none() {
            let body = body_of("volume", request)?;
            let result = client.create_volume(cx, &mut table, name, body).await;
            result.map_err(|why| in_context(&format!("volume {name}"), &why))?;
        }
    }
    Ok(())
}

/// Removes the containers of services that the file no longer has. If a service has more containers than the file asks
/// for, also removes those with the highest numbers.
async fn remove_obsolete(
    cx: &mut TaskContext,
    client: &Client,
    services: &[PreparedService],
    inactive: &[String],
) -> Result<(), Failure> {
    let mut members = client.members(cx).await;
    members.retain(|it| !inactive.contains(&it.service));
    for member in members.iter().rev() {
        let mut requests = services.iter().map(|it| &it.request);
        let request = requests.find(|it| it.job.is_none() && it.name == member.service);
        let siblings = members.iter().filter(|it| it.service == member.service);
        let lower = siblings
            .map(|it| it.number)
            .filter(|it| *it < member.number);
        if request.is_some_and(|it| SortedSet::from_iter(lower).len() < it.replicas) {
            continue;
        }

        let result = Box::pin(client.remove(cx, &member.view.id, None)).await;
        result.map_err(|why| in_context(&format!("service {}", member.service), &why))?;
        cx.print_line(format_args!("removed {}", member.view.name));

        for (volume, mount) in member.anonymous_volumes(cx) {
            let name = &member.view.name;
            let path = &mount.path;
            cx.print_line(format_args!("note: {name} leaves the anonymous volume {volume} of {path} behind; a new container will not get it"));
        }
    }
    Ok(())
}

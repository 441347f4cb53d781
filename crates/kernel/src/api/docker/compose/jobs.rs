//! The jobs of a Compose file: the services with the key `cron`.
//!
//! A job runs on a schedule, either in a new container of its own image, or with `exec` as a command in the container
//! of another service. A job with an image gets its settings from the code that handles `docker create`, but is stored
//! as a cron job and not as a container.
//!
//! A changed job is detected by comparing its settings with the stored ones. So the same file must always produce the
//! same settings, without random parts.

use super::PreparedService;
use super::client::{Client, failure_of, finish};
use crate::api::docker::containers;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use crate::workloads::name::{self, NAME_BYTES_MAX};
use crate::workloads::schedule::changes::{ServiceChange, commit, ensure_diststore, revise};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_cron::JobSettings;
use rayos_docker::containers::ContainerConfig;
use rayos_docker::mounts::MountRequests;
use rayos_docker::{ApiError, ContainerRoute, LifecycleRoute, Route, SHORT_ID_DIGITS, StreamRoute};
use rayos_planner::state::Binding;
use rayos_service_spec::project::ProjectName;
use serde_json::Value;

/// Creates or updates a job.
pub(super) async fn store(
    cx: &mut TaskContext,
    client: &Client,
    service: &PreparedService,
    job: &JobSettings,
) -> Result<(), Failure> {
    let name = &service.full_name;
    let members = client.members(cx).await;
    let body = service.create_body(1, &members);

    let route = match &job.exec {
        Some(target) => Route::Stream(StreamRoute::ExecCreate(target.clone())),
        None => Route::Container(ContainerRoute::Create),
    };
    let permit = client.begin(cx, route, &format!("job {name}")).await?;
    let result = match &job.exec {
        Some(target) => Box::pin(store_exec(cx, client, service, job, target, &body)).await,
        None => Box::pin(store_with_image(cx, client, service, job, &body)).await,
    };

    let verb = match finish(cx, &permit, result)? {
        ServiceChange::Created | ServiceChange::Scaled => "started",
        ServiceChange::Updated => "updated",
        ServiceChange::Unchanged => "unchanged",
    };
    cx.print_line(format_args!("{verb} {name}"));
    Ok(())
}

/// Stores a job that runs a command in a container of the file's service `target`.
async fn store_exec(
    cx: &mut TaskContext,
    client: &Client,
    service: &PreparedService,
    job: &JobSettings,
    target: &str,
    body: &Value,
) -> Result<ServiceChange, ApiError> {
    if !MountRequests::parse(body)?.mounts.is_empty() || !service.request.files.is_empty() {
        return Err(ApiError::bad_request(
            "a job with exec has the volumes, secrets and node of its service",
        ));
    }

    let mut settings = ContainerSettings::new("");
    settings.name = service.full_name.clone();
    settings.spec = ContainerConfig::parse(body, &Value::Null)?.spec;
    settings.spec.project = Some(client.project.clone());

    // Store the target with the project's prefix, such as `shop-web` for `web`. The scheduler looks for the target's
    // containers under that name.
    let target = client.project.qualify_within(target, NAME_BYTES_MAX);
    let mut job = job.clone();
    job.exec = Some(target.map_err(ApiError::bad_request)?.as_str().into());
    let definition = definition_of(service, settings, job)?;

    let mut change = ServiceChange::Unchanged;
    commit(
        cx,
        &client.change,
        Binding::Cluster,
        &mut |config, state| {
            change = revise(config, state, &definition)?;
            Ok(String::new())
        },
    )
    .await?;
    Ok(change)
}

async fn store_with_image(
    cx: &mut TaskContext,
    client: &Client,
    service: &PreparedService,
    job: &JobSettings,
    body: &Value,
) -> Result<ServiceChange, ApiError> {
    let caller = &client.caller;
    let (mut new, mut mounts, author) = Box::pin(containers::plan(cx, caller, None, body)).await?;
    new.settings.name = service.full_name.clone();

    // `containers::plan` chooses the default host name and the names of anonymous volumes at random. Remove or replace
    // them, because the job would otherwise look changed each time the file is applied.
    let short_id = &new.record.id[..SHORT_ID_DIGITS];
    let hostname = &mut new.settings.spec.network.hostname;
    hostname.take_if(|it| it.as_str() == short_id);
    if let Some(volume) = new.settings.anonymous_volume() {
        mounts.keep_anonymous_in(&volume, &mut new.settings);
    }

    let image = defaults::read(cx, new.settings.digest).await?;
    if !new.settings.spec.mounts.volumes.is_empty() {
        Box::pin(ensure_diststore(cx)).await?;
    }

    let mut change = ServiceChange::Unchanged;
    let mut warnings = Vec::new();
    commit(cx, &author, Binding::Cluster, &mut |config, state| {
        let mut settings = new.settings.clone();
        let mut record = new.record.clone();
        let completed = new.complete(config, caller, body, &mounts, &mut settings, &mut record);
        warnings = completed.map_err(failure_of)?;
        join_implicitly(&client.project, &mut settings);

        let mut definition = definition_of(service, settings, job.clone())?;
        definition.has_quota = author.has_linux_quota();
        definition.adopt_defaults_of(Some(&image));
        change = revise(config, state, &definition)?;
        Ok(String::new())
    })
    .await?;

    client.print_notes(cx, new.warnings);
    client.print_notes(cx, warnings);
    Ok(change)
}

/// Moves the networks of the job's own project from `memberships` to `project_networks`. The job is still in those
/// networks, but only an entry in `memberships` prevents the removal of a network. `docker compose down` does not know
/// about the job, and must be able to remove the project's networks.
fn join_implicitly(project: &ProjectName, settings: &mut ContainerSettings) {
    let network = &mut settings.spec.network;
    for joined in network
        .memberships
        .extract_if(.., |it| project.owns(&it.network))
    {
        let short = name::parse(project.short_name(&joined.network));
        network.project_networks.extend(short);
    }
}

fn definition_of(
    service: &PreparedService,
    settings: ContainerSettings,
    job: JobSettings,
) -> Result<ServiceDefinition, Failure> {
    let mut definition = ServiceDefinition::new(Binding::Cluster, settings)?;
    definition.replicas = Some(service.request.replicas);
    definition.become_job(job)?;
    Ok(definition)
}

/// Removes the project's jobs that the file no longer has. A job whose name lacks the project's prefix is kept, because
/// it was created with the command `cron create` and not from the file.
pub(super) async fn remove_obsolete(
    cx: &mut TaskContext,
    client: &Client,
    services: &[PreparedService],
    inactive: &[String],
) -> Result<(), Failure> {
    let project = &client.project;
    let full_names = inactive
        .iter()
        .map(|it| project.qualify_within(it, NAME_BYTES_MAX));
    let spared = Vec::from_iter(full_names.flatten());
    let is_obsolete = |name: &str, resource: &ServiceResource| {
        let is_own = resource.spec.project.as_ref() == Some(project) && project.owns(name);
        let mut jobs = services.iter().filter(|it| it.request.job.is_some());
        let is_spared = spared.iter().any(|it| it.as_str() == name);
        resource.kind.job().is_some()
            && is_own
            && !is_spared
            && jobs.all(|it| it.full_name.as_str() != name)
    };
    let names = cx.with(|kernel, _| {
        let all = ServiceResource::all(kernel.config.current(), Binding::Cluster);
        let obsolete = all.filter(|(name, it)| is_obsolete(name, it));
        Vec::from_iter(obsolete.map(|(name, _)| String::from(name)))
    });

    for name in names {
        let route = Route::Lifecycle(LifecycleRoute::Delete(name.clone()));
        let permit = client.begin(cx, route, &format!("rm job {name}")).await?;
        let result = commit(cx, &client.change, Binding::Cluster, &mut |config, _| {
            let resource = ServiceResource::get(config, Binding::Cluster, &name);
            if resource.is_some_and(|it| is_obsolete(&name, &it)) {
                ServiceResource::remove(config, Binding::Cluster, &name);
            }
            Ok(format!("removed {name}"))
        })
        .await;
        finish(cx, &permit, result.map_err(ApiError::from))?;
    }
    Ok(())
}

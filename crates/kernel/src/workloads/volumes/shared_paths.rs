//! `project shared`: declares shared paths, and starts their servers.

use crate::subsystem::*;
use crate::workloads::containers::images::canonical_name;
use crate::workloads::containers::images::linux_image::LinuxImage;
use crate::workloads::containers::service::{
    ServiceDefinition, ServiceResource, all_containers, all_services,
};
use crate::workloads::containers::shared_paths::{SharedPath, server_of};
use crate::workloads::containers::{ContainerSettings, image_task};
use crate::workloads::schedule::changes::{self, edit_schedule};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sorted::SortedSet;
use rayos_compose::project_path;
use rayos_config::Configuration;
use rayos_init_protocol::{NFS_PORT, SERVE_NFS_OPTION};
use rayos_planner::state::{Binding, ScheduleState};
use rayos_service_spec::mounts::relative_to;
use rayos_service_spec::project::{
    DEFAULT_PROJECT, ProjectName, directory_volume, is_directory_volume,
};

/// The server's image has no files, because its program is the init.
const SERVER_IMAGE: &str = "rayos-nfs:1";
const SERVER_IMAGE_CONFIG: &str =
    r#"{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":[]}}"#;
const EXPORT_PATH: &str = "/export";

const PATH: Argument = required("PATH", ArgumentKind::Text);
const PROJECT: Argument = required("PROJECT", ArgumentKind::Text);
const FROM: Argument = optional("SHARE", ArgumentKind::Text).named("--from");
const OPTIONS: Argument = optional("OPTIONS", ArgumentKind::Text).named("--options");
const SIZE: Argument = optional("SIZE", ArgumentKind::Text).named("--size");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "project",
    actions! {
        "shared list" [] "list the paths that are the same in every project", READ_ONLY, read_only(list);
        "shared add" [PATH, FROM, OPTIONS, SIZE]
            "share a path: a new volume, or with --from a NAS's HOST:/EXPORT or //HOST/SHARE", ADMINISTER, mutating(add);
        "shared remove" [PATH] "stop sharing a path; its files stay", ADMINISTER, mutating(remove);
        "shared grant" [PATH, PROJECT] "let limited users mount a shared path in a project", ADMINISTER, mutating(grant);
        "shared revoke" [PATH, PROJECT] "take that right back", ADMINISTER, mutating(revoke);
    },
)];

/// Refuses a change that stops or deletes the server of a shared path while it has clients. They would hang, and lose
/// what they have yet to write. No option overrides this, because the clients can always be stopped first.
pub(super) fn check_servers_stay(
    state: &ScheduleState,
    current: &Configuration,
    draft: &Configuration,
) -> Result<(), Failure> {
    for (path, server) in &state.desired.file_servers.0 {
        if is_served(draft, path, server) || !is_served(current, path, server) {
            continue;
        }

        let mut clients = running_bound_clients(current, state, server);
        clients.extend(state.clients_of(server).into_iter().map(String::from));
        if !clients.is_empty() {
            let names = joined(&clients);
            return Err(
                format!("{server} serves {path} to {names}; stop the clients first").into(),
            );
        }
    }
    Ok(())
}

/// Clients reach a server only while its path is declared.
fn is_served(config: &Configuration, path: &str, server: &str) -> bool {
    let shared = config.get::<SharedPath>(path);
    let is_stored_here = shared.is_some_and(|it| it.from.is_none());
    let service = ServiceResource::get(config, Binding::Cluster, server);
    is_stored_here && service.is_some_and(|it| it.replicas > 0)
}

/// Returns the clients of `server` that are bound to a node, and run there.
fn running_bound_clients(
    config: &Configuration,
    state: &ScheduleState,
    server: &str,
) -> SortedSet<String> {
    let mut clients = SortedSet::new();
    for settings in all_containers(config) {
        let name = settings.name.as_str();
        let is_running = state.reports.iter().any(|(node, report)| {
            let status = report.bound.get(name);
            status.is_some_and(|it| it.state.is_alive()) && !state.gone.contains(node)
        });
        if is_running && state.desired.file_servers.is_client(&settings.spec, server) {
            clients.insert(String::from(name));
        }
    }
    clients
}

/// Returns the projects that have a service or container for which `holds` returns true.
fn projects_where(
    config: &Configuration,
    holds: &dyn Fn(&ContainerSettings) -> bool,
) -> SortedSet<String> {
    let all = all_services(config).chain(all_containers(config));
    all.filter(holds)
        .map(|it| {
            it.project()
                .map_or(DEFAULT_PROJECT, ProjectName::as_str)
                .into()
        })
        .collect()
}

fn mounting_projects(config: &Configuration, path: &str) -> SortedSet<String> {
    projects_where(config, &|settings| {
        let mut mounts = settings.spec.mounts.shared.iter();
        mounts.any(|it| relative_to(&it.source, path).is_some())
    })
}

/// Returns the projects that have a directory of their own at the host's `path`, or in it.
fn projects_with_own(config: &Configuration, path: &str) -> SortedSet<String> {
    let subpath = project_path(path);
    projects_where(config, &|settings| {
        let mut mounts = settings.spec.mounts.volumes.iter();
        mounts.any(|it| {
            is_directory_volume(&it.volume) && relative_to(&it.subpath, &subpath).is_some()
        })
    })
}

fn joined(names: &SortedSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let config = cx.config.current();
    let mut table = report.table("paths", columns![path files used_by granted_to]);
    for (path, shared) in config.all::<SharedPath>() {
        let own = server_of(path).map(|(project, _)| format!("/projects/{project}"));
        let files = shared.from.or(own).unwrap_or_default();
        let users = joined(&mounting_projects(config, path));
        table.row(
            cells! { path, files.as_str(), users.as_str(), joined(&shared.projects).as_str() },
        );
    }
    Ok(())
}

fn path_argument(call: &Call) -> String {
    call.text(PATH)
        .unwrap_or_default()
        .trim_end_matches('/')
        .into()
}

fn find(config: &Configuration, path: &str) -> Result<SharedPath, Failure> {
    config
        .get(path)
        .ok_or_else(|| "no such shared path; see project shared list".into())
}

fn server_definition(path: &str, size: Option<&str>) -> Result<ServiceDefinition, Failure> {
    let (project, service) = server_of(path).ok_or("invalid path")?;
    let volume = format!(
        "{}:{EXPORT_PATH}:nocopy,noimport",
        directory_volume(&project)?
    );
    let line = format!(
        "--name {service} --project {project} --volume {volume} --expose {NFS_PORT} --restart always --init --privileged"
    );
    let mut words = Vec::from_iter(line.split(' '));
    words.extend(size.into_iter().flat_map(|it| ["--disk", it]));
    words.extend(["--", SERVE_NFS_OPTION, EXPORT_PATH]);
    ServiceDefinition::parse(Binding::Cluster, SERVER_IMAGE, &words)
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = path_argument(call);
    let from = call.text(FROM).map(String::from);
    let options = call.text(OPTIONS).map(String::from);
    let resets_options = options
        .as_ref()
        .is_some_and(|list| list.split(',').any(|it| it == "defaults"));
    let mut server = match (&from, call.text(SIZE)) {
        (Some(_), Some(_)) => {
            return Err(Failure::malformed(format_args!(
                "a NAS's share has no --size"
            )));
        }
        (Some(_), None) => None,
        (None, _) if options.is_some() => {
            return Err(Failure::malformed(format_args!("--options needs --from")));
        }
        (None, size) => Some(server_definition(&path, size)?),
    };

    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);
    image_task(async move |mut cx| {
        if let Some(server) = &mut server {
            let image = LinuxImage::new(SERVER_IMAGE_CONFIG.as_bytes(), Vec::new())?;
            Box::pin(image.store(&mut cx, &change, canonical_name(SERVER_IMAGE)?, None, None))
                .await?;
            Box::pin(changes::prepare(&mut cx, subject, &change, server)).await?;
        }

        let mut edit = |config: &mut Configuration, state: &ScheduleState| {
            let mut new = config
                .get::<SharedPath>(&path)
                .unwrap_or_else(|| SharedPath {
                    from: from.clone(),
                    ..SharedPath::default()
                });
            if new.from.is_some() != from.is_some() {
                return Err(format!(
                    "{path} has its files elsewhere; see project shared list, or remove it first"
                )
                .into());
            }
            let old_mount = new.nas_mount(&path);
            new.from.clone_from(&from);
            new.options = options.clone().unwrap_or_default();
            if let (Some(mut mount), Some(old)) = (new.nas_mount(&path), &old_mount)
                && !resets_options
            {
                mount.inherit_options(old);
                new.options = mount.options;
            }
            config.put(&path, &new);

            let mut answer = format!("{path} is the same in every project");
            let users = mounting_projects(config, &path);
            if new.nas_mount(&path) != old_mount && !users.is_empty() {
                answer += &format!(
                    "\nthe running containers of {} restart to mount it anew",
                    joined(&users)
                );
            }
            if let Some(server) = &server {
                changes::revise(config, state, server)?;
                let project = server
                    .settings
                    .project()
                    .map(ToString::to_string)
                    .unwrap_or_default();
                answer +=
                    &format!("\ncopy files to it with: scp -r FILES CLUSTER:/projects/{project}/");
            }
            for project in projects_with_own(config, &path).iter() {
                let own = format!("/projects/{project}/{}", project_path(&path));
                answer += &format!(
                    "\n{project} uses its own {own} until its containers are recreated; those files are not moved, so copy them first"
                );
            }
            Ok(answer)
        };
        changes::commit(&mut cx, &change, Binding::Cluster, &mut edit).await
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = path_argument(call);
    let edit = move |config: &mut Configuration, _: &ScheduleState| {
        find(config, &path)?;
        let users = mounting_projects(config, &path);
        if !users.is_empty() {
            return Err(format!(
                "{path} is mounted by {}; remove those containers first",
                joined(&users)
            )
            .into());
        }

        config.remove::<SharedPath>(&path);
        let mut answer = format!("{path} is no longer shared");
        if let Some((project, service)) = server_of(&path)
            && ServiceResource::remove(config, Binding::Cluster, &service)
        {
            answer += &format!("; its files stay until: project delete {project} --volumes");
        }
        Ok(answer)
    };
    edit_schedule(call, cx, Binding::Cluster, Box::new(edit))
}

fn grant(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    set_grant(call, cx, true)
}

fn revoke(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    set_grant(call, cx, false)
}

fn set_grant(call: &Call, cx: &mut KernelContext, is_granted: bool) -> CommandResult {
    let path = path_argument(call);
    let project = call.text(PROJECT).and_then(ProjectName::parse);
    let project = project
        .ok_or_else(|| Failure::malformed(format_args!("invalid project name")))?
        .to_string();
    configure(call, cx, move |config, _| {
        let mut shared = find(config, &path)?;
        if is_granted {
            shared.projects.insert(project.clone());
        } else if mounting_projects(config, &path).contains(&project) {
            return Err(format!("{project} mounts {path}; remove those containers first").into());
        } else {
            shared.projects.remove(&project);
        }

        config.put(&path, &shared);
        if is_granted && shared.from.is_some() {
            return Ok(format!(
                "the limited users of {project} may mount {path}, and so can use its password and all that the NAS exports to the nodes"
            ));
        }
        let verb = if is_granted { "may" } else { "may not" };
        Ok(format!(
            "the limited users of {project} {verb} mount {path}"
        ))
    })
}

//! Finds the errors of a project before any request is sent.

use super::body::{self, BodyBuilder};
use super::{ServiceRequest, Source};
use crate::ApiError;
use crate::containers::ContainerConfig;
use crate::json::JsonText;
use crate::mounts::MountRequests;
use crate::networks::{NetworkingRequest, SHARED_IS_EXCLUSIVE, network_owner};
use crate::ports::PortsRequest;
use alloc::format;
use alloc::vec::Vec;
use rayos_compose::ComposeErrors;
use rayos_compose::model::{Located, MountSource, Project, Service};
use rayos_init_protocol::TmpfsMount;
use rayos_service_spec::SpecError;
use rayos_service_spec::project::ProjectName;
use serde_json::Value;

/// The most parts of all bodies that are parsed alone, in search of the lines of errors.
pub(super) const SEARCHES_MAX: usize = 512;
pub(super) const TOO_MANY_VALUES: &str = "the service has too many or too long values";
const NAME_BYTES_MAX: usize = 128;
const PATH_BYTES_MAX: usize = 255;

/// Returns the project's name, unless a name is invalid. Requests repeat names, so this also bounds their size.
pub(super) fn names(project: &Project, errors: &mut ComposeErrors) -> Option<ProjectName> {
    let own = project.name.as_ref()?;
    let name = ProjectName::parse(&own.value).filter(|_| own.value.len() <= NAME_BYTES_MAX);
    let mut name = errors.check(
        own.line,
        name.ok_or("invalid name; use letters, digits, - or _"),
    );

    let mut names = Vec::new();
    for service in &project.services {
        names.push((service.line, &service.name));
        names.extend(service.container_name.iter().map(|it| (it.line, &it.value)));
    }
    for (key, Located { line, value }) in project.volumes.iter().chain(&project.networks) {
        names.push((*line, value.name.as_ref().unwrap_or(key)));
    }
    for (line, text) in names {
        let is_valid = text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
        if !is_valid || !(1..=NAME_BYTES_MAX).contains(&text.len()) {
            errors.add(
                line,
                format_args!(
                    "invalid name; use at most {NAME_BYTES_MAX} letters, digits, -, _ or ."
                ),
            );
            name = None;
        }
    }

    for Located { line, value } in project.secrets.values().chain(project.configs.values()) {
        if value
            .file
            .as_ref()
            .is_some_and(|it| it.len() > PATH_BYTES_MAX)
        {
            errors.add(*line, "the path is too long");
            name = None;
        }
    }
    name
}

/// Reports what the API would refuse in the requests for a service's containers.
pub(super) fn service(
    source: &Source<'_>,
    service: &Service,
    request: &ServiceRequest,
    searches_left: &mut usize,
    errors: &mut ComposeErrors,
) {
    let body = request.sample_body();
    if JsonText::within_limits(&body).is_none() {
        return errors.add(service.line, TOO_MANY_VALUES);
    }
    check_replicas(service, request.replicas, errors);
    let Err(whole) = parse(&body) else {
        return;
    };

    // The parsers stop at their first error, and know no lines. So each part is parsed alone.
    let mut is_found = false;
    let mut parse_alone = |line: usize, path: &[&str], value: Value| {
        let Some(left) = searches_left.checked_sub(1) else {
            return;
        };
        *searches_left = left;

        let mut alone = Value::Null;
        body::insert(&mut alone, path, value);
        if let Err(error) = parse(&alone) {
            is_found = true;
            // `check_support` refuses some of the same values, with a better remedy.
            if !errors.has_line(line) {
                errors.add(line, error.message);
            }
        }
    };
    let mut repeated = ComposeErrors::default();
    BodyBuilder::new(
        source,
        service,
        request.replicas,
        &mut repeated,
        &mut parse_alone,
    )
    .build();

    if !is_found {
        errors.add(service.line, whole.message);
    }
}

fn check_replicas(service: &Service, replicas: usize, errors: &mut ComposeErrors) {
    for Located { line, value: port } in &service.ports {
        let is_published = !port.host_ip.is_some_and(|it| it.is_loopback());
        if is_published
            && port
                .published
                .as_ref()
                .is_some_and(|it| it.len() < replicas)
        {
            errors.add(*line, "replicas cannot share a host port; name only the container's port, or use mesh serve");
        }
    }
}

/// Does the checks of create that depend neither on the image nor on the cluster.
fn parse(body: &Value) -> Result<(), ApiError> {
    let config = ContainerConfig::parse(body, &Value::Null)?;
    let ports = PortsRequest::parse(body, &[])?;
    let networking = NetworkingRequest::parse(body)?;
    let has_own_network = !ports.bindings.is_empty() || !networking.links.is_empty();
    if network_owner(&networking.mode).is_some() && has_own_network {
        return Err(ApiError::bad_request(SHARED_IS_EXCLUSIVE));
    }

    let requests = MountRequests::parse(body)?;
    for (path, options) in &requests.tmpfs {
        let invalid = || SpecError::invalid("tmpfs", &format!("{path}:{options}"));
        TmpfsMount::with_options(path, options).ok_or_else(invalid)?;
    }

    let mut mounts = requests.mounts.iter().map(|it| &it.mount);
    let has_volumes = mounts
        .any(|it| !matches!(it.source, MountSource::Tmpfs { .. }) && it.host_mount().is_none());
    if has_volumes && config.spec.placement.node.is_some() {
        return Err(ApiError::bad_request(
            "a container with volumes cannot be pinned to a node",
        ));
    }
    Ok(())
}

//! The requests for the top-level `networks` and `volumes`.
//!
//! Unlike those of Docker's client, they have no label with a hash. The client keeps an object that has none, but
//! offers to delete a volume whose hash is not its own.

use super::{NamedRequest, PROJECT_BYTES_MAX, Source, too_large};
use crate::containers::PROJECT_LABEL;
use crate::json::{self, JsonText};
use crate::networks::NetworkRequest;
use crate::volumes::{DriverOptions, VolumeBackend};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_compose::model::{ByName, Declaration, Located, MountSource, OtherKeys};
use rayos_compose::{ComposeErrors, parse_boolean};
use serde_json::{Value, json};

/// The most networks, and the most volumes, that the services of a project use.
const USED_MAX: usize = 512;

/// Returns Docker's name of the network or volume that the file calls `key`.
pub(super) fn full_name(source: &Source<'_>, declared: &ByName<Declaration>, key: &str) -> String {
    let own = declared.get(key).and_then(|it| it.value.name.clone());
    own.unwrap_or_else(|| format!("{}_{key}", source.name))
}

pub(super) fn networks(source: &Source<'_>, errors: &mut ComposeErrors) -> Vec<NamedRequest> {
    let attachments = source.project.services.iter().flat_map(|it| &it.networks);
    let used = attachments.map(|(key, it)| (key.as_str(), it.line));
    requests(
        source,
        "network",
        &source.project.networks,
        &used.collect(),
        complete_network,
        errors,
    )
}

pub(super) fn volumes(source: &Source<'_>, errors: &mut ComposeErrors) -> Vec<NamedRequest> {
    let mounts = source.project.services.iter().flat_map(|it| &it.volumes);
    let used = mounts.filter_map(|it| match &it.value.source {
        MountSource::Volume(key) => Some((key.as_str(), it.line)),
        _ => None,
    });
    requests(
        source,
        "volume",
        &source.project.volumes,
        &used.collect(),
        complete_volume,
        errors,
    )
}

/// `used` has a line that uses each key. `complete` adds the fields of this kind of object to a body, and checks it.
fn requests(
    source: &Source<'_>,
    kind: &str,
    declared: &ByName<Declaration>,
    used: &SortedMap<&str, usize>,
    complete: fn(&Declaration, &mut Value) -> Result<(), String>,
    errors: &mut ComposeErrors,
) -> Vec<NamedRequest> {
    let implicit = Declaration::default();
    let mut requests = Vec::new();
    let mut bytes = 0;
    for (&key, &line_of_use) in used {
        let line = declared.get(key).map_or(line_of_use, |it| it.line);
        if requests.len() == USED_MAX {
            errors.add(line, format_args!("too many {kind}s (at most {USED_MAX})"));
            break;
        }

        let declaration = declared.get(key).map_or(&implicit, |it| &it.value);
        let name = full_name(source, declared, key);
        if declaration.is_external {
            requests.push(NamedRequest {
                name,
                line,
                body: None,
            });
            continue;
        }

        let mut body = json!({ "Name": name });
        for (label, Located { value, .. }) in &declaration.labels {
            body["Labels"][label] = value.as_deref().unwrap_or_default().into();
        }
        body["Labels"][PROJECT_LABEL] = source.name.as_str().into();
        body["Labels"][format!("com.docker.compose.{kind}")] = key.into();
        errors.check(line, complete(declaration, &mut body));

        bytes += json::text_bytes(&body);
        if bytes > PROJECT_BYTES_MAX {
            errors.add(line, too_large(kind));
            break;
        }
        requests.push(NamedRequest {
            name,
            line,
            body: Some(body),
        });
    }
    requests
}

fn complete_volume(volume: &Declaration, body: &mut Value) -> Result<(), String> {
    let driver = volume
        .other
        .get("driver")
        .map(|it| it.value.concat())
        .unwrap_or_default();
    let mut options = DriverOptions::new();
    for (key, Located { value, .. }) in &volume.other {
        if let Some(option) = key.strip_prefix("driver_opts.") {
            options.insert(option.into(), value.concat());
            body["DriverOpts"][option] = value.concat().into();
        }
    }
    VolumeBackend::parse(&driver, &options).map_err(|it| it.message)?;
    body["Driver"] = driver.into();
    JsonText::within_limits(body).ok_or("the volume has too many or too long labels")?;
    Ok(())
}

fn complete_network(network: &Declaration, body: &mut Value) -> Result<(), String> {
    body["Internal"] = network.is_internal.into();
    for (key, Located { value, .. }) in &network.other {
        let text = value.concat();
        match key.split_once('.').unwrap_or((key, "")) {
            ("driver", "") => body["Driver"] = text.into(),
            ("attachable", "") => body["Attachable"] = parse_boolean(&text)?.into(),
            ("enable_ipv4", "") => body["EnableIPv4"] = parse_boolean(&text)?.into(),
            ("enable_ipv6", "") => body["EnableIPv6"] = parse_boolean(&text)?.into(),
            ("driver_opts", option) => body["Options"][option] = text.into(),
            ("ipam", "driver") => body["IPAM"]["Driver"] = text.into(),
            _ => return Err(format!("{key} is not supported; remove it")),
        }
    }

    let pools: Result<Vec<_>, _> = network.address_pools.iter().map(address_pool).collect();
    body["IPAM"]["Config"] = pools?.into();
    NetworkRequest::parse(body).map_err(|it| it.message)?;
    Ok(())
}

fn address_pool(keys: &OtherKeys) -> Result<Value, String> {
    let mut pool = json!({});
    for (key, Located { value, .. }) in keys {
        let text = value.concat().into();
        match key.split_once('.').unwrap_or((key, "")) {
            ("subnet", "") => pool["Subnet"] = text,
            ("ip_range", "") => pool["IPRange"] = text,
            ("gateway", "") => pool["Gateway"] = text,
            ("aux_addresses", host) => pool["AuxiliaryAddresses"][host] = text,
            _ => return Err(format!("unknown key {key}")),
        }
    }
    Ok(pool)
}

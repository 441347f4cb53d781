//! Converts the files of a NoCloud disk into `key=value` settings.
//!
//! Unknown keys are skipped, because most of a cloud-config is meant for other software. A scalar is also skipped
//! if its path is longer than `PATH_BYTES_MAX`, or if `SCALARS_MAX` have been collected.

use super::volume::NoCloudFiles;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_yaml::{YamlNode, YamlValue};

const DEFAULT_ROUTES: [&str; 2] = ["default", "0.0.0.0/0"];
/// The settings that take several values by appearing once per value, rather than as a list.
const REPEATED: [&str; 2] = ["alert", "ssh-key"];

const PATH_BYTES_MAX: usize = 128;
const SCALARS_MAX: usize = 2048;

/// Translates the files into a list of settings, in which later settings override earlier ones.
pub fn to_settings([meta, network, user]: &NoCloudFiles) -> Result<Vec<String>, &'static str> {
    let user = user.trim_start_matches('\u{feff}');
    if !user.trim().is_empty() && !user.starts_with("#cloud-config") {
        return Err("user-data does not begin with #cloud-config; the disk is ignored");
    }

    let meta =
        rayos_yaml::parse(meta).or(Err("meta-data is not valid YAML; the disk is ignored"))?;
    let network = rayos_yaml::parse(network)
        .or(Err("network-config is not valid YAML; the disk is ignored"))?;
    let user =
        rayos_yaml::parse(user).or(Err("user-data is not valid YAML; the disk is ignored"))?;

    let meta = yaml_scalars(&meta);
    let user = yaml_scalars(&user);
    let name = find(&user, "hostname").or(find(&meta, "local-hostname"));
    let mut settings: Vec<_> = name.map(|it| ("name", it.into())).into_iter().collect();
    settings.extend(network_settings(&yaml_scalars(&network)));
    settings.extend(ssh_keys(&user).map(|key| ("ssh-key", key.into())));

    for (path, value) in &user {
        let Some(key) = path.strip_prefix("rayos/") else {
            continue;
        };
        match (key.split_once('/'), settings.last_mut()) {
            (Some((key, item)), Some((last, list)))
                if key == *last && item != "0" && !REPEATED.contains(&key) =>
            {
                list.extend([",", value]);
            }
            (Some((key, _)), _) => settings.push((key, (*value).into())),
            (None, _) => settings.push((key, (*value).into())),
        }
    }

    // Drop values that contain whitespace, because a secret would be only partly redacted. The resulting empty value is
    // reported as a problem.
    let format_setting = |(key, value): (&str, String)| {
        // Accept underscores in place of hyphens, as cloud-init's own keys use them.
        let key = key.replace('_', "-");
        if value.contains(char::is_whitespace) {
            format!("{key}=")
        } else {
            format!("{key}={value}")
        }
    };
    Ok(settings.into_iter().map(format_setting).collect())
}

/// Returns the key (second field) of each `ssh_authorized_keys` line. Options before the key are not supported.
fn ssh_keys<'a>(user: &YamlScalars<'a>) -> impl Iterator<Item = &'a str> {
    let lines = subtree(user, "ssh_authorized_keys").into_iter();
    lines.map(|(_, line)| line.split_whitespace().nth(1).unwrap_or_default())
}

fn find<'a>(all: &YamlScalars<'a>, path: &str) -> Option<&'a str> {
    all.iter().find(|it| it.0 == path).map(|it| it.1)
}

/// The scalars under `start`, with that prefix removed from their paths.
fn subtree<'a>(all: &YamlScalars<'a>, start: &str) -> YamlScalars<'a> {
    let inner = |(path, value): &(String, &'a str)| {
        Some((path.strip_prefix(start)?.strip_prefix('/')?.into(), *value))
    };
    all.iter().filter_map(inner).collect()
}

/// The members of a list or a map, in their order.
fn members<'a>(all: &YamlScalars<'a>, path: &str) -> Vec<YamlScalars<'a>> {
    let mut members = Vec::<YamlScalars<'a>>::new();
    let mut last = String::new();
    for (path, value) in subtree(all, path) {
        let (name, inner) = path.split_once('/').unwrap_or((&path, ""));
        match members.last_mut().filter(|_| name == last) {
            Some(member) => member.push((inner.into(), value)),
            None => members.push([(inner.into(), value)].into()),
        }
        last = name.into();
    }
    members
}

/// Settings for the first interface, from version 1 or 2 of cloud-init's format.
fn network_settings(all: &YamlScalars<'_>) -> Vec<(&'static str, String)> {
    let wrapped = subtree(all, "network");
    let all = if wrapped.is_empty() { all } else { &wrapped };
    let config = members(all, "config");
    let of_type = |wanted| config.iter().find(|it| find(it, "type") == Some(wanted));
    let subnets = of_type("physical").map(|it| members(it, "subnets"));
    let mut interfaces = members(all, "ethernets")
        .into_iter()
        .take(1)
        .chain(subnets.into_iter().flatten());
    let Some((address, interface)) = interfaces.find_map(|it| Some((address_of(&it)?, it))) else {
        return Vec::new();
    };
    let mut settings = Vec::from([("ip", address)]);

    let routes = members(&interface, "routes");
    let defaults = routes
        .iter()
        .filter(|it| find(it, "to").is_some_and(|to| DEFAULT_ROUTES.contains(&to)));
    let named = ["gateway4", "gateway"]
        .into_iter()
        .filter_map(|key| find(&interface, key));
    let gateway = named
        .chain(defaults.filter_map(|it| find(it, "via")))
        .find(|it| !it.contains(':'));
    settings.extend(gateway.map(|it| ("gateway", it.into())));

    let mut servers = subtree(&interface, "nameservers/addresses");
    servers.extend(subtree(&interface, "dns_nameservers"));
    servers.extend(
        of_type("nameserver")
            .into_iter()
            .flat_map(|it| subtree(it, "address")),
    );
    if !servers.is_empty() {
        settings.push((
            "dns",
            servers.iter().map(|it| it.1).collect::<Vec<_>>().join(","),
        ));
    }
    settings
}

/// Returns the value for the `ip` setting, if the interface or subnet is configured for IPv4.
fn address_of(interface: &YamlScalars<'_>) -> Option<String> {
    let listed = subtree(interface, "addresses").into_iter().map(|it| it.1);
    let fixed = listed
        .chain(find(interface, "address"))
        .find(|it| !it.contains(':'));
    let mask = find(interface, "netmask").and_then(|it| it.parse::<Ipv4Addr>().ok());
    let is_dhcp = matches!(find(interface, "dhcp4"), Some("true" | "yes"))
        || matches!(find(interface, "type"), Some("dhcp" | "dhcp4"));
    match (fixed, mask) {
        (Some(address), Some(mask)) if !address.contains('/') => {
            Some(format!("{address}/{}", mask.to_bits().leading_ones()))
        }
        (Some(address), _) => Some(address.into()),
        (None, _) => is_dhcp.then(|| "dhcp".into()),
    }
}

/// Scalars with their paths, such as `rayos/peers/0`.
type YamlScalars<'a> = Vec<(String, &'a str)>;

fn yaml_scalars(root: &YamlNode) -> YamlScalars<'_> {
    let mut found = YamlScalars::new();
    collect_scalars(root, "", &mut found);
    found
}

fn collect_scalars<'a>(node: &'a YamlNode, path: &str, found: &mut YamlScalars<'a>) {
    match &node.value {
        YamlValue::Scalar(text) if !text.is_empty() && found.len() < SCALARS_MAX => {
            found.push((path.into(), text));
        }
        YamlValue::Scalar(_) | YamlValue::Null => {}
        YamlValue::Sequence(items) => {
            for (index, item) in items.iter().enumerate() {
                collect_scalars(item, &join(path, &index.to_string()), found);
            }
        }
        YamlValue::Mapping(entries) => {
            for entry in entries.iter() {
                collect_scalars(&entry.node, &join(path, &entry.key), found);
            }
        }
    }
}

fn join(path: &str, key: &str) -> String {
    match path {
        _ if path.len() + key.len() >= PATH_BYTES_MAX => "?".into(),
        "" => key.into(),
        _ => format!("{path}/{key}"),
    }
}

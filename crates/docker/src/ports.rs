//! Exposed and published ports.

use crate::requested::{is_default, text_bytes};
use crate::{ApiError, json};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use core::ops::RangeInclusive;
use rayos_base::failure::excerpt;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// For the exposed ports of a container, and for its published ones.
const PORTS_MAX: usize = 200;
const ALL_ADDRESSES: &str = "0.0.0.0";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContainerPort {
    pub number: u16,
    pub is_udp: bool,
}

impl ContainerPort {
    /// Parses `80`, `80/tcp` or `53/udp`.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        if !matches!(protocol, "tcp" | "udp") {
            return Err(invalid_port(text));
        }
        Ok(Self {
            number: parse_number(number)?,
            is_udp: protocol == "udp",
        })
    }

    const fn protocol(self) -> &'static str {
        if self.is_udp { "udp" } else { "tcp" }
    }
}

impl fmt::Display for ContainerPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.number, self.protocol())
    }
}

impl From<ContainerPort> for String {
    fn from(port: ContainerPort) -> Self {
        port.to_string()
    }
}

impl TryFrom<String> for ContainerPort {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).map_err(|error| error.message)
    }
}

fn invalid_port(text: &str) -> ApiError {
    let text = excerpt(text);
    ApiError::bad_request(format!(
        "invalid port specification: \"{text}\"; expected a TCP or UDP port"
    ))
}

fn parse_number(text: &str) -> Result<u16, ApiError> {
    let number = text.parse().ok().filter(|it| *it != 0);
    number.ok_or_else(|| invalid_port(text))
}

#[derive(PartialEq, Eq, Debug)]
pub struct PortBinding {
    pub port: ContainerPort,
    /// Any one of these; `None` leaves the choice to the cluster.
    pub host_ports: Option<RangeInclusive<u16>>,
}

/// The ports of a container as its client has asked for them. Ansible compares their spelling.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestedPorts {
    /// The ports that the image or the request exposes.
    #[serde(skip_serializing_if = "is_default")]
    pub exposed: Vec<ContainerPort>,
    /// `PortBindings`.
    #[serde(skip_serializing_if = "is_default")]
    bindings: SortedMap<ContainerPort, Vec<HostBinding>>,
    /// `PublishAllPorts`.
    #[serde(rename = "publish-all", skip_serializing_if = "is_default")]
    pub publishes_all: bool,
}

/// An entry of `PortBindings`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct HostBinding {
    /// `HostIp`. Empty stands for all addresses.
    #[serde(skip_serializing_if = "is_default")]
    address: String,
    /// `HostPort`: a port or a range. Empty or `0` leaves the choice to the cluster.
    #[serde(skip_serializing_if = "is_default")]
    port: String,
}

impl RequestedPorts {
    /// Returns the host ports that the client has chosen itself.
    pub fn fixed_host_ports(&self) -> Vec<RangeInclusive<u16>> {
        let bindings = self.bindings.values().flatten();
        let published = bindings.filter(|it| !is_loopback(&it.address));
        Vec::from_iter(published.filter_map(|it| parse_range(&it.port).ok()?))
    }

    /// `HostConfig.PortBindings` of `inspect`.
    pub fn bindings_json(&self) -> Value {
        let mut map = Map::new();
        for (port, bindings) in &self.bindings {
            let entries = bindings
                .iter()
                .map(|it| binding_json(&it.address, &it.port));
            map.insert(port.to_string(), entries.collect());
        }
        map.into()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let mut bytes = (self.exposed.len() + self.bindings.len()) * size_of::<ContainerPort>();
        for binding in self.bindings.values().flatten() {
            bytes += text_bytes(&binding.address) + text_bytes(&binding.port);
        }
        bytes
    }
}

/// The ports in the body of `create`.
#[derive(Default)]
pub struct PortsRequest {
    pub exposed: Vec<ContainerPort>,
    pub bindings: Vec<PortBinding>,
    /// Those that are bound to loopback. They are meant for a proxy on the host, and are exposed too.
    pub loopback: Vec<PortBinding>,
    pub requested: RequestedPorts,
}

impl PortsRequest {
    pub fn parse(body: &Value, image_ports: &[ContainerPort]) -> Result<Self, ApiError> {
        let host = json::field(body, "HostConfig");
        let mut request = Self::default();
        for (key, _) in json::entries(body, "ExposedPorts")? {
            add(&mut request.exposed, ContainerPort::parse(key)?)?;
        }
        for (key, _) in json::entries(host, "PortBindings")? {
            let port = ContainerPort::parse(key)?;
            let entries = json::list(json::field(host, "PortBindings"), key)?;
            request.bind(port, entries)?;
        }

        request.requested.exposed = [image_ports, &request.exposed[..]].concat();
        request.requested.publishes_all = json::flag(host, "PublishAllPorts")?;
        for &port in request.exposed.iter().chain(image_ports) {
            let mut bindings = request.loopback.iter().chain(&request.bindings);
            let is_bound = bindings.any(|it| it.port == port);
            if request.requested.publishes_all && !is_bound {
                add(
                    &mut request.bindings,
                    PortBinding {
                        port,
                        host_ports: None,
                    },
                )?;
            }
        }
        Ok(request)
    }

    fn bind(&mut self, port: ContainerPort, entries: &[Value]) -> Result<(), ApiError> {
        if entries.len() > PORTS_MAX {
            return Err(too_many_ports());
        }

        if entries.is_empty() {
            add(
                &mut self.bindings,
                PortBinding {
                    port,
                    host_ports: None,
                },
            )?;
        }

        let mut requested = Vec::new();
        for entry in entries {
            let address = json::text(entry, "HostIp")?;
            let range = json::text(entry, "HostPort")?;
            let host_ports = parse_range(range)?;
            requested.push(HostBinding {
                address: address.into(),
                port: range.into(),
            });

            if is_loopback(address) {
                add(&mut self.loopback, PortBinding { port, host_ports })?;
                add(&mut self.exposed, port)?;
                continue;
            }

            let is_public = address.is_empty()
                || address
                    .parse::<IpAddr>()
                    .is_ok_and(|it| it.is_unspecified());
            // The author relies on the port being closed to others.
            if !is_public {
                return Err(ApiError::bad_request(
                    "a port on one address is not supported; use expose, or remove the address to publish it to everybody",
                ));
            }
            add(&mut self.bindings, PortBinding { port, host_ports })?;
        }

        self.requested.bindings.insert(port, requested);
        Ok(())
    }
}

fn is_loopback(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

fn too_many_ports() -> ApiError {
    ApiError::bad_request(format!("too many ports (at most {PORTS_MAX})"))
}

/// A client may name a port once for IPv4 and once for IPv6.
fn add<T: PartialEq>(list: &mut Vec<T>, item: T) -> Result<(), ApiError> {
    if !list.contains(&item) {
        list.push(item);
    }
    if list.len() > PORTS_MAX {
        return Err(too_many_ports());
    }
    Ok(())
}

fn parse_range(text: &str) -> Result<Option<RangeInclusive<u16>>, ApiError> {
    if matches!(text, "" | "0") {
        return Ok(None);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = parse_number(first)?..=parse_number(last)?;
    if range.is_empty() {
        return Err(invalid_port(text));
    }
    Ok(Some(range))
}

fn binding_json(address: &str, port: &str) -> Value {
    json!({ "HostIp": address, "HostPort": port })
}

/// A port of a container, with the ports of the nodes that lead to it.
pub struct PortMapping {
    pub port: ContainerPort,
    pub host_ports: Vec<u16>,
}

/// `NetworkSettings.Ports` of `inspect`.
pub fn port_map(mappings: &[PortMapping]) -> Value {
    let mut map = Map::new();
    for PortMapping { port, host_ports } in mappings {
        let bindings = host_ports
            .iter()
            .map(|it| binding_json(ALL_ADDRESSES, &it.to_string()));
        let value = if host_ports.is_empty() {
            Value::Null
        } else {
            bindings.collect()
        };
        map.insert(port.to_string(), value);
    }
    map.into()
}

/// `Ports` of `list`.
pub fn port_list(mappings: &[PortMapping]) -> Value {
    let mut list = Vec::new();
    for PortMapping { port, host_ports } in mappings {
        let mut entry = json!({ "PrivatePort": port.number, "Type": port.protocol() });
        for &host_port in host_ports {
            entry["IP"] = ALL_ADDRESSES.into();
            entry["PublicPort"] = host_port.into();
            list.push(entry.clone());
        }
        if host_ports.is_empty() {
            list.push(entry);
        }
    }
    list.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_ports(bindings: Value) -> Option<Vec<Option<RangeInclusive<u16>>>> {
        let body = json!({ "HostConfig": { "PortBindings": bindings, "PublishAllPorts": true } });
        let request = PortsRequest::parse(&body, &[ContainerPort::parse("80").unwrap()]).ok()?;
        Some(
            request
                .bindings
                .into_iter()
                .map(|it| it.host_ports)
                .collect(),
        )
    }

    #[test]
    fn bindings_are_fixed_ranged_or_open() {
        let twice =
            json!({ "80/tcp": [{ "HostPort": "81" }, { "HostIp": "::", "HostPort": "81" }] });
        assert_eq!(host_ports(twice).unwrap(), [Some(81..=81)]);
        let udp = json!({ "80/udp": [{ "HostPort": "5-6" }, { "HostPort": "0" }] });
        assert_eq!(host_ports(udp).unwrap(), [Some(5..=6), None, None]);
    }

    #[test]
    fn a_port_on_loopback_is_only_exposed() {
        let bindings = json!({ "80/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "81" }] });
        let body = json!({ "HostConfig": { "PortBindings": bindings, "PublishAllPorts": true } });
        let request = PortsRequest::parse(&body, &[]).unwrap();
        assert_eq!(request.exposed, [ContainerPort::parse("80").unwrap()]);
        assert!(request.bindings.is_empty());
        assert_eq!(request.requested.bindings_json(), bindings);
        assert!(request.requested.fixed_host_ports().is_empty());
    }

    #[test]
    fn the_stored_ports_tell_fixed_host_ports_from_open_ones() {
        let bindings = json!({
            "53/udp": [{ "HostIp": "::", "HostPort": "5-6" }],
            "80/tcp": [{ "HostIp": "", "HostPort": "" }],
            "81/tcp": [],
        });
        let body = json!({ "HostConfig": { "PortBindings": bindings } });
        let request = PortsRequest::parse(&body, &[]).unwrap();

        let stored = serde_json::to_string(&request.requested).unwrap();
        let requested: RequestedPorts = serde_json::from_str(&stored).unwrap();
        assert_eq!(requested.fixed_host_ports(), [RangeInclusive::new(5, 6)]);
        assert_eq!(requested.bindings_json(), bindings);
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        assert_eq!(
            host_ports(json!({ "80": [{ "HostIp": "192.168.1.2" }] })),
            None
        );
        assert_eq!(host_ports(json!({ "80": [{ "HostPort": "6-5" }] })), None);
        assert_eq!(host_ports(json!({ "80/sctp": [] })), None);
    }
}

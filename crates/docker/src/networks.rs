//! Networks, and the endpoints that containers have in them.
//!
//! Invariant: what is stored to be given back is valid. Go clients fail on a whole list if one address in it is not.

use crate::{ApiError, json};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::failure::excerpt;
use rayos_service_spec::TextForm;
use rayos_service_spec::network::MacAddress;
use serde_json::{Map, Value, json};

/// Each takes a search among all networks.
const ENDPOINTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 128;
/// For the labels, options and pools of one network.
const DEFINITION_BYTES_MAX: usize = 4096;
/// Docker's drivers ignore options outside of this namespace.
const DRIVER_PREFIX: &str = "com.docker.network.";
/// With either, a container gets a MAC address of its own on the network of the nodes.
const LAN_DRIVERS: [&str; 2] = ["macvlan", "ipvlan"];
const HARMLESS_OPTIONS: [&str; 4] = ["driver.mtu", "bridge.name", "enable_ipv4", "enable_ipv6"];

pub const SHARED_IS_EXCLUSIVE: &str = "a container that shares the network of another has no networks, links or published ports; give them to the other";

/// The container that a `NetworkMode` names.
pub fn network_owner(mode: &str) -> Option<&str> {
    mode.strip_prefix("container:")
}

fn refuse(what: &str, remedy: &str) -> ApiError {
    ApiError::bad_request(format!("{what} is not supported; {remedy}"))
}

fn invalid(what: &str, text: &str) -> ApiError {
    ApiError::bad_request(format!("invalid {what} \"{}\"", excerpt(text)))
}

fn parse_address(text: &str) -> Result<IpAddr, ApiError> {
    text.parse().map_err(|_| invalid("address", text))
}

fn parse_subnet(text: &str) -> Result<(IpAddr, u8), ApiError> {
    let (address, length) = text.split_once('/').unwrap_or((text, ""));
    let address = parse_address(address)?;
    let length_max = if address.is_ipv4() { 32 } else { 128 };
    match length.parse::<u8>() {
        Ok(length) if length <= length_max => Ok((address, length)),
        _ => Err(invalid("subnet", text)),
    }
}

/// The body of `POST /networks/create`.
pub struct NetworkRequest {
    pub name: String,
    pub is_internal: bool,
    pub is_on_lan: bool,
    pub labels: Vec<(String, String)>,
    /// The fields that have no effect, but that `inspect` gives back.
    pub details: Map<String, Value>,
    pub warnings: Vec<String>,
}

impl NetworkRequest {
    pub fn parse(body: &Value) -> Result<Self, ApiError> {
        let name = json::text(body, "Name")?;
        let is_printable = name
            .bytes()
            .all(|it| matches!(it, b' '..=b'~') && it != b'/');
        if name.trim().is_empty() || name.len() > NAME_BYTES_MAX || !is_printable {
            return Err(invalid("network name", name));
        }
        if json::text_bytes(body) > DEFINITION_BYTES_MAX {
            return Err(ApiError::bad_request(format!(
                "the network's definition is longer than {DEFINITION_BYTES_MAX} bytes"
            )));
        }
        check_driver(body)?;
        let is_on_lan = LAN_DRIVERS.contains(&json::text(body, "Driver")?);

        let mut details = Map::new();
        let mut warnings = Vec::new();
        for flag in ["Attachable", "EnableIPv6"] {
            if json::flag(body, flag)? {
                details.insert(flag.into(), true.into());
            }
        }
        if details.contains_key("EnableIPv6") {
            warnings.push("containers reach each other only by IPv4".into());
        }

        let options = json::pairs(body, "Options")?;
        for (key, _) in &options {
            match key.strip_prefix(DRIVER_PREFIX) {
                Some(option) if !HARMLESS_OPTIONS.contains(&option) => {
                    return Err(refuse(key, "remove it"));
                }
                None if is_on_lan && key == "parent" => {}
                _ => warnings.push(format!("the option {key} has no effect")),
            }
        }
        if !options.is_empty() {
            details.insert("Options".into(), Value::from_iter(options));
        }

        let mut pools = Vec::new();
        for pool in json::list(json::field(body, "IPAM"), "Config")? {
            pools.push(parse_pool(pool)?);
        }
        if !pools.is_empty() {
            warnings.push(String::from(if is_on_lan {
                "a container without a fixed address gets one from the LAN's DHCP server"
            } else {
                "only fixed addresses are in the subnet; other containers connect from 10.78.0.0/15"
            }));
            details.insert("IPAM".into(), ipam_json(pools));
        }

        Ok(Self {
            name: name.into(),
            is_internal: json::flag(body, "Internal")?,
            is_on_lan,
            labels: json::pairs(body, "Labels")?,
            details,
            warnings,
        })
    }
}

fn check_driver(body: &Value) -> Result<(), ApiError> {
    let driver = json::text(body, "Driver")?;
    let is_known = matches!(driver, "" | "bridge" | "overlay") || LAN_DRIVERS.contains(&driver);
    let ipam = json::field(body, "IPAM");
    let has_default_ipam = matches!(json::text(ipam, "Driver")?, "" | "default");
    let template = json::text(json::field(body, "ConfigFrom"), "Network")?;
    for (feature, is_used) in [
        ("this network driver", !is_known),
        ("an IPAM driver", !has_default_ipam),
        ("an IPAM option", !json::pairs(ipam, "Options")?.is_empty()),
        ("Ingress", json::flag(body, "Ingress")?),
        ("ConfigOnly", json::flag(body, "ConfigOnly")?),
        ("ConfigFrom", !template.is_empty()),
        (
            "a network without IPv4",
            json::field(body, "EnableIPv4").as_bool() == Some(false),
        ),
    ] {
        if is_used {
            return Err(refuse(
                feature,
                "use a plain bridge network, which spans all nodes",
            ));
        }
    }
    Ok(())
}

fn parse_pool(pool: &Value) -> Result<Value, ApiError> {
    let mut valid = json!({});
    for key in ["Subnet", "IPRange", "Gateway"] {
        match json::text(pool, key)? {
            "" => {}
            text if key == "Gateway" => valid[key] = parse_address(text)?.to_string().into(),
            text => {
                let (address, length) = parse_subnet(text)?;
                valid[key] = format!("{address}/{length}").into();
            }
        }
    }
    for (name, address) in json::pairs(pool, "AuxiliaryAddresses")? {
        valid["AuxiliaryAddresses"][name] = parse_address(&address)?.to_string().into();
    }
    Ok(valid)
}

fn ipam_json(pools: Vec<Value>) -> Value {
    json!({ "Driver": "default", "Options": null, "Config": pools })
}

/// The fields of a network that are constant, or that its stored `details` replace.
pub fn network_defaults(details: &str) -> Value {
    let mut network = json!({
        "Scope": "local", "EnableIPv4": true, "EnableIPv6": false, "IPAM": ipam_json(Vec::new()),
        "Attachable": false, "Ingress": false, "ConfigOnly": false, "ConfigFrom": { "Network": "" },
        "Options": {}, "Containers": {},
    });
    if let Ok(Value::Object(fields)) = json::parse(details.as_bytes()) {
        for (key, value) in fields {
            network[key] = value;
        }
    }
    network
}

/// The address and the prefix length of each subnet in a network's stored `details`.
pub fn subnets(details: &str) -> Vec<(IpAddr, u8)> {
    let details = json::parse(details.as_bytes()).unwrap_or_default();
    let pools = details["IPAM"]["Config"].as_array().into_iter().flatten();
    pools
        .filter_map(|it| parse_subnet(it["Subnet"].as_str()?).ok())
        .collect()
}

/// What a container asks for in one network.
pub struct EndpointRequest {
    /// A name, an ID or a prefix of that.
    pub network: String,
    pub aliases: Vec<String>,
    pub addresses: Vec<IpAddr>,
    /// Names of containers, each with its alias.
    pub links: Vec<(String, String)>,
    pub driver_options: Vec<(String, String)>,
    pub mac: Option<MacAddress>,
}

impl EndpointRequest {
    pub fn parse(network: &str, endpoint: &Value) -> Result<Self, ApiError> {
        let driver_options = json::pairs(endpoint, "DriverOpts")?;
        if let Some((key, _)) = driver_options
            .iter()
            .find(|(key, _)| key.starts_with(DRIVER_PREFIX))
        {
            return Err(refuse(key, "remove it"));
        }
        let ipam = json::field(endpoint, "IPAMConfig");
        let mut addresses = Vec::new();
        for key in ["IPv4Address", "IPv6Address", "LinkLocalIPs"] {
            for text in json::texts(ipam, key)?.iter().filter(|it| !it.is_empty()) {
                addresses.push(parse_address(text)?);
            }
        }
        Ok(Self {
            network: if network == "default" {
                "bridge"
            } else {
                network
            }
            .into(),
            aliases: json::texts(endpoint, "Aliases")?,
            addresses,
            links: parse_links(endpoint)?,
            driver_options,
            mac: parse_mac(endpoint)?,
        })
    }
}

fn parse_mac(object: &Value) -> Result<Option<MacAddress>, ApiError> {
    match json::text(object, "MacAddress")? {
        "" => Ok(None),
        text => MacAddress::parse_text(text)
            .map(Some)
            .ok_or_else(|| invalid("MAC address", text)),
    }
}

/// Reads `Links`, which are `NAME`, `NAME:ALIAS` or `/NAME:/OWNER/ALIAS`.
fn parse_links(object: &Value) -> Result<Vec<(String, String)>, ApiError> {
    let last_segment = |path: &str| String::from(path.rsplit('/').next().unwrap_or(path));
    let mut links = Vec::new();
    for link in json::texts(object, "Links")? {
        let (target, alias) = link.split_once(':').unwrap_or((&link, &link));
        links.push((last_segment(target), last_segment(alias)));
    }
    Ok(links)
}

/// The networks in the body of `create`.
pub struct NetworkingRequest {
    pub mode: String,
    /// The first is that of `mode`. A later one may name the same network in another way.
    pub endpoints: Vec<EndpointRequest>,
    /// The links of `HostConfig`.
    pub links: Vec<(String, String)>,
    /// Older clients put it here, and not into an endpoint.
    pub mac: Option<MacAddress>,
}

impl NetworkingRequest {
    pub fn parse(body: &Value) -> Result<Self, ApiError> {
        let host = json::field(body, "HostConfig");
        let mut endpoints = Vec::new();
        for (name, endpoint) in
            json::entries(json::field(body, "NetworkingConfig"), "EndpointsConfig")?
        {
            if endpoints.len() == ENDPOINTS_MAX {
                return Err(ApiError::bad_request("too many networks"));
            }
            endpoints.push(EndpointRequest::parse(name, endpoint)?);
        }
        let mode = match json::text(host, "NetworkMode")? {
            _ if json::flag(body, "NetworkDisabled")? => "none",
            "" | "default" => endpoints.first().map_or("bridge", |it| it.network.as_str()),
            mode => mode,
        };
        let mode = String::from(mode);
        if network_owner(&mode).is_none() {
            endpoints.insert(0, EndpointRequest::parse(&mode, &Value::Null)?);
        } else if endpoints.drain(..).any(|it| it.network != mode) {
            return Err(ApiError::bad_request(SHARED_IS_EXCLUSIVE));
        }
        Ok(Self {
            mac: parse_mac(body)?,
            mode,
            endpoints,
            links: parse_links(host)?,
        })
    }
}

/// `IPAMConfig` of an endpoint that has these fixed addresses.
pub fn ipam_config(addresses: &[IpAddr]) -> Value {
    let mut config = Value::Null;
    let mut link_local = Vec::new();
    for address in addresses {
        let text = Value::from(address.to_string());
        match address {
            IpAddr::V4(address) if address.is_link_local() => link_local.push(text),
            IpAddr::V4(_) => config["IPv4Address"] = text,
            IpAddr::V6(_) => config["IPv6Address"] = text,
        }
    }
    if !link_local.is_empty() {
        config["LinkLocalIPs"] = link_local.into();
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_pools_are_given_back() {
        let create = |pool: &Value| {
            NetworkRequest::parse(&json!({ "Name": "a b", "IPAM": { "Config": [pool] } }))
        };
        let pool =
            json!({ "Subnet": "172.28.0.0/16", "AuxiliaryAddresses": { "a": "172.28.1.5" } });
        let details = Value::from(create(&pool).unwrap().details).to_string();
        assert_eq!(network_defaults(&details)["IPAM"]["Config"][0], pool);
        assert!(create(&json!({ "Subnet": "172.28.0.0/33" })).is_err());
        assert!(create(&json!({ "Gateway": "x" })).is_err());
    }

    #[test]
    fn an_option_that_isolates_is_not_ignored() {
        let body =
            json!({ "Name": "a", "Options": { "com.docker.network.bridge.enable_icc": "false" } });
        assert!(NetworkRequest::parse(&body).is_err());
    }

    #[test]
    fn the_default_network_is_the_bridge() {
        let body = json!({
            "HostConfig": { "NetworkMode": "default", "Links": ["/db:/web/sql"] },
            "NetworkingConfig": { "EndpointsConfig": { "default": {} } },
        });
        let request = NetworkingRequest::parse(&body).unwrap();
        assert_eq!(request.mode, "bridge");
        assert_eq!(request.links, [("db".into(), "sql".into())]);
    }
}

//! The resources of load balancers and of the mesh, and their checks.

use crate::backend::{AdminState, WEIGHT_MAX};
use crate::gateway::registry::{INSTANCE_OPTIONS, InstanceOptions, ROUTE_OPTIONS, parse_endpoint};
use crate::gateway::routes::MeshRoute;
use crate::gateway::{INSTANCES_MAX, MESH_ROUTES_MAX, SERVICES_MAX};
use crate::settings::*;
use crate::{BACKENDS_MAX, BALANCERS_MAX};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::num::NonZeroU16;
use rayos_base::failure::Failure;
use rayos_base::options::OptionSpec;
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Configuration, Kind, OptionMap, Resource, ResourceError};
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

pub const MESH_OPTIONS: &[&[OptionSpec<ProxySettings>]] = &[SHARED_OPTIONS, SERVICE_OPTIONS];

#[derive(Serialize, Deserialize)]
pub struct BalancerResource {
    pub port: NonZeroU16,
    #[serde(default)]
    pub udp: bool,
    #[serde(flatten)]
    pub options: OptionMap,
    /// By address and port.
    #[serde(default)]
    pub servers: SortedMap<String, BalancerServer>,
}

impl Resource for BalancerResource {
    const KIND: Kind = Kind::named("lb").overridable();

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("load balancers", BALANCERS_MAX, 1)].into()
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(default)]
pub struct BalancerServer {
    pub weight: u8,
    pub state: AdminState,
}

impl Default for BalancerServer {
    fn default() -> Self {
        Self {
            weight: 1,
            state: AdminState::Active,
        }
    }
}

/// A checked load balancer.
pub struct BalancerPlan {
    pub name: Name,
    pub port: u16,
    pub settings: ProxySettings,
    pub servers: Vec<(Endpoint, BalancerServer)>,
}

impl BalancerResource {
    /// Returns the options and the default settings of a protocol.
    pub fn choices(
        is_udp: bool,
    ) -> (
        &'static [&'static [OptionSpec<ProxySettings>]],
        ProxySettings,
    ) {
        if is_udp {
            (&[SHARED_OPTIONS], ProxySettings::udp_defaults())
        } else {
            (
                &[SHARED_OPTIONS, BALANCER_OPTIONS],
                ProxySettings::default(),
            )
        }
    }

    pub fn plan(&self, config: &Configuration, name: &str) -> Result<BalancerPlan, ResourceError> {
        let error = |failure: Failure| config.error::<Self>(name, failure);
        let (choices, mut settings) = Self::choices(self.udp);
        self.options
            .parse_into(choices, &mut settings)
            .map_err(error)?;
        settings.check_tls().map_err(|it| error(it.into()))?;
        let servers = self
            .servers
            .iter()
            .enumerate()
            .map(|(index, (key, server))| {
                let checked = match server.weight {
                    _ if index == BACKENDS_MAX => Err(crate::group::FULL.into()),
                    1..=WEIGHT_MAX => check_address(key).map(|it| (it, *server)),
                    _ => Err(format_args!("invalid weight; expected {COUNT_HINT}").into()),
                };
                checked.map_err(|it| error(it).at("servers").at(key))
            });
        Ok(BalancerPlan {
            name: check_name(name).map_err(error)?,
            port: self.port.get(),
            settings,
            servers: servers.collect::<Result<_, _>>()?,
        })
    }
}

pub fn check_name(name: &str) -> Result<Name, Failure> {
    parse_name(name).ok_or_else(|| invalid_name_error(name))
}

/// Accepts only the canonical spelling, so that a server has one key.
fn check_address(key: &str) -> Result<Endpoint, Failure> {
    let address = parse_endpoint(key).filter(|it| it.to_string() == key);
    address.ok_or_else(|| invalid_address_error(key))
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshResource {
    #[serde(flatten)]
    pub options: OptionMap,
    /// The options of `mesh register`, by address and port.
    pub instances: SortedMap<String, OptionMap>,
    pub canary: Option<MeshDiversion>,
    pub mirror: Option<MeshDiversion>,
}

impl Resource for MeshResource {
    const KIND: Kind = Kind::named("mesh");

    fn claims(&self) -> Vec<Claim> {
        [
            Claim::new("mesh services", SERVICES_MAX, 1),
            Claim::new("mesh instances", INSTANCES_MAX, self.instances.len()),
        ]
        .into()
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct MeshDiversion {
    pub to: String,
    pub percent: u8,
}

#[derive(Serialize, Deserialize)]
pub struct MeshRouteResource(pub OptionMap);

impl Resource for MeshRouteResource {
    const KIND: Kind = Kind::named("mesh-route");

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("mesh routes", MESH_ROUTES_MAX, 1)].into()
    }
}

impl MeshResource {
    pub fn diversion_mut(&mut self, kind: &str) -> &mut Option<MeshDiversion> {
        if kind == "canary" {
            &mut self.canary
        } else {
            &mut self.mirror
        }
    }

    fn add_fields(&self, name: &str, fields: &mut Vec<(String, String)>) -> Result<(), Failure> {
        check_name(name)?;
        let options = option_text(&self.options, MESH_OPTIONS, &mut ProxySettings::default())?;
        // A canary or a mirror alone does not make a service exist.
        fields.extend((!options.is_empty()).then(|| (format!("service {name}"), options)));
        for (address, options) in &self.instances {
            check_address(address)?;
            let text = option_text(
                options,
                &[INSTANCE_OPTIONS],
                &mut InstanceOptions::default(),
            )?;
            fields.push((format!("instance {name} {address}"), text));
        }
        for (kind, diversion) in [("canary", &self.canary), ("mirror", &self.mirror)] {
            let Some(MeshDiversion { to, percent }) = diversion else {
                continue;
            };
            if check_name(to)?.as_str() == name {
                return Err(format_args!("a service cannot be its own {kind}").into());
            }
            if !(1..=100).contains(percent) {
                return Err(format_args!("invalid percent; expected {COUNT_HINT}").into());
            }
            fields.push((format!("{kind} {name}"), format!("{to} {percent}")));
        }
        Ok(())
    }
}

/// Returns the input of `MeshRegistry::reload`, and the errors of what it leaves out.
pub fn mesh_fields(config: &Configuration) -> (Vec<(String, String)>, Vec<ResourceError>) {
    let mut fields = Vec::new();
    let mut errors = Vec::new();

    let mut instances = 0;
    for (index, (name, service)) in config.all::<MeshResource>().enumerate() {
        instances += service.instances.len();
        let added = if index < SERVICES_MAX
            && instances <= INSTANCES_MAX
            && service.instances.len() <= BACKENDS_MAX
        {
            service.add_fields(name, &mut fields)
        } else {
            Err("too many instances or services; see limits".into())
        };
        errors.extend(added.err().map(|it| config.error::<MeshResource>(name, it)));
    }

    for (index, (name, MeshRouteResource(options))) in config.all().enumerate() {
        let mut route = MeshRoute::default();
        let failure =
            match check_name(name).and(option_text(&options, &[ROUTE_OPTIONS], &mut route)) {
                Err(failure) => failure,
                Ok(_) if index >= MESH_ROUTES_MAX => {
                    "too many routes; remove one with mesh routes remove".into()
                }
                Ok(_) if route.to.is_empty() => {
                    Failure::malformed(format_args!("missing --to SERVICE=SHARE"))
                }
                Ok(text) => {
                    fields.push((format!("route {name}"), text));
                    continue;
                }
            };
        errors.push(config.error::<MeshRouteResource>(name, failure));
    }

    (fields, errors)
}

fn option_text<T>(
    options: &OptionMap,
    choices: &[&[OptionSpec<T>]],
    settings: &mut T,
) -> Result<String, Failure> {
    options.parse_into(choices, settings)?;
    let words = options.to_words(choices)?;
    if words
        .iter()
        .any(|it| it.is_empty() || it.contains(char::is_whitespace))
    {
        Err("the value of a mesh option must be one word".into())
    } else {
        Ok(words.join(" "))
    }
}

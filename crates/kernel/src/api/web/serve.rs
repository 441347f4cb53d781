//! `mesh serve`: shares the web server's ports 80 and 443 with a service.

use super::Lookup;
use crate::certificates::ensure_certificate;
use crate::mesh::gateway::{Mesh, may_be_virtual_host};
use crate::subsystem::*;
use crate::workloads::containers::add_to_mesh;
use alloc::format;
use alloc::string::String;
use rayos_base::report::Report;
use rayos_config::OptionMap;
use rayos_proxy::gateway::registry::ROUTE_OPTIONS;
use rayos_proxy::gateway::routes::MeshRoute;
use rayos_proxy::resources::MeshRouteResource;
use rayos_proxy::settings;

const SERVICE: Argument = required("SERVICE", ArgumentKind::Text);
const HOST: Argument = required("HOST", ArgumentKind::Text);
const DIRECTORY: Argument = optional("URL", ArgumentKind::Text).named("--directory");
const DNS: Argument = optional("PROVIDER", ArgumentKind::Text).named("--dns");
const PORT: Argument = optional(
    "PORT",
    ArgumentKind::Number {
        min: 1,
        max: u16::MAX as u64,
    },
)
.named("--port");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "mesh",
    actions! {
        "serve" [HOST, SERVICE, DIRECTORY, DNS, PORT]
            "route a host to a service with HTTPS; a missing certificate comes from Let's Encrypt, whose terms you accept",
            ADMINISTER, mutating(serve);
    },
)];

/// Only admins may run this, because it orders certificates.
fn serve(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let host = call.text(HOST).unwrap_or_default().to_ascii_lowercase();
    let service = String::from(call.text(SERVICE).unwrap_or_default());
    let port = call.number(PORT).map(|it| it as u16);
    let directory = call.text(DIRECTORY).map(String::from);
    let dns = call.text(DNS).map(String::from);
    if !may_be_virtual_host(&host, cx) {
        return Err("the host must be a domain name that is not the dashboard's".into());
    }

    let registry = &cx.get::<Mesh>().gateway.registry;
    let is_registered = registry.service_named(&service).is_some();
    let is_certified = host.ends_with(".mesh") || registry.https_hosts.covers(&host);
    let words = ["--host", host.as_str(), "--to", service.as_str()];
    let options = OptionMap::from_words(&words, &[ROUTE_OPTIONS], &mut MeshRoute::default())?;
    let name = settings::Name::truncated(&host.replace('.', "-"));

    configure(call, cx, move |config, _| {
        if let Some(MeshRouteResource(old)) = config.get::<MeshRouteResource>(&name) {
            let mut route = MeshRoute::default();
            old.parse_into(&[ROUTE_OPTIONS], &mut route)?;
            if !route.host.eq_ignore_ascii_case(&host) {
                return Err(format!("route {name} is for another host; see mesh routes").into());
            }
        }

        config.put(&name, &MeshRouteResource(options.clone()));
        let mut answer = format!("added route {name} for https://{host}/");
        match add_to_mesh(config, &service, port)? {
            Some(served) => {
                answer += &format!(" to port {} of {service}", served.port);
                if served.needs_restart {
                    answer += &format!("\nrestarting {service}; requests fail until it is ready");
                }
            }
            None if is_registered && port.is_none() => {}
            None => return Err("no such service in the cluster; see schedule status".into()),
        }

        let order = ensure_certificate(
            config,
            &host,
            is_certified,
            directory.as_deref(),
            dns.as_deref(),
        )?;
        if let Some(server) = order {
            answer += &format!("\nordering its certificate from {server}; see tls status");
        }
        Ok(answer)
    })
}

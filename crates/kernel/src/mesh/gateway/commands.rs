//! `mesh`: services, their instances, and the routes to them.

use super::{Lookup, Mesh, may_be_virtual_host};
use crate::mesh::overview;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::options::OptionSpec;
use rayos_base::report::Report;
use rayos_config::OptionMap;
use rayos_http::Url;
use rayos_proxy::gateway::registry::{
    INSTANCE_OPTIONS, ROUTE_OPTIONS, TrafficSplit, parse_endpoint,
};
use rayos_proxy::gateway::routes::{MeshRoute, explain_route, join_pairs};
use rayos_proxy::gateway::{MESH_PORT, MESH_TLS_PORT};
use rayos_proxy::resources::{
    MESH_OPTIONS, MeshDiversion, MeshResource, MeshRouteResource, check_name,
};
use rayos_proxy::settings;

const NOT_FOUND: &str = "not found; see mesh services, mesh instances and mesh routes";

const SERVICE: Argument = required("SERVICE", ArgumentKind::Text);
const INSTANCE: Argument = required("ADDRESS:PORT", ArgumentKind::Text);
const ROUTE: Argument = required("ROUTE", ArgumentKind::Text);
const TARGET: Argument = required("TARGET", ArgumentKind::Text);
const PERCENT: Argument = required("PERCENT", ArgumentKind::Number { min: 0, max: 100 });

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "mesh",
    "route HTTP requests to services, the same way on every node",
    "Every node accepts requests on port 8000, and with TLS on 8443. Routes with a domain name also get ports 80 and 443. A PERCENT of 0 ends a canary or a mirror.",
    actions! {
        "status" [] "list services", READ_ONLY, read_only(status);
        "services" [] "list services with their canaries and mirrors", READ_ONLY, read_only(services);
        "instances" [] "list the instances of all services", READ_ONLY, read_only(instances);
        "health" [] "show the results of health checks", READ_ONLY, read_only(overview::health::<Mesh>);
        "breakers" [] "show the circuit breakers", READ_ONLY, read_only(overview::breakers::<Mesh>);
        "metrics" [] "show requests, latency and errors per instance", READ_ONLY, read_only(overview::metrics::<Mesh>);
        "show" [SERVICE] "show the instances of a service", READ_ONLY, read_only(show);
        "routes" [] "list routes, the most exact one first", READ_ONLY, read_only(routes);
        "http2" [] "show HTTP/2 connections, requests and refused attacks", READ_ONLY, read_only(http2);
        "explain" [required("URL", ArgumentKind::Text), any_number_of("HEADER", ArgumentKind::Text)]
            "show which way a request would take, and why", READ_ONLY, read_only(explain_url);
        "register" [
            SERVICE,
            INSTANCE,
            options_of!(INSTANCE_OPTIONS),
        ] "add an instance to a service", ADMINISTER, mutating(register);
        "remove" [SERVICE, INSTANCE] "remove an instance; requests in progress may finish", ADMINISTER, mutating(deregister);
        "set" [
            SERVICE,
            options_of!(MESH_OPTIONS[0], MESH_OPTIONS[1]),
        ] "replace the options of a service", ADMINISTER, mutating(set);
        "routes add" [
            ROUTE,
            options_of!(ROUTE_OPTIONS),
        ] "add a route, or replace it", ADMINISTER, mutating(route);
        "routes remove" [ROUTE] "remove a route", ADMINISTER, mutating(unroute);
        "canary" [SERVICE, TARGET, PERCENT] "send a part of a service's requests to another one", ADMINISTER,
            mutating(|call, cx, _| divert(call, cx, "canary", "go to"));
        "mirror" [SERVICE, TARGET, PERCENT] "copy requests to another service and discard its answers", ADMINISTER,
            mutating(|call, cx, _| divert(call, cx, "mirror", "are copied to"));
    },
).with_examples(&["mesh register shop 10.0.0.7:80", "mesh routes add www --host example.com --to shop", "mesh serve shop.example.com shop", "mesh explain http://example.com/"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let columns = columns![service algorithm instances healthy requests retries errors limited];
    let mut table = report.table("services", columns);
    for service in &cx.get::<Mesh>().gateway.registry.services {
        let group = &service.group;
        let counters = &service.counters;
        table.row(cells! {
            service.name.as_str(),
            group.policy.algorithm.name(),
            group.backends().len(),
            group.healthy_count(now),
            counters.requests,
            counters.retries,
            counters.errors,
            counters.limited
        });
    }
    Ok(())
}

fn services(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "services",
        columns![service canary mirror mirrored mirrors_dropped],
    );
    for service in &cx.get::<Mesh>().gateway.registry.services {
        let [canary, mirror] = [&service.canary, &service.mirror].map(|it| match it {
            Some(TrafficSplit { to, percent }) => format!("{percent} % to {to}"),
            None => "none".into(),
        });
        table.row(cells! {
            service.name.as_str(),
            canary.as_str(),
            mirror.as_str(),
            service.counters.mirrored,
            service.counters.mirrors_dropped
        });
    }
    Ok(())
}

fn instances(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "instances",
        columns![service instance state weight region open],
    );
    for service in &cx.get::<Mesh>().gateway.registry.services {
        for it in service.group.backends() {
            table.row(cells! {
                service.name.as_str(),
                it.address.to_string().as_str(),
                it.state(cx.now()).name(),
                u64::from(it.weight),
                it.region.as_deref().unwrap_or("any"),
                it.open
            });
        }
    }
    Ok(())
}

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let name = call.text(0).unwrap_or_default();
    let service = cx.get::<Mesh>().gateway.registry.service_named(name);
    let service = service.ok_or("there is no such service; see mesh status")?;
    service.group.report("instances", cx.now(), report);
    Ok(())
}

fn routes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("routes", columns![route host path headers to]);
    for route in &cx.get::<Mesh>().gateway.registry.routes {
        let headers = join_pairs(&route.headers);
        let to = join_pairs(&route.to);
        table.row(
            cells! { &*route.name, &*route.host, &*route.path, headers.as_str(), to.as_str() },
        );
    }
    Ok(())
}

fn http2(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let http2 = &cx.get::<Mesh>().gateway.http2;
    report
        .fields("http2")
        .count("connections", http2.connection_count() as u64)
        .counters(http2.counters());
    Ok(())
}

fn explain_url(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let word = call.text(0).unwrap_or_default();
    let url = Url::parse(word).map_err(|why| Failure::malformed(format_args!("{why}")))?;
    let headers = call.rest();
    explain_route(&cx.get::<Mesh>().gateway, cx.now(), &url, headers, report)
}

fn register(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    let address = instance(call)?;
    let options = options(call, &[INSTANCE_OPTIONS])?;
    configure(call, cx, move |config, _| {
        config.update(&name, |it: &mut MeshResource| {
            it.instances.insert(address.clone(), options.clone())
        });
        Ok(format!(
            "requests for {name} come to port {MESH_PORT} of every node"
        ))
    })
}

fn deregister(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    let address = instance(call)?;
    configure(call, cx, move |config, _| {
        let old = config.update(&name, |it: &mut MeshResource| it.instances.remove(&address));
        old.ok_or(NOT_FOUND)?;
        Ok("deregistered".into())
    })
}

fn set(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    let options = options(call, MESH_OPTIONS)?;
    configure(call, cx, move |config, _| {
        config.update(&name, |it: &mut MeshResource| it.options = options.clone());
        Ok(format!(
            "set these options of {name} and reset the others; its routes are unchanged"
        ))
    })
}

fn route(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    let mut route = MeshRoute::default();
    let options = OptionMap::from_words(call.rest(), &[ROUTE_OPTIONS], &mut route)?;
    let is_reserved = !route.host.is_empty() && !may_be_virtual_host(&route.host, cx);
    configure(call, cx, move |config, _| {
        config.put(&name, &MeshRouteResource(options.clone()));
        if is_reserved {
            return Ok(format!(
                "added {name} on ports {MESH_PORT} and {MESH_TLS_PORT} only; on 80 and 443, that host is the dashboard's"
            ));
        }
        Ok(format!("added {name}"))
    })
}

fn unroute(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    configure(call, cx, move |config, _| {
        if config.remove::<MeshRouteResource>(&name) {
            Ok(format!("removed {name}"))
        } else {
            Err(NOT_FOUND.into())
        }
    })
}

fn divert(
    call: &Call,
    cx: &KernelContext,
    kind: &'static str,
    verb: &'static str,
) -> CommandResult {
    let name = name(call)?;
    let target = call.text(TARGET).unwrap_or_default().to_string();
    let percent = call.number(PERCENT).unwrap_or(0) as u8;

    configure(call, cx, move |config, cx| {
        let to = target.clone();
        let new = (percent > 0).then_some(MeshDiversion { to, percent });
        let old = config.update(&name, |it: &mut MeshResource| {
            core::mem::replace(it.diversion_mut(kind), new)
        });
        if percent == 0 {
            old.ok_or(NOT_FOUND)?;
            return Ok(format!("removed the {kind} of {name}"));
        }

        // Only the registry knows the scheduler's services, too.
        let registry = &cx.get::<Mesh>().gateway.registry;
        match [name.as_str(), &target]
            .into_iter()
            .find(|it| registry.service_named(it).is_none())
        {
            Some(it) => {
                Err(format_args!("no service \"{}\"; see mesh services", excerpt(it)).into())
            }
            None => Ok(format!(
                "{percent} % of the requests for {name} {verb} {target}"
            )),
        }
    })
}

fn options<T: Default>(call: &Call, choices: &[&[OptionSpec<T>]]) -> Result<OptionMap, Failure> {
    OptionMap::from_words(call.rest(), choices, &mut T::default())
}

fn name(call: &Call) -> Result<settings::Name, Failure> {
    check_name(call.text(0).unwrap_or_default())
}

/// Returns the key of the instance that the call names.
fn instance(call: &Call) -> Result<String, Failure> {
    let word = call.text(INSTANCE).unwrap_or_default();
    let address = parse_endpoint(word).ok_or_else(|| settings::invalid_address_error(word))?;
    Ok(address.to_string())
}

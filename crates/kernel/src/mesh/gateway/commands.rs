//! `mesh`: services, their instances, and the routes to them.

use super::Mesh;
use crate::cluster::kv::{self, FieldCondition, TableUpdate};
use crate::mesh::overview;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::options::{complete_options, parse_options};
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_http::Url;
use rayos_proxy::BACKENDS_MAX;
use rayos_proxy::gateway::registry::{
    INSTANCE_OPTIONS, InstanceOptions, ROUTE_OPTIONS, TrafficSplit, parse_endpoint,
};
use rayos_proxy::gateway::routes::{MeshRoute, explain_route, join_pairs};
use rayos_proxy::gateway::{INSTANCES_MAX, MESH_PORT, ROUTES_MAX, SERVICES_MAX};
use rayos_proxy::settings::{self, ProxySettings, SERVICE_OPTIONS, SHARED_OPTIONS};

/// The timeout of a `mesh` command. It is longer than the store's own wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(16);

const SERVICE: Argument = required("SERVICE", ArgumentKind::Text);
const INSTANCE: Argument = required("ADDRESS:PORT", ArgumentKind::Text);
const ROUTE: Argument = required("ROUTE", ArgumentKind::Text);
const TARGET: Argument = required("TARGET", ArgumentKind::Text);
const PERCENT: Argument = required("PERCENT", ArgumentKind::Number { min: 0, max: 100 });

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "mesh",
    "route HTTP requests to services, the same way on every node",
    "Every node accepts requests on port 8000, and with TLS on 8443. Options of set: --algorithm roundrobin|leastconn|source|random, --hash HEADER|cookie:NAME, --check tcp|none|/PATH, --expect TEXT, --interval TIME, --rise COUNT, --fall COUNT, --slow-start TIME, --stick TIME, --timeout TIME, --tls NAME|cluster, --rate REQUESTS a second, --protocol http1|http2. Options of route: --host HOST, --path PATH, --header NAME=VALUE, --to SERVICE=SHARE, the last two repeatedly. Options of register: --weight 1..100, --region REGION. A PERCENT of 0 ends a canary or a mirror.",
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
            any_number_of("OPTION", ArgumentKind::Phrase(|words, say| complete_options(words, &[INSTANCE_OPTIONS], say))),
        ] "add an instance to a service", ADMINISTER, mutating(register);
        "deregister" [SERVICE, INSTANCE] "remove an instance; requests in progress may finish", ADMINISTER, mutating(deregister);
        "set" [
            SERVICE,
            any_number_of(
                "OPTION",
                ArgumentKind::Phrase(|words, say| complete_options(words, &[SHARED_OPTIONS, SERVICE_OPTIONS], say)),
            ),
        ] "replace the options of a service", ADMINISTER, mutating(set);
        "route" [
            ROUTE,
            any_number_of("OPTION", ArgumentKind::Phrase(|words, say| complete_options(words, &[ROUTE_OPTIONS], say))),
        ] "add a route, or replace it", ADMINISTER, mutating(route);
        "unroute" [ROUTE] "remove a route", ADMINISTER, mutating(unroute);
        "canary" [SERVICE, TARGET, PERCENT] "send a part of a service's requests to another one", ADMINISTER,
            mutating(|call, cx, _| divert(call, cx, "canary", "go to"));
        "mirror" [SERVICE, TARGET, PERCENT] "copy requests to another service and discard its answers", ADMINISTER,
            mutating(|call, cx, _| divert(call, cx, "mirror", "are copied to"));
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let columns = columns![service algorithm instances healthy requests retries errors limited];
    let mut table = report.table("services", columns);
    for service in &cx.get::<Mesh>().gateway.registry.services {
        let (group, counters) = (&service.group, &service.counters);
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
        columns![service canary mirror copies_answered copies_dropped],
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
        let (headers, to) = (join_pairs(&route.headers), join_pairs(&route.to));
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
    let headers = call.arguments.get(1..).unwrap_or_default();
    explain_route(&cx.get::<Mesh>().gateway, cx.now(), &url, headers, report)
}

fn register(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let field = instance(call)?;
    parse_options(
        options(call, 2),
        &[INSTANCE_OPTIONS],
        &mut InstanceOptions::default(),
    )?;
    let registry = &cx.get::<Mesh>().gateway.registry;
    let instances = registry.services.iter().map(|it| it.group.backends().len());
    let own = registry.service_named(call.text(0).unwrap_or_default());
    if instances.sum::<usize>() >= INSTANCES_MAX
        || own.is_some_and(|it| it.group.backends().len() >= BACKENDS_MAX)
        || (own.is_none() && registry.services.len() >= SERVICES_MAX)
    {
        return Err("too many instances or services; see limits".into());
    }
    let done = format!(
        "requests for {} come to port {MESH_PORT} of every node",
        call.excerpt(0)
    );
    write(&field, Some(&options(call, 2).join(" ")), done)
}

fn deregister(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    write(&instance(call)?, None, "deregistered".into())
}

fn set(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (name, options) = (name(call)?, options(call, 1));
    let choices = &[SHARED_OPTIONS, SERVICE_OPTIONS];
    parse_options(options, choices, &mut ProxySettings::service_defaults())?;
    let field = format!("service {name}");
    write(
        &field,
        Some(&options.join(" ")),
        format!("replaced all options of {name}"),
    )
}

fn route(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (name, options) = (name(call)?, options(call, 1));
    let mut route = MeshRoute::default();
    parse_options(options, &[ROUTE_OPTIONS], &mut route)?;
    if route.to.is_empty() {
        return Err(Failure::malformed(format_args!(
            "missing --to SERVICE=SHARE"
        )));
    }
    let routes = &cx.get::<Mesh>().gateway.registry.routes;
    if routes.len() >= ROUTES_MAX && !routes.iter().any(|it| *it.name == *name) {
        return Err("too many routes; remove one with mesh unroute".into());
    }
    let field = format!("route {name}");
    write(&field, Some(&options.join(" ")), format!("added {name}"))
}

fn unroute(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name(call)?;
    write(&format!("route {name}"), None, format!("removed {name}"))
}

fn divert(call: &Call, cx: &KernelContext, kind: &str, verb: &str) -> CommandResult {
    let (name, target) = (name(call)?, call.text(1).unwrap_or_default());
    let field = format!("{kind} {name}");
    let Some(percent @ 1..) = call.number(2) else {
        return write(&field, None, format!("removed the {kind} of {name}"));
    };
    let registry = &cx.get::<Mesh>().gateway.registry;
    if let Some(unknown) = [&name, target]
        .into_iter()
        .find(|it| registry.service_named(it).is_none())
    {
        return Err(format_args!("no service \"{}\"; see mesh services", excerpt(unknown)).into());
    }
    if name.as_str() == target {
        return Err(format_args!("a service cannot be its own {kind}").into());
    }
    let done = format!("{percent} % of the requests for {name} {verb} {target}");
    write(&field, Some(&format!("{target} {percent}")), done)
}

fn options<'a, 'c>(call: &'c Call<'a>, from: usize) -> &'c [&'a str] {
    call.arguments.get(from..).unwrap_or_default()
}

fn name(call: &Call) -> Result<settings::Name, Failure> {
    let word = call.text(0).unwrap_or_default();
    settings::parse_name(word).ok_or_else(|| settings::invalid_name_error(word))
}

/// Returns the name of the store field for the instance that the arguments identify.
fn instance(call: &Call) -> Result<String, Failure> {
    let (name, word) = (name(call)?, call.text(1).unwrap_or_default());
    let address = parse_endpoint(word).ok_or_else(|| settings::invalid_address_error(word))?;
    Ok(format!("instance {name} {address}"))
}

/// Sets or removes a field of the mesh's table in the replicated store.
fn write(field: &str, value: Option<&str>, done: String) -> CommandResult {
    let update = TableUpdate::new(super::TABLE);
    let update = match value {
        Some(value) => update.put(field, value),
        None => update.require(field, FieldCondition::Present).delete(field),
    };
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        if !kv::update(&mut cx, update).await? {
            return Err("not found; see mesh services, mesh instances and mesh routes".into());
        }
        cx.print_line(format_args!("{done}"));
        Ok(())
    }))
}

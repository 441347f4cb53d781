//! `lb`: load balancers and their back ends.

use super::{Balancer, Balancers, UNKNOWN};
use crate::mesh::overview;
use crate::net::network::Network;
use crate::subsystem::*;
use rayos_base::options::{complete_options, parse_options};
use rayos_base::report::Report;
use rayos_proxy::backend::AdminState;
use rayos_proxy::gateway::registry::parse_endpoint;
use rayos_proxy::settings::{
    BACKEND_OPTIONS, BALANCER_OPTIONS, ProxySettings, SHARED_OPTIONS, invalid_address_error,
    invalid_name_error, parse_name,
};
use rayos_socket::packet::Endpoint;

const NAME: Argument = required("NAME", ArgumentKind::Text);
const BACKEND: Argument = required("ADDRESS:PORT", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "lb",
    "balance TCP and UDP traffic over several servers",
    "PORT is a number such as 8080, or 53/udp. Options of create: --algorithm roundrobin|leastconn|source|random, --check tcp|none|/PATH, --expect TEXT in the answer to that path, --interval TIME, --rise COUNT, --fall COUNT, --slow-start TIME, --stick TIME, --timeout TIME, --send-proxy v2, --listen tcp|tls, --tls NAME|cluster to the servers, --alpn h2|http/1.1|h2,http/1.1. Option of add: --weight 1..100.",
    actions! {
        "status" [] "list load balancers", READ_ONLY, read_only(status);
        "show" [NAME] "show a load balancer's servers", READ_ONLY, read_only(show);
        "backends" [] "list the servers of all load balancers", READ_ONLY, read_only(overview::backends::<Balancers>);
        "health" [] "show the results of health checks", READ_ONLY, read_only(overview::health::<Balancers>);
        "metrics" [] "show requests, latency and errors per server", READ_ONLY, read_only(overview::metrics::<Balancers>);
        "policy" [NAME, required("ALGORITHM", ArgumentKind::Text)] "change a load balancer's algorithm", ADMINISTER, mutating(policy);
        "create" [
            NAME,
            required("PORT", ArgumentKind::Text),
            any_number_of("OPTION", ArgumentKind::Phrase(|words, say| complete_options(words, &[SHARED_OPTIONS, BALANCER_OPTIONS], say))),
        ] "open a port whose connections are balanced", ADMINISTER, mutating(create);
        "delete" [NAME] "close a load balancer's port and connections", ADMINISTER, mutating(delete);
        "add" [
            NAME,
            BACKEND,
            any_number_of("OPTION", ArgumentKind::Phrase(|words, say| complete_options(words, &[BACKEND_OPTIONS], say))),
        ] "add a server", ADMINISTER, mutating(add);
        "remove" [NAME, BACKEND] "remove a server without connections", ADMINISTER, mutating(remove);
        "drain" [NAME, BACKEND]
            "give a server no new connections, and let the open ones end", ADMINISTER,
            mutating(|call, cx, report| set_admin_state(call, cx, report, AdminState::Draining));
        "disable" [NAME, BACKEND]
            "give a server no new connections, and close the open ones", ADMINISTER,
            mutating(|call, cx, report| set_admin_state(call, cx, report, AdminState::Offline));
        "enable" [NAME, BACKEND] "give a server connections again", ADMINISTER,
            mutating(|call, cx, report| set_admin_state(call, cx, report, AdminState::Active));
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let columns = columns![name port protocol algorithm servers healthy open connections refused];
    let mut table = report.table("load balancers", columns);
    for balancer in cx.get::<Balancers>().list() {
        let group = &balancer.group;
        let open: usize = group.backends().iter().map(|it| it.open).sum();
        table.row(cells! {
            balancer.name.as_str(),
            u64::from(balancer.port),
            if balancer.settings.is_udp { "udp" } else { "tcp" },
            group.policy.algorithm.name(),
            group.backends().len(),
            group.healthy_count(now),
            open,
            balancer.counters.connections,
            balancer.counters.refused
        });
    }
    Ok(())
}

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let name = call.text(0).unwrap_or_default();
    let mut all = cx.get::<Balancers>().list();
    let Balancer {
        port,
        group,
        counters,
        ..
    } = all.find(|it| it.name.as_str() == name).ok_or(UNKNOWN)?;
    report
        .fields("load balancer")
        .value("port", u64::from(*port))
        .text("algorithm", group.policy.algorithm.name())
        .counters(counters);
    group.report("servers", cx.now(), report);
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let name = parse_name(word).ok_or_else(|| invalid_name_error(word))?;
    let (port, mut settings) = port(call.text(1).unwrap_or_default())?;
    let options = call.arguments.get(2..).unwrap_or_default();
    let tcp_options = if settings.is_udp {
        &[]
    } else {
        BALANCER_OPTIONS
    };
    parse_options(options, &[SHARED_OPTIONS, tcp_options], &mut settings)?;
    let seed = u64::from_le_bytes(cx.random_bytes());
    cx.with(|balancers: &mut Balancers, cx| {
        let network = cx.get_mut::<Network>();
        balancers.create(name, port, settings, seed, network)
    })?;
    report.text("").line(format_args!("created {word}"));
    Ok(CommandOutcome::Done)
}

/// Parses `PORT[/tcp|/udp]` into the number and the protocol's default settings.
fn port(word: &str) -> Result<(u16, ProxySettings), Failure> {
    let (number, settings) = match word.strip_suffix("/udp") {
        Some(number) => (number, ProxySettings::udp_defaults()),
        None => (
            word.strip_suffix("/tcp").unwrap_or(word),
            ProxySettings::default(),
        ),
    };
    match number.parse() {
        Ok(port @ 1..) => Ok((port, settings)),
        _ => Err(Failure::malformed(format_args!(
            "invalid port \"{}\"; expected 1 to 65535, such as 8080 or 53/udp",
            excerpt(word)
        ))),
    }
}

fn policy(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, algorithm] = [0, 1].map(|index| call.text(index).unwrap_or_default());
    let balancer = cx.get_mut::<Balancers>().find(name)?;
    parse_options(
        &["--algorithm", algorithm],
        &[SHARED_OPTIONS],
        &mut balancer.settings,
    )?;
    balancer.group.policy.algorithm = balancer.settings.policy.algorithm;
    report
        .text("")
        .line(format_args!("{name} now uses {algorithm}"));
    Ok(CommandOutcome::Done)
}

fn delete(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let name = call.text(0).unwrap_or_default();
    cx.with(|balancers: &mut Balancers, cx| balancers.delete(name, cx))?;
    report.text("").line(format_args!("deleted {name}"));
    Ok(CommandOutcome::Done)
}

fn add(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (name, address) = server(call)?;
    let mut weight = 1;
    let options = call.arguments.get(2..).unwrap_or_default();
    parse_options(options, &[BACKEND_OPTIONS], &mut weight)?;
    let is_own = cx
        .get::<Network>()
        .stack()
        .is_local_address(address.address);
    let balancer = cx.get_mut::<Balancers>().find(name)?;
    if is_own && address.port == balancer.port {
        return Err("that is the port of the load balancer itself".into());
    }
    balancer.group.add(address, weight)?;
    report.text("").line(format_args!("added {address}"));
    Ok(CommandOutcome::Done)
}

fn remove(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (name, address) = server(call)?;
    let balancer = cx.get_mut::<Balancers>().find(name)?;
    balancer.group.remove(address)?;
    report.text("").line(format_args!("removed {address}"));
    Ok(CommandOutcome::Done)
}

fn set_admin_state(
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
    admin_state: AdminState,
) -> CommandResult {
    let (name, address) = server(call)?;
    let now = cx.now();
    let balancers = cx.get_mut::<Balancers>();
    let backend = balancers.set_admin_state(name, address, admin_state)?;
    let (state, open) = (backend.state(now).name(), backend.open);
    let line = format_args!("{address} is {state}; open connections: {open}");
    report.text("").line(line);
    Ok(CommandOutcome::Done)
}

/// Parses the `NAME ADDRESS:PORT` arguments.
fn server<'a>(call: &Call<'a>) -> Result<(&'a str, Endpoint), Failure> {
    let word = call.text(1).unwrap_or_default();
    let end = parse_endpoint(word).ok_or_else(|| invalid_address_error(word))?;
    Ok((call.text(0).unwrap_or_default(), end))
}

//! `mesh explain`: shows how a request would be routed, and why.

use super::Gateway;
use super::registry::MeshRegistry;
use super::routes::RouteQuery;
use super::service::MeshService;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::time::Instant;
use rayos_http::{Host, Url};

/// Parses header arguments: `x-beta=1` or `x-beta: 1`.
fn headers<'a>(arguments: &[&'a str]) -> Result<Vec<(&'a str, &'a str)>, Failure> {
    let header = |word: &&'a str| {
        let parts = word.split_once(['=', ':']);
        let parts = parts.map(|(name, value)| (name.trim(), value.trim()));
        parts.ok_or_else(|| Failure::malformed(format_args!("a header is written as NAME=VALUE")))
    };
    arguments.iter().map(header).collect()
}

pub fn explain(
    gateway: &Gateway,
    now: Instant,
    url: &Url,
    arguments: &[&str],
    report: &mut Report,
) -> Result<(), Failure> {
    let host: String = match &url.host {
        Host::Name(name) => name.to_string(),
        Host::Address(address) => address.to_string(),
    };
    let headers = headers(arguments)?;
    let header = |name: &str| {
        let mut headers = headers.iter();
        let found = headers.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_bytes())
    };
    let query = RouteQuery::new(&host, &url.path, &header);
    let registry = &gateway.registry;
    let mut taken = None;
    let mut table = report.table("routes", columns![route takes_it to]);
    for route in &registry.routes {
        let mismatch = route.mismatch(&query);
        let verdict = match (mismatch, taken.is_some()) {
            (Some(why), _) => why,
            (None, true) => "no: an earlier one does",
            (None, false) => "yes",
        };
        if mismatch.is_none() {
            taken.get_or_insert(route);
        }
        let to = route
            .to
            .iter()
            .map(|(name, weight)| alloc::format!("{name}={weight}"));
        let to: Vec<_> = to.collect();
        table.row(cells! { &*route.name, verdict, to.join(" ").as_str() });
    }
    let own = [(query.service_name().into(), 1)];
    let to = taken.map_or(&own[..], |route| &route.to);
    instances(registry, now, &with_canaries(registry, to), report);
    Ok(())
}

/// Each service's share of the traffic after diversion to canaries.
fn with_canaries<'a>(registry: &'a MeshRegistry, to: &'a [(Box<str>, u8)]) -> Vec<(&'a str, u64)> {
    let mut shares = Vec::new();
    for (name, weight) in to {
        let canary = registry.named(name).and_then(|it| it.canary.as_ref());
        let canary = canary.filter(|it| registry.named(&it.to).is_some());
        let (weight, percent) = (
            u64::from(*weight),
            canary.map_or(0, |it| u64::from(it.percent)),
        );
        shares.push((&**name, weight * (100 - percent)));
        shares.extend(canary.map(|it| (it.to.as_str(), weight * percent)));
    }
    shares
}

fn instances(registry: &MeshRegistry, now: Instant, to: &[(&str, u64)], report: &mut Report) {
    let all: u64 = to.iter().map(|(_, weight)| weight).sum();
    let columns = columns![service share_ratio instance state part_ratio];
    let mut table = report.table("instances", columns);
    for (name, weight) in to {
        let share = Value::Ratio {
            of: *weight,
            to: all,
        };
        let Some(service) = registry.named(name) else {
            table.row(cells! { *name, share, Value::Unknown, "no such service", Value::Unknown });
            continue;
        };
        let parts = parts(service, now);
        let sum: u64 = parts.iter().sum();
        for (backend, part) in service.group.backends().iter().zip(parts) {
            let address = Text::<64>::format(format_args!("{}", backend.address));
            let part = Value::Ratio { of: part, to: sum };
            table.row(cells! { *name, share, address.as_str(), backend.state(now).name(), part });
        }
    }
}

/// Each instance's share of the service's requests.
fn parts(service: &MeshService, now: Instant) -> Vec<u64> {
    let share = service.group.shares(now, &[]);
    service.group.backends().iter().map(share).collect()
}

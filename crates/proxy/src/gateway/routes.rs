//! Routes a request to a service by its host, path and headers.
//!
//! The most specific matching route wins. Routes are ranked by their number of headers, then by whether they have a
//! host, then by path length. If none matches, the host names the service: `web` or `web.mesh`.

use super::Gateway;
use super::registry::MeshRegistry;
use crate::group::weighted_random;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::time::Instant;
use rayos_http::virtual_hosts::is_web_port;
use rayos_http::{Host, Url, percent_decode};

/// The DNS suffix of service names.
pub const MESH_DOMAIN_SUFFIX: &str = ".mesh";

/// The parts of a request that routes match on.
pub struct RouteQuery<'a> {
    host: &'a str,
    /// The normalised path, without the query string.
    path: Cow<'a, str>,
    header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
    /// Such a request may come from the internet, so it reaches only what a route has published under its host.
    pub(crate) is_for_virtual_host: bool,
}

impl<'a> RouteQuery<'a> {
    /// Creates a query from a request's host, its target (the path and any query string) and a header lookup.
    pub(crate) fn new(
        host: &'a str,
        target: &'a str,
        header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
    ) -> Self {
        Self {
            host,
            path: normalized(target.split(['?', '#']).next().unwrap_or_default()),
            header,
            is_for_virtual_host: false,
        }
    }

    /// The service that is used if no route matches: the host without the mesh's DNS suffix.
    pub(crate) fn service_name(&self) -> Option<&'a str> {
        if self.is_for_virtual_host {
            return None;
        }
        let name = self.host.trim_suffix('.');
        let end = name.len().saturating_sub(MESH_DOMAIN_SUFFIX.len());
        let is_ours = |domain: &str| domain.eq_ignore_ascii_case(MESH_DOMAIN_SUFFIX);
        let service = name
            .get(..end)
            .filter(|_| name.get(end..).is_some_and(is_ours));
        service.or(Some(name))
    }
}

/// Normalises a path as servers do, so that another spelling cannot bypass a route.
pub(crate) fn normalized(path: &str) -> Cow<'_, str> {
    let mut pairs = path.as_bytes().windows(2);
    if !pairs.any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return path.into();
    }
    let bytes = percent_decode(path);
    let mut plain = String::new();
    for part in String::from_utf8_lossy(&bytes).split('/') {
        match part {
            "" | "." => {}
            ".." => plain.truncate(plain.rfind('/').unwrap_or(0)),
            part => plain.extend(["/", part]),
        }
    }
    plain.into()
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MeshRoute {
    pub name: Box<str>,
    /// The host to match. An empty string matches all hosts.
    pub host: Box<str>,
    /// A path prefix.
    pub path: Box<str>,
    pub headers: Vec<(Box<str>, Box<str>)>,
    /// Target services and their weights.
    pub to: Vec<(Box<str>, u8)>,
    pub stats: Box<RouteStats>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteStats {
    /// Tells a request its route after a reload.
    pub(super) id: u32,
    pub requests: u64,
    /// Requests that the gateway has refused or given up, or that got a 5xx response.
    pub errors: u64,
    /// The time until the head of the response.
    pub latency: Histogram,
}

impl MeshRoute {
    /// Returns why the route does not match, or `None` if it does.
    pub(crate) fn mismatch(&self, query: &RouteQuery<'_>) -> Option<&'static str> {
        if !self.host.is_empty() && !self.host.eq_ignore_ascii_case(query.host) {
            return Some("other host");
        }
        if self.host.is_empty() && query.is_for_virtual_host {
            return Some("other port");
        }
        let path = query.path.as_bytes();
        let prefix = self.path.trim_end_matches('/');
        let is_whole_part = matches!(path.get(prefix.len()), None | Some(b'/'));
        if !is_whole_part || !path.starts_with(prefix.as_bytes()) {
            return Some("other path");
        }
        let has = |(name, value): &(Box<str>, Box<str>)| {
            let header = (query.header)(name);
            header.is_some_and(|header| header.trim_ascii() == value.as_bytes())
        };
        (!self.headers.iter().all(has)).then_some("other headers")
    }

    /// Sort key that puts more specific routes first.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        let specificity = (self.headers.len(), !self.host.is_empty(), self.path.len());
        (core::cmp::Reverse(specificity), self.name.clone())
    }

    /// Picks a target service at random, by weight.
    pub(crate) fn pick(&self, prng: &mut Prng) -> Option<&str> {
        let shares = self.to.iter().map(|(_, weight)| u64::from(*weight));
        let (service, _) = self.to.get(weighted_random(shares, prng)?)?;
        Some(service)
    }
}

/// Formats pairs as `a=1 b=2`.
pub fn join_pairs(pairs: &[(Box<str>, impl core::fmt::Display)]) -> String {
    let pairs = pairs.iter().map(|it| alloc::format!("{}={}", it.0, it.1));
    pairs.collect::<Vec<_>>().join(" ")
}

/// Parses header arguments: `x-beta=1` or `x-beta: 1`.
fn headers<'a>(arguments: &[&'a str]) -> Result<Vec<(&'a str, &'a str)>, Failure> {
    let header = |word: &&'a str| {
        let parts = word.split_once(['=', ':']);
        let parts = parts.map(|(name, value)| (name.trim(), value.trim()));
        parts.ok_or_else(|| Failure::malformed(format_args!("a header is written as NAME=VALUE")))
    };
    arguments.iter().map(header).collect()
}

pub fn explain_route(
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
    let mut query = RouteQuery::new(&host, &url.path, &header);
    let registry = &gateway.registry;
    query.is_for_virtual_host = is_web_port(url.port) && registry.virtual_hosts.contains(&host);

    let mut taken = None;
    let mut table = report.table("routes", columns![route matches to]);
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
        table.row(cells! { &*route.name, verdict, join_pairs(&route.to).as_str() });
    }

    let own = query.service_name().map(|name| (name.into(), 1));
    let to = taken.map_or(own.as_slice(), |route| &route.to);
    instances(registry, now, &with_canaries(registry, to), report);
    Ok(())
}

/// Returns each service's share of the traffic, after the canaries have taken their shares.
fn with_canaries<'a>(registry: &'a MeshRegistry, to: &'a [(Box<str>, u8)]) -> Vec<(&'a str, u64)> {
    let mut shares = Vec::new();
    for (name, weight) in to {
        let canary = registry
            .service_named(name)
            .and_then(|it| it.canary.as_ref());
        let canary = canary.filter(|it| registry.service_named(&it.to).is_some());
        let weight = u64::from(*weight);
        let percent = canary.map_or(0, |it| u64::from(it.percent));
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
        let Some(service) = registry.service_named(name) else {
            table.row(cells! { *name, share, Value::Unknown, "no such service", Value::Unknown });
            continue;
        };
        let backends = service.group.backends();
        let part_of = service.group.shares(now, &[]);
        let sum = backends.iter().map(&part_of).sum();
        for backend in backends {
            let address = Text::<64>::format(format_args!("{}", backend.address));
            let of = part_of(backend);
            let part = Value::Ratio { of, to: sum };
            table.row(cells! { *name, share, address.as_str(), backend.state(now).name(), part });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(host: &str, path: &str, headers: &[(&str, &str)]) -> MeshRoute {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()));
        MeshRoute {
            host: host.into(),
            path: path.into(),
            headers: headers.collect(),
            ..MeshRoute::default()
        }
    }

    #[test]
    fn path_prefix_matches_whole_segments_only() {
        let beta = |name: &str| (name == "x-beta").then_some(b"1".as_slice());
        let query = |target| RouteQuery::new("Shop", target, &beta);
        let mismatch = |route: MeshRoute, path| route.mismatch(&query(path));
        assert_eq!(mismatch(route("shop", "/api", &[]), "/api?x=1"), None);
        assert_eq!(mismatch(route("", "/api/", &[]), "/api/v1"), None);
        assert_eq!(
            mismatch(route("", "/api", &[]), "/apis"),
            Some("other path")
        );
        assert_eq!(mismatch(route("a", "/", &[]), "/"), Some("other host"));
        assert_eq!(mismatch(route("", "/", &[("x-beta", "1")]), "/"), None);
        for path in ["/%61pi", "//api", "/x/../api", "/../api/./%", "/api%2fv1"] {
            assert_eq!(mismatch(route("", "/api", &[]), path), None, "{path}");
        }
        let other = route("", "/", &[("x-beta", "2")]);
        assert_eq!(mismatch(other, "/"), Some("other headers"));
    }

    #[test]
    fn the_most_exact_route_comes_first() {
        let mut routes = [
            route("", "/", &[]),
            route("", "/api/v1", &[]),
            route("shop", "/", &[]),
            route("", "/", &[("x-beta", "1")]),
        ];
        routes.sort_by_key(MeshRoute::rank);
        let paths = routes.map(|route| (route.headers.len(), route.host.len(), route.path.len()));
        assert_eq!(paths, [(1, 0, 1), (0, 4, 1), (0, 0, 7), (0, 0, 1)]);
    }

    #[test]
    fn a_canary_of_ten_per_cent_gets_ten_per_cent() {
        let route = MeshRoute {
            to: Vec::from([("web".into(), 90), ("canary".into(), 10)]),
            ..MeshRoute::default()
        };
        let prng = &mut Prng::new(1);
        const REQUESTS: u64 = 100_000;
        let drawn = (0..REQUESTS).filter(|_| route.pick(prng) == Some("canary"));
        let canary = drawn.count() as f64;
        let expected = REQUESTS as f64 / 10.0;
        // With one degree of freedom, chi-square exceeds 10.8 by chance only once in a thousand times.
        let square = (canary - expected).powi(2);
        let chi_square = square / expected + square / (REQUESTS as f64 - expected);
        assert!(chi_square < 10.8, "{canary} of {REQUESTS}");
    }
}

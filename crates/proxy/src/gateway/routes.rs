//! Routes a request to a service by its host, path and headers.
//!
//! The most specific matching route wins: most headers first, then one with a host, then the longest path. If none
//! matches, the host names the service: `web` or `web.mesh`.

use crate::algorithm::weighted_random;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::prng::Prng;
use rayos_http::unescape;

/// The DNS suffix of service names.
pub const DOMAIN: &str = ".mesh";

/// The parts of a request that routes match on.
pub struct RouteQuery<'a> {
    host: &'a str,
    /// Normalized, and without the query.
    path: Cow<'a, str>,
    header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
}

impl<'a> RouteQuery<'a> {
    /// `target` is the path, with the query if there is one.
    pub(crate) fn new(
        host: &'a str,
        target: &'a str,
        header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
    ) -> Self {
        Self {
            host,
            path: normalized(target.split(['?', '#']).next().unwrap_or_default()),
            header,
        }
    }

    /// The host without the mesh's DNS suffix.
    pub(crate) fn service_name(&self) -> &'a str {
        let name = self.host.strip_suffix('.').unwrap_or(self.host);
        let end = name.len().saturating_sub(DOMAIN.len());
        let is_ours = |domain: &str| domain.eq_ignore_ascii_case(DOMAIN);
        let service = name
            .get(..end)
            .filter(|_| name.get(end..).is_some_and(is_ours));
        service.unwrap_or(name)
    }
}

/// Normalises a path as servers do, so that another spelling cannot bypass a route.
pub(crate) fn normalized(path: &str) -> Cow<'_, str> {
    let mut pairs = path.as_bytes().windows(2);
    if !pairs.any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return path.into();
    }
    let (bytes, mut plain) = (unescape(path), String::new());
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
    /// Empty matches all hosts.
    pub host: Box<str>,
    /// A path prefix.
    pub path: Box<str>,
    pub headers: Vec<(Box<str>, Box<str>)>,
    /// Target services and their weights.
    pub to: Vec<(Box<str>, u8)>,
}

impl MeshRoute {
    /// Returns why the route does not match, or `None` if it does.
    pub(crate) fn mismatch(&self, query: &RouteQuery<'_>) -> Option<&'static str> {
        if !self.host.is_empty() && !self.host.eq_ignore_ascii_case(query.host) {
            return Some("other host");
        }
        let (path, prefix) = (query.path.as_bytes(), self.path.trim_end_matches('/'));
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
        let (canary, expected) = (drawn.count() as f64, REQUESTS as f64 / 10.0);
        // With one degree of freedom, chance alone exceeds 10.8 once in a thousand times.
        let square = (canary - expected).powi(2);
        let chi_square = square / expected + square / (REQUESTS as f64 - expected);
        assert!(chi_square < 10.8, "{canary} of {REQUESTS}");
    }
}

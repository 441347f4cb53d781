//! Which service a request is for: by its host, its path and its headers.
//!
//! Of several routes that match, the most exact one counts: that with most headers, then with a host, then with the
//! longest path. Without any, the host names the service itself: `web`, or `web.mesh`.

use crate::algorithm::weighted_random;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::prng::Prng;
use rayos_http::unescape;

/// What names of services end in.
pub const DOMAIN: &str = ".mesh";

/// What is known of a request.
pub struct RouteQuery<'a> {
    host: &'a str,
    /// Normalized, and without the query.
    path: Cow<'a, str>,
    header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
}

impl<'a> RouteQuery<'a> {
    /// `target` is the path, with the query if there is one.
    pub fn new(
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

    /// The service that the host names by itself.
    pub fn service_name(&self) -> &'a str {
        let name = self.host.strip_suffix('.').unwrap_or(self.host);
        let end = name.len().saturating_sub(DOMAIN.len());
        let is_ours = |domain: &str| domain.eq_ignore_ascii_case(DOMAIN);
        let service = name
            .get(..end)
            .filter(|_| name.get(end..).is_some_and(is_ours));
        service.unwrap_or(name)
    }
}

/// As servers understand it, so that another spelling cannot get around a route.
pub fn normalized(path: &str) -> Cow<'_, str> {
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
    /// All hosts if it is empty.
    pub host: Box<str>,
    /// What the path begins with.
    pub path: Box<str>,
    pub headers: Vec<(Box<str>, Box<str>)>,
    /// Services, and how much of the requests each gets.
    pub to: Vec<(Box<str>, u8)>,
}

impl MeshRoute {
    /// Why it is not for this request.
    pub fn mismatch(&self, query: &RouteQuery<'_>) -> Option<&'static str> {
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

    /// The more exact one comes first.
    pub fn rank(&self) -> impl Ord + use<> {
        let specificity = (self.headers.len(), !self.host.is_empty(), self.path.len());
        (core::cmp::Reverse(specificity), self.name.clone())
    }

    /// The service that gets this request.
    pub fn pick(&self, prng: &mut Prng) -> Option<&str> {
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

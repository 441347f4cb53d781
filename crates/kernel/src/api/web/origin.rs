//! Protection against cross-site requests from browsers.
//!
//! A hostile page may resolve its own name to our address (DNS rebinding), which the `Host` header reveals. It may also
//! post across sites, which the `Origin` header reveals. Only browsers are affected.

use crate::cmdline::HostNames;
use core::net::IpAddr;
use rayos_http::HttpRequest;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OriginError {
    /// The request is for a host name that is not ours.
    Host,
    /// The request comes from another site's page.
    Origin,
}

/// Rejects cross-site requests. Accepts our own host names, our mDNS name and those of `trusted` proxies.
pub(super) fn check(
    request: &HttpRequest<'_>,
    trusted: &HostNames,
    local_name: Option<&str>,
) -> Result<(), OriginError> {
    let is_trusted = |name: &str| {
        trusted
            .iter()
            .map(|it| it.as_str())
            .chain(local_name)
            .any(|known| known.eq_ignore_ascii_case(name))
    };
    // An HTTP/1.0 request may omit the host. That is safe, because no browser uses HTTP/1.0.
    let host = request.head.host.unwrap_or("localhost");
    if !is_trusted(name_of(host)) && !is_own(name_of(host)) {
        return Err(OriginError::Host);
    }
    let Some(origin) = request.head.origin else {
        return Ok(());
    };
    let origin = core::str::from_utf8(origin).unwrap_or_default();
    let (scheme, site) = origin.split_once("://").unwrap_or_default();
    match scheme {
        // Behind a trusted proxy, `Host` may differ from the origin: it may be our IP address or have another port.
        "http" | "https" if is_trusted(name_of(site)) => Ok(()),
        "http" | "https" if site.eq_ignore_ascii_case(host) => Ok(()),
        _ => Err(OriginError::Origin),
    }
}

/// The host without its port or trailing dot.
fn name_of(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split_once(']').map_or("", |(address, _)| address);
    }
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    name.trim_suffix('.')
}

/// Whether the name is one that no third party can point at this node. That holds for IP addresses, names without a dot
/// (which cannot be registered), and `localhost` with its subdomains.
fn is_own(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or_default();
    name.parse::<IpAddr>().is_ok()
        || (!name.is_empty() && !name.contains('.'))
        || last.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_others_can_register_are_foreign() {
        for own in [
            "localhost",
            "127.0.0.1",
            "::1",
            "rayos",
            "a.localhost",
            "fe80::1",
        ] {
            assert!(is_own(own), "{own}");
        }

        for foreign in [
            "",
            "example.com",
            "localhost.example.com",
            "10.0.2.2.nip.io",
            "rayos.local",
        ] {
            assert!(!is_own(foreign), "{foreign}");
        }

        let names = [
            ("a:80", "a"),
            ("a.b.:80", "a.b"),
            ("[::1]:8080", "::1"),
            ("[::1]", "::1"),
            ("a", "a"),
            ("[", ""),
        ];
        for (host, name) in names {
            assert_eq!(name_of(host), name);
        }
    }
}

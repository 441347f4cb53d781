//! A URL of the form `http[s]://HOST:PORT/PATH?QUERY` (RFC 3986).

use crate::limits::HTTP_URL_MAX;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_dns::DomainName;
use rayos_socket::stream::TlsMode;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Host {
    Address(IpAddr),
    Name(Box<DomainName>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    pub is_https: bool,
    /// Whether the scheme was `h3`, meaning HTTPS over QUIC.
    pub is_http3: bool,
    pub host: Host,
    pub port: u16,
    /// The path, which begins with a slash and includes the query.
    pub path: Box<str>,
}

impl Url {
    /// Parses a URL; `http://` may be omitted.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > HTTP_URL_MAX {
            return Err("the URL is longer than 4096 bytes");
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a URL has no spaces and only ASCII characters; escape others as %20");
        }

        let (is_https, rest) = match split_scheme(text) {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("h3") => (true, rest),
            Some(_) => return Err("unsupported scheme; use http:// or https://"),
            None => (false, text),
        };

        let rest = rest.split('#').next().unwrap_or_default();
        let end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        if authority.contains('@') {
            return Err("a user name and password are not supported");
        }
        let (host, port) = split_port(authority, default_port(is_https))?;

        let mut whole = String::new();
        if !path.starts_with('/') {
            whole.push('/');
        }
        whole.push_str(path);
        Ok(Self {
            is_https,
            is_http3: text
                .get(..5)
                .is_some_and(|it| it.eq_ignore_ascii_case("h3://")),
            host: parse_host(host).ok_or("the host is neither a name nor an address")?,
            port,
            path: whole.into(),
        })
    }

    /// Returns the host's IP address, or `None` if the host is a name.
    pub const fn address(&self) -> Option<IpAddr> {
        match &self.host {
            Host::Address(address) => Some(*address),
            Host::Name(_) => None,
        }
    }

    /// Whether both have the same scheme, host and port (RFC 6454).
    pub fn has_origin_of(&self, other: &Self) -> bool {
        self.is_https == other.is_https && self.host == other.host && self.port == other.port
    }

    pub fn tls_mode(&self) -> TlsMode {
        match &self.host {
            _ if !self.is_https => TlsMode::None,
            Host::Address(address) => TlsMode::Tls(address.to_string().into()),
            Host::Name(name) => TlsMode::Tls(name.to_string().into()),
        }
    }

    const fn scheme(&self) -> &'static str {
        match (self.is_https, self.is_http3) {
            (_, true) => "h3",
            (true, _) => "https",
            (false, _) => "http",
        }
    }

    /// Resolves a `Location` header against this URL (RFC 9110, 10.2.2).
    pub(crate) fn join(&self, location: &str) -> Result<Self, &'static str> {
        if split_scheme(location).is_some() {
            let next = Self::parse(location)?;
            return if self.is_https && !next.is_https {
                Err("a redirect from https to http is not allowed")
            } else {
                Ok(next)
            };
        }
        if location.starts_with("//") {
            return Self::parse(&alloc::format!("{}:{location}", self.scheme()));
        }

        let own = self.path.split('?').next().unwrap_or_default();
        let folder = own.rfind('/').map_or("/", |slash| &own[..=slash]);
        let mut path = String::from(match location.bytes().next() {
            Some(b'/') => "",
            Some(b'?') | None => own,
            Some(_) => folder,
        });
        path.push_str(location.split('#').next().unwrap_or_default());

        let is_valid =
            path.len() <= HTTP_URL_MAX && path.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid {
            Ok(Self {
                path: path.into(),
                ..self.clone()
            })
        } else {
            Err("the new location is not a valid URL")
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// Formats host and port for the `Host` header.
pub struct Authority<'a>(pub &'a Url);

impl fmt::Display for Authority<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.host.fmt(f)?;
        match self.0.port {
            port if port == default_port(self.0.is_https) => Ok(()),
            port => write!(f, ":{port}"),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), Authority(self), self.path)
    }
}

const fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once("://")
        .filter(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}

fn split_port(authority: &str, default: u16) -> Result<(&str, u16), &'static str> {
    let after_brackets = authority.rfind(']').map_or(0, |at| at + 1);
    let Some(colon) = authority[after_brackets..].rfind(':') else {
        return Ok((authority, default));
    };
    let (host, port) = authority.split_at(after_brackets + colon);
    let port = port[1..].parse().ok().filter(|port| *port != 0);
    Ok((
        host,
        port.ok_or("the port must be a number from 1 to 65535")?,
    ))
}

fn parse_host(host: &str) -> Option<Host> {
    if let Some(rest) = host.strip_prefix('[') {
        let address: Ipv6Addr = rest.strip_suffix(']')?.parse().ok()?;
        return Some(Host::Address(address.into()));
    }
    match host.parse::<Ipv4Addr>() {
        Ok(address) => Some(Host::Address(address.into())),
        Err(_) => DomainName::parse(host).map(|name| Host::Name(Box::new(name))),
    }
}

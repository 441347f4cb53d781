//! Options of a balancer or service, such as `--algorithm leastconn`.

use crate::backend::WEIGHT_MAX;
use crate::group::{BalanceAlgorithm, BalancePolicy};
use crate::probe::HealthCheck;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::fixed::Text;
use rayos_base::options::OptionSpec;
use rayos_base::quantity::parse_duration;
use rayos_base::time::Duration;
use rayos_socket::address::MESH_SOURCE;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, Streams, TlsMode};

pub(crate) const NAME_BYTES_MAX: usize = 32;

pub type Name = Text<NAME_BYTES_MAX>;

/// Parses a name. Only letters, digits, `-` and `_` are allowed, so that the name can be part of a host name.
pub fn parse_name(word: &str) -> Option<Name> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let fits = !word.is_empty() && word.len() <= NAME_BYTES_MAX && word.bytes().all(is_valid);
    fits.then(|| Text::truncated(word))
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProxySettings {
    pub policy: BalancePolicy,
    /// Idle timeout of a balancer, or response timeout of a service.
    pub timeout: Duration,
    /// Whether the balancer forwards UDP datagrams instead of TCP connections.
    pub is_udp: bool,
    /// Whether the client's address is sent to back ends with the PROXY protocol.
    pub sends_proxy_header: bool,
    /// Whether clients connect to the balancer with TLS.
    pub terminates_tls: bool,
    /// The protocols that a balancer offers in its TLS handshakes with both clients and back ends.
    pub alpn: Alpn,
    /// Rate limit of a service; 0 means unlimited.
    pub requests_per_s: u64,
    /// The header name or `cookie:NAME` whose value the `source` algorithm hashes instead of the client's address.
    pub hash_header: Box<str>,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self {
            policy: BalancePolicy::default(),
            timeout: Duration::from_secs(3600),
            is_udp: false,
            sends_proxy_header: false,
            terminates_tls: false,
            alpn: Alpn::None,
            requests_per_s: 0,
            hash_header: Box::default(),
        }
    }
}

impl ProxySettings {
    /// Returns an error if the balancer's TLS options conflict with its other options.
    pub fn check_tls(&self) -> Result<(), &'static str> {
        if self.is_udp && (self.terminates_tls || self.policy.tls_mode != TlsMode::None) {
            return Err("TLS cannot be used with UDP");
        }
        let originates = matches!(self.policy.tls_mode, TlsMode::Tls(_));
        if originates && self.sends_proxy_header {
            return Err("--send-proxy cannot be used with --tls NAME");
        }
        if originates && self.alpn == Alpn::Http {
            return Err(
                "with --tls NAME, --alpn takes one protocol, or client and server could choose different ones",
            );
        }
        if !originates && !self.terminates_tls && self.alpn != Alpn::None {
            return Err("--alpn needs --listen tls or --tls NAME");
        }
        Ok(())
    }

    /// The defaults for UDP. There is no health check, because the server may not listen on TCP. The timeout is short,
    /// because a flow ends only by being idle.
    pub fn udp_defaults() -> Self {
        Self {
            policy: BalancePolicy {
                check: HealthCheck::None,
                ..BalancePolicy::default()
            },
            timeout: Duration::from_secs(30),
            is_udp: true,
            ..Self::default()
        }
    }

    pub fn service_defaults() -> Self {
        Self {
            // The installer of a web application, or a model that is being loaded, can take minutes.
            timeout: Duration::from_secs(300),
            ..Self::default()
        }
    }
}

pub fn invalid_name_error(word: &str) -> Failure {
    Failure::malformed(format_args!(
        "invalid name \"{}\"; use at most 32 letters, digits, - or _",
        excerpt(word)
    ))
}

pub fn invalid_address_error(word: &str) -> Failure {
    Failure::malformed(format_args!(
        "invalid address \"{}\"; expected ADDRESS:PORT, such as 10.0.2.2:8080",
        excerpt(word)
    ))
}

const SPAN: &str = "a time such as 10s, at most 1h";
pub const COUNT_HINT: &str = "a number from 1 to 100";

pub const SHARED_OPTIONS: &[OptionSpec<ProxySettings>] = choices! { settings, word;
    "--algorithm NAME" "roundrobin or weighted, leastconn, source or iphash, random; all go by weight",
        "roundrobin, weighted, leastconn, source, iphash or random" => settings.policy.algorithm = match word {
        "weighted" => BalanceAlgorithm::RoundRobin,
        "iphash" => BalanceAlgorithm::Source,
        _ => BalanceAlgorithm::parse(word)?,
    };
    "--check tcp|none|/PATH" "how to check the servers' health",
        "tcp, none, or a path such as /health" => settings.policy.check = match word {
        "tcp" => HealthCheck::Connect,
        "none" => HealthCheck::None,
        _ => HealthCheck::Http {
            path: path(word)?,
            expected: Box::default(),
        },
    };
    "--expect TEXT" "what the answer to --check /PATH must contain",
        "a text in the answer; --check /PATH comes before it" => {
        let HealthCheck::Http { expected, .. } = &mut settings.policy.check else {
            return None;
        };
        *expected = word.into();
    };
    "--interval TIME" "the time between checks",
        SPAN => settings.policy.interval = span(word)?;
    "--rise COUNT" "passed checks that make a server healthy",
        COUNT_HINT => settings.policy.thresholds.rise = parse_count(word)?.into();
    "--fall COUNT" "failed checks that make a server unhealthy",
        COUNT_HINT => settings.policy.thresholds.fall = parse_count(word)?.into();
    "--slow-start TIME" "raise a new server's share over this time",
        SPAN => settings.policy.slow_start = span(word)?;
    "--stick TIME" "keep a client on its server for this time",
        SPAN => settings.policy.stick = span(word)?;
    "--tls NAME|cluster" "use TLS to the servers, and expect this name",
        "the name in the servers' certificate, or cluster" => {
        settings.policy.tls_mode = match word {
            "cluster" => TlsMode::Cluster,
            _ => TlsMode::Tls(word.into()),
        };
        rayos_tls::is_valid_server_name(word).then_some(())?;
    };
    "--timeout TIME" "the idle timeout of a balancer, or the response timeout of a service",
        SPAN => settings.timeout = span(word)?;
};

pub const BALANCER_OPTIONS: &[OptionSpec<ProxySettings>] = choices! { settings, word;
    "--send-proxy v2" "send the client's address with the PROXY protocol",
        "v2" => {
        settings.sends_proxy_header = word == "v2";
        settings.sends_proxy_header.then_some(())?;
    };
    "--listen tcp|tls" "what clients speak",
        "tcp or tls" => {
        settings.terminates_tls = word == "tls";
        matches!(word, "tcp" | "tls").then_some(())?;
    };
    "--alpn PROTOCOLS" "h2, http/1.1 or h2,http/1.1",
        "h2, http/1.1 or h2,http/1.1" => settings.alpn = match word {
        "h2" => Alpn::Http2,
        "http/1.1" => Alpn::Http1,
        "h2,http/1.1" => Alpn::Http,
        _ => return None,
    };
};

pub const SERVICE_OPTIONS: &[OptionSpec<ProxySettings>] = choices! { settings, word;
    "--rate COUNT" "limit the requests per second",
        "requests a second, from 1 to 1000000" => {
        let rate = word.parse().ok();
        settings.requests_per_s = rate.filter(|rate| (1..=1_000_000).contains(rate))?;
    };
    "--protocol http1|http2" "what the instances speak",
        "http1 or http2" => settings.policy.protocol = match word {
        "http1" => UpstreamProtocol::Http1,
        "http2" => UpstreamProtocol::Http2,
        _ => return None,
    };
    "--hash HEADER" "choose the instance by a header, or by cookie:NAME",
        "the name of a header, or cookie:NAME" => {
        settings.hash_header = word.into();
        settings.policy.algorithm = BalanceAlgorithm::Source;
        (!word.is_empty()).then_some(())?;
    };
};

/// A back end's only option is its weight.
pub const BACKEND_OPTIONS: &[OptionSpec<u8>] = choices! { weight, word;
    "--weight NUMBER" "its share of the connections, from 1 to 100",
        COUNT_HINT => *weight = parse_count(word)?;
};

fn span(word: &str) -> Option<Duration> {
    let within = Duration::from_millis(100)..=Duration::from_secs(3600);
    parse_duration(word).filter(|span| within.contains(span))
}

pub fn parse_count(word: &str) -> Option<u8> {
    let number = word.parse().ok();
    number.filter(|number| (1..=WEIGHT_MAX).contains(number))
}

fn path(word: &str) -> Option<Box<str>> {
    let is_path = word.starts_with('/') && word.bytes().all(|byte| byte.is_ascii_graphic());
    (is_path && word.len() <= 256).then(|| word.into())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpstreamProtocol {
    Http1,
    Http2,
}

impl BalancePolicy {
    /// Connects to an instance. The caller reads and writes HTTP/1.1 regardless of the protocol on the wire.
    pub(crate) fn connect(
        &self,
        to: Endpoint,
        client: Option<IpAddr>,
        streams: &mut dyn Streams,
    ) -> Result<StreamId, ConnectError> {
        let server = match self.protocol {
            UpstreamProtocol::Http1 => streams.connect_with(to, &self.tls_mode, Alpn::Http1)?,
            UpstreamProtocol::Http2 => streams.connect_http2(to, &self.tls_mode, client)?,
        };
        // The connection will carry the requests of other clients too, so it cannot have this one's address.
        streams.set_client(server, MESH_SOURCE.into());
        Ok(server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::options::parse_options;

    fn settings(line: &str) -> Option<ProxySettings> {
        let arguments: std::vec::Vec<_> = line.split(' ').collect();
        let mut settings = ProxySettings::default();
        parse_options(
            &arguments,
            &[SHARED_OPTIONS, BALANCER_OPTIONS],
            &mut settings,
        )
        .ok()?;
        Some(settings)
    }

    #[test]
    fn valid_options_are_parsed() {
        let line = "--algorithm leastconn --check /health --expect ok --interval 500ms --rise 1 --fall 2 --slow-start 30s --stick 10m --timeout 1h --send-proxy v2";
        let settings = settings(line).expect("they are valid");
        assert_eq!(
            settings.policy.algorithm,
            BalanceAlgorithm::LeastConnections
        );
        let check = HealthCheck::Http {
            path: "/health".into(),
            expected: "ok".into(),
        };
        assert_eq!(settings.policy.check, check);
        assert_eq!(settings.policy.interval, Duration::from_millis(500));
        assert_eq!(settings.policy.stick, Duration::from_secs(600));
        assert!(settings.sends_proxy_header);
    }

    #[test]
    fn an_algorithm_has_the_names_that_other_balancers_use() {
        let algorithm = |line| settings(line).map(|it| it.policy.algorithm);
        assert_eq!(
            algorithm("--algorithm iphash"),
            Some(BalanceAlgorithm::Source)
        );
        assert_eq!(
            algorithm("--algorithm weighted"),
            Some(BalanceAlgorithm::RoundRobin)
        );
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in [
            "--algorithm best",
            "--check health",
            "--expect ok",
            "--interval 0s",
            "--interval 2h",
            "--rise 0",
            "--stick",
            "--send-proxy v1",
            "--colour red",
        ] {
            assert_eq!(settings(line), None, "{line}");
        }
        assert!(parse_name("web-1").is_some());
        assert!(
            parse_name("").is_none()
                && parse_name("a.b").is_none()
                && parse_name(&"a".repeat(33)).is_none()
        );
    }
}

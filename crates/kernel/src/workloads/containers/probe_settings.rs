//! Parses probe options, such as `--liveness /health,period=5s`.

use super::docker::parse_go_duration;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;

const PERIOD: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES: u32 = 3;
const SPAN_MIN: Duration = Duration::from_millis(100);
const SPAN_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// Clients and the other probes wait for its first success.
    Startup,
    /// The program is ended if it fails.
    Liveness,
    /// The program gets no new clients while it fails.
    Readiness,
    /// Start-up and liveness in one.
    Health,
}

impl ProbeKind {
    pub const fn option(self) -> &'static str {
        match self {
            Self::Startup => "--startup",
            Self::Liveness => "--liveness",
            Self::Readiness => "--readiness",
            Self::Health => "--health",
        }
    }

    pub fn name(self) -> &'static str {
        self.option().trim_start_matches('-')
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeAction {
    /// Passes if a connection is accepted.
    Tcp,
    /// Passes if a GET of this path returns 2xx or 3xx.
    Http(String),
    /// Passes if the program exits with 0 when run with these arguments.
    Exec(Vec<String>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeSettings {
    pub kind: ProbeKind,
    /// The option's value as it was typed.
    pub text: String,
    pub action: ProbeAction,
    /// The container's port; `None` for its first one.
    pub port: Option<u16>,
    pub delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    /// Number of consecutive failures at which the probe fails.
    pub failure_threshold: u32,
}

impl ProbeSettings {
    pub fn parse(kind: ProbeKind, text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let action = match parts.next()? {
            "tcp" => ProbeAction::Tcp,
            path if path.starts_with('/') && !path.contains(char::is_whitespace) => {
                ProbeAction::Http(path.into())
            }
            other => {
                let arguments = other.strip_prefix("exec:")?.split_whitespace();
                ProbeAction::Exec(arguments.map(String::from).collect())
            }
        };
        let mut settings = Self {
            kind,
            text: text.into(),
            action,
            port: None,
            delay: Duration::ZERO,
            period: PERIOD,
            timeout: TIMEOUT,
            failure_threshold: FAILURES,
        };
        for part in parts {
            let (key, value) = part.split_once('=')?;
            let span = |min| parse_go_duration(value).filter(|it| (min..=SPAN_MAX).contains(it));
            match key {
                "port" => settings.port = Some(value.parse().ok()?),
                "delay" => settings.delay = span(Duration::ZERO)?,
                "period" => settings.period = span(SPAN_MIN)?,
                "timeout" => settings.timeout = span(SPAN_MIN)?,
                "failures" => {
                    settings.failure_threshold = value.parse().ok().filter(|it| *it > 0)?
                }
                _ => return None,
            }
        }
        Some(settings)
    }

    /// The index of the listener that it connects to.
    pub fn listener(&self, mut ports: impl Iterator<Item = u16>) -> Option<usize> {
        ports.position(|port| self.port.is_none_or(|wanted| wanted == port))
    }
}

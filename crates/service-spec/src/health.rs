//! Docker's health check, and Kubernetes' three probes.
//!
//! A *probe* is a check that is repeated while a container runs. The four kinds differ in what a failure means.

use crate::text::{self, TextForm, parse_duration, text_form};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU32;
use core::ops::RangeInclusive;
use rayos_base::time::Duration;
use rayos_compose::{join_words, split_words};
use serde::{Deserialize, Serialize};

/// The valid periods and timeouts of a probe.
pub const PROBE_SPANS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 3600);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Docker's health check. While it fails, clients go to healthy replicas, if there are any. Settings that are not
    /// given here are taken from the image's health check.
    #[serde(rename = "health", with = "text::optional")]
    pub check: Option<Probe>,
    /// Until this probe has passed once, the program gets no clients and the other probes do not run.
    #[serde(with = "text::optional")]
    pub startup: Option<Probe>,
    /// If this probe fails, the program is ended.
    #[serde(with = "text::optional")]
    pub liveness: Option<Probe>,
    /// While this probe fails, the program gets no new clients.
    #[serde(with = "text::optional")]
    pub readiness: Option<Probe>,
}

/// A probe's action and timing. A field that is `None` gets the default for the kind of probe, such as liveness.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Probe {
    pub action: ProbeAction,
    /// The container port to probe. `None` means the first port that the container listens on.
    pub port: Option<u16>,
    /// The time before the first attempt.
    pub delay: Option<Duration>,
    pub period: Option<Duration>,
    pub timeout: Option<Duration>,
    /// The number of consecutive failures at which the probe fails.
    pub failures: Option<NonZeroU32>,
    /// For Docker's health check only: the time after the program's start during which failures do not count.
    pub start_period: Option<Duration>,
    /// For Docker's health check only: the time between attempts until the check first passes or reports unhealthy.
    pub start_interval: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum ProbeAction {
    /// Uses the command of the image's `HEALTHCHECK`, if the image has one. Only valid for Docker's health check.
    #[default]
    Inherited,
    /// Turns off the image's `HEALTHCHECK`. Only valid for Docker's health check.
    Disabled,
    /// Passes if a connection is accepted.
    Tcp,
    /// Passes if a GET of this path returns 2xx or 3xx.
    Http(String),
    /// Passes if this command exits with 0.
    Exec(Vec<String>),
}

impl ProbeAction {
    /// Returns the action of Docker's `CMD-SHELL`, which gives `arguments` to the shell.
    pub fn shell(arguments: &[String]) -> Self {
        Self::Exec([&["/bin/sh".into(), "-c".into()], arguments].concat())
    }
}

impl Probe {
    pub fn new(action: ProbeAction) -> Self {
        Self {
            action,
            ..Self::default()
        }
    }

    pub const fn is_enabled(&self) -> bool {
        !matches!(self.action, ProbeAction::Inherited | ProbeAction::Disabled)
    }

    /// Returns a copy of this probe in which `base` supplies what is unset: each setting that is `None`, and the action
    /// if it is `Inherited`.
    pub fn inherit(&self, base: &Self) -> Self {
        let action = match &self.action {
            ProbeAction::Inherited => &base.action,
            own => own,
        };
        Self {
            action: action.clone(),
            port: self.port.or(base.port),
            delay: self.delay.or(base.delay),
            period: self.period.or(base.period),
            timeout: self.timeout.or(base.timeout),
            failures: self.failures.or(base.failures),
            start_period: self.start_period.or(base.start_period),
            start_interval: self.start_interval.or(base.start_interval),
        }
    }

    /// Parses an action and its settings, such as `/ping,period=5s`.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(unquoted(|it| it == ','));
        let mut probe = Self::new(match parts.next()? {
            "image" => ProbeAction::Inherited,
            "none" => ProbeAction::Disabled,
            "tcp" => ProbeAction::Tcp,
            path if path.starts_with('/') && !path.contains(char::is_whitespace) => {
                ProbeAction::Http(path.into())
            }
            other => ProbeAction::Exec(split_words(other.strip_prefix("exec:")?).ok()?),
        });

        for part in parts {
            let (key, value) = part.split_once('=')?;
            let span = || parse_duration(value).filter(|it| PROBE_SPANS.contains(it));
            let wait = || parse_duration(value).filter(|it| it <= PROBE_SPANS.end());
            match key {
                "port" => probe.port = Some(value.parse().ok()?),
                "delay" => probe.delay = Some(wait()?),
                "period" => probe.period = Some(span()?),
                "timeout" => probe.timeout = Some(span()?),
                "start-period" => probe.start_period = Some(wait()?),
                "start-interval" => probe.start_interval = Some(span()?),
                "failures" => probe.failures = Some(value.parse().ok()?),
                _ => return None,
            }
        }
        Some(probe)
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            ProbeAction::Inherited => formatter.write_str("image")?,
            ProbeAction::Disabled => formatter.write_str("none")?,
            ProbeAction::Tcp => formatter.write_str("tcp")?,
            ProbeAction::Http(path) => formatter.write_str(path)?,
            ProbeAction::Exec(command) => write!(formatter, "exec:{}", join_words(command))?,
        }

        if let Some(port) = self.port {
            write!(formatter, ",port={port}")?;
        }
        for (key, span) in [
            ("delay", self.delay),
            ("period", self.period),
            ("timeout", self.timeout),
            ("start-period", self.start_period),
            ("start-interval", self.start_interval),
        ] {
            if let Some(span) = span {
                write!(formatter, ",{key}={}", span.to_text())?;
            }
        }
        if let Some(failures) = self.failures {
            write!(formatter, ",failures={failures}")?;
        }
        Ok(())
    }
}

text_form!(
    Probe,
    "/PATH, tcp or exec:ARGUMENTS, optionally followed by ,period=10s,timeout=5s,failures=3,delay=0s,port=80"
);

/// Returns a predicate for `str::split` that ignores separators in single or double quotes.
pub fn unquoted(is_separator: fn(char) -> bool) -> impl FnMut(char) -> bool {
    let mut quote = None;
    move |character| {
        match quote {
            None if matches!(character, '"' | '\'') => quote = Some(character),
            None => return is_separator(character),
            Some(open) if open == character => quote = None,
            Some(_) => {}
        }
        false
    }
}

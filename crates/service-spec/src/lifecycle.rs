//! When a container starts, and when it starts again.

use crate::name;
use crate::text::{self, text_form};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU32;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifecycle {
    #[serde(with = "text::one")]
    pub restart: RestartPolicy,
    #[serde(rename = "depends-on", with = "text::list")]
    pub dependencies: Vec<Dependency>,
}

/// Whether a program is restarted after it has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartPolicy {
    Never,
    /// Starts the program again only if it was running when its node failed, rebooted or was drained. This is the
    /// policy of a Compose service without a `restart` key. Docker's clients see this policy as `no`.
    OnNodeFailure,
    /// Restarts the program after a failure, at most this many times if a limit is given.
    OnFailure(Option<NonZeroU32>),
    Always,
}

impl Default for RestartPolicy {
    /// The default is `on-failure`, so that a server comes back after a crash, a reboot or a failover, but a program
    /// that exits with 0 is not run again.
    fn default() -> Self {
        Self::OnFailure(None)
    }
}

impl RestartPolicy {
    /// Whether the program is restarted after it has crashed or exited with an error, as opposed to a failure of its
    /// node.
    pub const fn restarts_after_crash(self) -> bool {
        matches!(self, Self::OnFailure(_) | Self::Always)
    }

    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "no" | "never" | "false" => Self::Never,
            // In Docker, a reboot starts a manually stopped container with `always`, but not with `unless-stopped`.
            // Here a stop is stored in the configuration, so a stopped container stays stopped, and the two are the
            // same.
            "always" | "unless-stopped" => Self::Always,
            "on-node-failure" => Self::OnNodeFailure,
            "on-failure" => Self::OnFailure(None),
            _ => {
                let count = text.strip_prefix("on-failure:")?.parse().ok()?;
                Self::OnFailure(NonZeroU32::new(count))
            }
        })
    }
}

impl fmt::Display for RestartPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => formatter.write_str("never"),
            Self::OnNodeFailure => formatter.write_str("on-node-failure"),
            Self::OnFailure(None) => formatter.write_str("on-failure"),
            Self::OnFailure(Some(count)) => write!(formatter, "on-failure:{count}"),
            Self::Always => formatter.write_str("always"),
        }
    }
}

text_form!(
    RestartPolicy,
    "no, always, unless-stopped, on-failure[:COUNT] or on-node-failure"
);

/// Another service that must meet `condition` before the replicas of this service start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dependency {
    pub service: String,
    pub condition: DependencyCondition,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum DependencyCondition {
        /// At least one replica of the awaited service passes all its probes, or has exited with code 0.
        Ready => "ready",
        /// All replicas of the awaited service have exited with code 0.
        Completed => "completed",
        /// At least one replica of the awaited service runs, or has exited with code 0.
        Started => "started",
    }
}

impl Dependency {
    /// Parses `SERVICE[:CONDITION]`.
    fn parse(text: &str) -> Option<Self> {
        let (service, condition) = text.split_once(':').unwrap_or((text, "ready"));
        Some(Self {
            service: name::parse(service)?.to_string(),
            condition: DependencyCondition::parse(condition)?,
        })
    }
}

impl fmt::Display for Dependency {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.condition {
            DependencyCondition::Ready => formatter.write_str(&self.service),
            condition => write!(formatter, "{}:{condition}", self.service),
        }
    }
}

text_form!(Dependency, "SERVICE, SERVICE:started or SERVICE:completed");

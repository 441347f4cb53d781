//! The program of a container: its command, its environment and how it stops.

use crate::text;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use serde::{Deserialize, Serialize};

/// Docker's default for the time between the stop signal and SIGKILL.
const GRACE_SECONDS_DEFAULT: u64 = 10;
/// The longest `--stop-timeout`. A rolling update of the cluster waits 15 minutes for the next container to leave a
/// node, and a container must be able to stop within that time.
pub const GRACE_SECONDS_MAX: u64 = 600;

/// How a container's program is run. If a field is `None` or empty, a Linux container uses the value from its image.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Process {
    /// If set, this replaces the image's `ENTRYPOINT`, and the image's `CMD` is ignored too. That also holds for an
    /// empty list.
    pub entrypoint: Option<Vec<String>>,
    #[serde(rename = "args")]
    pub arguments: Vec<String>,
    /// Environment variables as `NAME=VALUE`. References such as `$HOME` in the values are not expanded.
    #[serde(rename = "env")]
    pub environment: Vec<String>,
    /// `USER[:GROUP]`, as names or numbers.
    pub user: Option<String>,
    #[serde(rename = "workdir")]
    pub working_directory: Option<String>,
    /// Whether the node serves HTTP on the container's ports and runs the program once for each request.
    #[serde(rename = "handler")]
    pub is_handler: bool,
    /// Docker's `--init`: whether the container's process 1 is a small helper that runs the command as its child and
    /// reaps zombie processes.
    #[serde(rename = "init")]
    pub has_init: bool,
    #[serde(rename = "tty")]
    pub has_terminal: bool,
    /// Whether the standard input stays open for `docker attach`.
    #[serde(rename = "interactive")]
    pub is_interactive: bool,
    /// Whether the program's standard input is closed once the first client of `docker attach` has ended its input.
    #[serde(rename = "stdin-once")]
    pub is_stdin_once: bool,
    /// The name or the number of a signal.
    pub stop_signal: Option<String>,
    #[serde(with = "text::optional")]
    pub stop_timeout: Option<Duration>,
}

impl Process {
    /// The time between the stop signal and SIGKILL, rounded up to whole seconds.
    pub fn grace_seconds(&self) -> u64 {
        self.stop_timeout
            .map_or(GRACE_SECONDS_DEFAULT, |it| it.as_millis().div_ceil(1000))
    }
}

/// Returns the name in `NAME=VALUE`.
pub fn variable_name(variable: &str) -> &str {
    variable.split('=').next().unwrap_or_default()
}

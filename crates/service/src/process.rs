//! The program of a container: its command, its environment and its end.

use crate::text;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use serde::{Deserialize, Serialize};

/// Docker's default for the time between the stop signal and SIGKILL.
const GRACE_SECONDS_DEFAULT: u64 = 10;
/// The longest `--stop-timeout`. It must fit into the 15 minutes that an update of the cluster gives a node to drain.
pub const GRACE_SECONDS_MAX: u64 = 600;

/// Where a field is `None` or empty, a Linux container takes the value of its image.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Process {
    /// Replaces both the entry point and the command of the image, even if it is empty.
    pub entrypoint: Option<Vec<String>>,
    #[serde(rename = "args")]
    pub arguments: Vec<String>,
    /// Variables as `NAME=VALUE`. The values are literal.
    #[serde(rename = "env")]
    pub environment: Vec<String>,
    /// `USER[:GROUP]`, as names or numbers.
    pub user: Option<String>,
    #[serde(rename = "workdir")]
    pub working_directory: Option<String>,
    /// Whether the node serves HTTP on the container's ports and runs the program once for each request.
    #[serde(rename = "handler")]
    pub is_handler: bool,
    /// Whether process 1 is a reaper of orphans, which runs the command as its child.
    #[serde(rename = "init")]
    pub has_init: bool,
    #[serde(rename = "tty")]
    pub has_terminal: bool,
    /// Whether the standard input stays open for `docker attach`.
    #[serde(rename = "interactive")]
    pub is_interactive: bool,
    /// Whether the standard input is closed when the first attached client ends its own.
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

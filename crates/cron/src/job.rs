//! What makes a service a job: its schedule, and the rules for its runs.

use crate::calendar::Calendar;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::options::OptionSpec;
use rayos_base::quantity::parse_duration;
use rayos_base::time::Duration;
use rayos_service_spec::name::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// `Job::new` checks the values.
pub const JOB_OPTIONS: &[OptionSpec<JobSettings>] = choices! { it, word;
    "--exec SERVICE" "run the command after -- in a ready replica of this service",
        "a service" => it.exec = Some(word.into());
    "--time-zone ZONE" "that of the schedule, such as Europe/Berlin; UTC by default",
        "a time zone" => it.time_zone = word.into();
    "--overlap RULE" "if the last run has not ended: skip (default), queue or replace",
        "skip, queue or replace" => it.overlap = word.into();
    "--deadline TIME" "how late a run may start; 1h by default",
        "a duration" => it.deadline = word.into();
    "--timeout TIME" "stop a run after this time; 24h by default",
        "a duration" => it.timeout = word.into();
};

/// The table `cron` of a service's resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct JobSettings {
    pub schedule: String,
    pub time_zone: String,
    pub overlap: String,
    pub deadline: String,
    pub timeout: String,
    /// The service in which it runs. Without one, each run is a new container.
    pub exec: Option<String>,
    pub paused: bool,
}

impl Default for JobSettings {
    fn default() -> Self {
        Self {
            schedule: String::new(),
            time_zone: "UTC".into(),
            overlap: "skip".into(),
            deadline: "1h".into(),
            timeout: "24h".into(),
            exec: None,
            paused: false,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overlap {
    Skip,
    Queue,
    Replace,
}

pub struct Job {
    pub settings: JobSettings,
    pub project: Option<String>,
    /// The services that `exec` stands for. Each container of `docker compose` is one.
    pub exec_services: Vec<String>,
    /// Whether its service is scaled to 0. Unlike a pause, that also ends its run.
    pub is_stopped: bool,
    pub(crate) calendar: Calendar,
    pub(crate) overlap: Overlap,
    pub(crate) deadline: Duration,
    pub(crate) timeout: Duration,
}

impl Job {
    pub fn new(settings: &JobSettings) -> Result<Self, String> {
        if settings
            .exec
            .as_ref()
            .is_some_and(|it| it.len() > NAME_BYTES_MAX)
        {
            return Err("invalid exec; expected the name of a service".into());
        }
        Ok(Self {
            settings: settings.clone(),
            project: None,
            exec_services: Vec::from_iter(settings.exec.clone()),
            is_stopped: false,
            calendar: Calendar::parse(&settings.schedule, &settings.time_zone)?,
            overlap: match settings.overlap.as_str() {
                "skip" => Overlap::Skip,
                "queue" => Overlap::Queue,
                "replace" => Overlap::Replace,
                _ => return Err("invalid overlap; expected skip, queue or replace".into()),
            },
            deadline: parse_at_least("deadline", &settings.deadline, 10)?,
            timeout: parse_at_least("timeout", &settings.timeout, 1)?,
        })
    }

    pub const fn is_enabled(&self) -> bool {
        !self.is_stopped && !self.settings.paused
    }
}

fn parse_at_least(key: &str, text: &str, secs_min: u64) -> Result<Duration, String> {
    let duration = parse_duration(text).filter(|it| *it >= Duration::from_secs(secs_min));
    duration.ok_or_else(|| format!("invalid {key}; expected a duration of at least {secs_min}s"))
}

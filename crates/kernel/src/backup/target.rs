//! Targets: where backups go, and when.

use super::Lookup;
use super::backend::Location;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::volumes::BackupSnapshot;
use rayos_base::quantity::{parse_duration, parse_size};
use rayos_config::{Configuration, Kind, Resource, ResourceError};
use rayos_cron::Calendar;
use serde::{Deserialize, Serialize};

pub(super) const DAY_SECS: u64 = 24 * 3600;
/// The snapshots of a repository that has fallen out of use stay this long, in case a backup is still reading them.
const ABANDON_AFTER_SECS: u64 = 7 * DAY_SECS;
/// Below this, the packs in flight would take longer than a lock lasts.
const LIMIT_BYTES_PER_S_MIN: u64 = 64 << 10;

#[derive(Clone, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct BackupTarget {
    pub location: String,
    pub region: String,
    /// An interval, or `never`.
    pub every: String,
    /// The time of day as `HH:MM`, or `any`.
    pub at: String,
    pub time_zone: String,
    pub keep: usize,
    /// The node that runs the schedule while it is up.
    pub node: u8,
    /// Bytes per second, or `none`.
    pub limit_upload: String,
    pub limit_download: String,
    /// The part of the newest backup that is read back each week.
    pub verify_percent: u8,
    /// Whether backups have the layers of Linux images.
    pub layers: bool,
}

impl Resource for BackupTarget {
    const KIND: Kind = Kind::named("backup");
}

impl Default for BackupTarget {
    fn default() -> Self {
        Self {
            location: String::new(),
            region: "us-east-1".into(),
            every: "never".into(),
            at: "any".into(),
            time_zone: "UTC".into(),
            keep: 30,
            node: 1,
            limit_upload: "none".into(),
            limit_download: "none".into(),
            verify_percent: 1,
            layers: true,
        }
    }
}

impl BackupTarget {
    pub(super) fn interval_secs(&self) -> Option<u64> {
        Some(parse_duration(&self.every)?.as_millis() / 1000)
    }

    pub(super) fn upload_limit(&self) -> Option<u64> {
        parse_size(&self.limit_upload)
    }

    pub(super) fn download_limit(&self) -> Option<u64> {
        parse_size(&self.limit_download)
    }

    /// The daily times of `at`, if that is a valid time.
    pub(super) fn calendar(&self) -> Option<Calendar> {
        let (hour, minute) = self.at.split_once(':')?;
        let [hour, minute] = [hour.parse::<u8>().ok()?, minute.parse().ok()?];
        Calendar::parse(&format!("{minute} {hour} * * *"), &self.time_zone).ok()
    }

    /// Whether this node runs the schedule. The leader stands in for a node that is down.
    pub(super) fn is_scheduled_here(&self, cx: &KernelContext) -> bool {
        let is_up = cx.get::<Cluster>().joined_nodes().contains(&self.node);
        self.node == cx.config.current().node() || (!is_up && cx.get::<Database>().is_leader())
    }

    /// Whether all nodes write to one repository. A directory is on each node's own disk.
    pub(super) fn is_shared(&self) -> bool {
        matches!(Location::parse(&self.location), Ok(Location::Bucket(_)))
    }

    /// Whether a person must choose another node. For a shared repository, the leader succeeds one that was removed.
    pub(super) fn is_orphaned(&self, cx: &KernelContext) -> bool {
        let was_member = cx.get::<Cluster>().keyring().nodes.contains_key(&self.node);
        let has_successor = was_member && self.is_shared();
        is_outside_cluster(cx, self.node) && !has_successor
    }

    /// Names the snapshots of one repository, whose lock guards them.
    pub(super) fn snapshot_series(&self, name: &str, node: u8) -> String {
        if self.is_shared() {
            name.into()
        } else {
            format!("{name}:{node}")
        }
    }

    /// Returns a field that is invalid, and what it should be.
    pub(super) fn problem(&self) -> Option<(&'static str, &'static str)> {
        const LIMIT: &str = "expected none, or at least 64K per second";
        let is_limit =
            |text: &str| text == "none" || parse_size(text) >= Some(LIMIT_BYTES_PER_S_MIN);
        let interval = self.interval_secs();
        let has_time = self.at != "any";
        Some(match Location::parse(&self.location) {
            Err(problem) => ("location", problem),
            _ if !is_name(&self.region) => ("region", "expected a name such as us-east-1"),
            _ if self.every != "never" && interval < Some(60) => {
                ("every", "expected never, or at least 1m")
            }
            _ if Calendar::parse("0 0 * * *", &self.time_zone).is_err() => {
                ("time-zone", "expected a name such as Europe/Berlin")
            }
            _ if has_time && self.calendar().is_none() => {
                ("at", "expected any, or a time such as 03:30")
            }
            _ if has_time && interval.is_some_and(|it| it % DAY_SECS != 0) => (
                "at",
                "a time of day needs an interval of whole days, such as --every 24h",
            ),
            _ if !(1..=1000).contains(&self.keep) => ("keep", "expected 1 to 1000"),
            _ if !(1..=254).contains(&self.node) => ("node", "expected 1 to 254"),
            _ if !is_limit(&self.limit_upload) => ("limit-upload", LIMIT),
            _ if !is_limit(&self.limit_download) => ("limit-download", LIMIT),
            _ if self.verify_percent > 100 => ("verify-percent", "expected 0 to 100"),
            _ => return None,
        })
    }
}

fn is_name(name: &str) -> bool {
    crate::workloads::name::parse(name).is_some()
}

pub(super) fn check(config: &Configuration) -> Result<(), ResourceError> {
    let targets = Vec::from_iter(config.all::<BackupTarget>());
    for (name, target) in &targets {
        let bad_name =
            (!is_name(name)).then_some(("name", "use up to 32 letters, digits, - and _"));
        if let Some((field, problem)) = bad_name.or(target.problem()) {
            let text = format!("invalid {field}; {problem}");
            return Err(config.error::<BackupTarget>(name, text).at(field));
        }
    }
    Ok(())
}

/// Whether the target of a snapshot is gone, or its repository has fallen out of use, like the directory of a stand-in.
pub(super) fn is_abandoned(
    config: &Configuration,
    now_secs: u64,
    snapshot: &BackupSnapshot<'_>,
) -> bool {
    let name = snapshot.series.split(':').next().unwrap_or_default();
    let Some(target) = config.get::<BackupTarget>(name) else {
        return true;
    };
    let age_secs = now_secs.saturating_sub(snapshot.created_secs);
    age_secs > ABANDON_AFTER_SECS && target.snapshot_series(name, target.node) != snapshot.series
}

pub(super) fn is_target(config: &Configuration, directory: &str) -> bool {
    config.all::<BackupTarget>().any(|(_, it)| {
        it.location
            .trim_matches('/')
            .eq_ignore_ascii_case(directory)
    })
}

pub(super) fn is_outside_cluster(cx: &KernelContext, node: u8) -> bool {
    let database = cx.get::<Database>();
    let is_member = database.member_roles().any(|(member, _)| member == node);
    database.has_leader() && !is_member && node != cx.config.current().node()
}

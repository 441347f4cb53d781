//! Reads the kept metrics, for the long forecasts and the trends of space.

use crate::cluster::streams::{self, StreamService};
use crate::foresight::{Foresight, Lookup, RunningTask};
use crate::observe::archive::{MetricArchiver, archive_time_ns, query_local};
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::volumes::catalog::key_of_storage;
use crate::workloads::schedule::inventory;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_anomaly::predict::trend::{SpaceTrend, TREND_DAYS, TREND_STEP};
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_monitoring::archive::{Chart, Metric, MetricQuery, NodeRows, SubjectKind};
use rayos_volumes::{BLOCK_BYTES, DistributedVolume, VolumeOwner};

/// The volumes of containers have a prefix, so none has this name.
pub(super) const POOL: &str = "pool";
/// Trends change once a day, but a node may not have answered.
const READ_PERIOD: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Location {
    Local,
    /// Its history is on the nodes that have been its writer.
    Distributed {
        is_writer: bool,
    },
}

/// The pool, or the volume of a container.
pub(super) struct SpaceForecast {
    pub name: String,
    pub project: Option<String>,
    pub used_bytes: u64,
    pub size_bytes: u64,
    pub trend: SpaceTrend,
    location: Location,
    /// The number of the `READ_PERIOD` in which the trend was last read.
    read_in: Option<u64>,
}

impl SpaceForecast {
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.trend.time_left(self.used_bytes, self.size_bytes)
    }

    fn query(&self, now_ns: u64) -> MetricQuery {
        let mut query = MetricQuery::last_steps(TREND_DAYS, TREND_STEP, now_ns);
        if let Some(key) = key_of_storage(&self.name) {
            query.select_subject(SubjectKind::Volume, key);
            query.select_owner(self.project.as_deref());
            query.select_metric(Metric::VolumeUsed);
        } else {
            query.select_metric(Metric::PoolUsed);
        }
        query
    }
}

#[derive(Default)]
pub(in crate::foresight) struct HistoryReader {
    pub(super) spaces: Vec<SpaceForecast>,
    task: Option<RunningTask>,
}

impl HistoryReader {
    pub(in crate::foresight) fn on_sample(&mut self, cx: &mut KernelContext) {
        self.update_spaces(cx);
        let is_reading = self.task.as_ref().is_some_and(|it| !it.is_ready());
        if is_reading || !cx.get::<Chunks>().store.is_mounted() {
            return;
        }
        // It counts in Unix time, so a step of the clock causes a read too.
        let now_ns = archive_time_ns(cx);
        let period = Some(now_ns / READ_PERIOD.as_nanos());
        let mut due = Vec::new();
        for space in self.spaces.iter_mut().filter(|it| it.read_in != period) {
            space.read_in = period;
            due.push((space.name.clone(), space.location, space.query(now_ns)));
        }
        if due.is_empty() {
            return;
        }
        self.task = Some(cx.start_task(TIMEOUT, async move |mut cx| {
            for (name, location, query) in due {
                if name == POOL {
                    Box::pin(restore_forecasts(&mut cx, now_ns)).await;
                }
                Box::pin(read_trend(&mut cx, &name, location, &query)).await;
                // A volume without a history is read without waiting, and a node can have thousands.
                cx.yield_now().await;
            }
            Ok(())
        }));
    }

    fn update_spaces(&mut self, cx: &KernelContext) {
        let before = core::mem::take(&mut self.spaces);
        let before = SortedMap::from_iter(before.iter().map(|it| (it.name.as_str(), it)));
        let mut add = |name: &str, location: Location, used_bytes: u64, size_bytes: u64| {
            let project = cx.get::<MetricArchiver>().project_of_volume(name);
            let known = before.get(name);
            let known = known.filter(|it| it.project.as_deref() == project);
            self.spaces.push(SpaceForecast {
                name: name.into(),
                project: project.map(String::from),
                used_bytes,
                size_bytes,
                trend: known.map(|it| it.trend).unwrap_or_default(),
                location,
                read_in: known.and_then(|it| it.read_in),
            });
        };

        let storage = cx.get::<Storage>();
        if let Some((used_bytes, size_bytes)) = storage.pool_space() {
            add(POOL, Location::Local, used_bytes, size_bytes);
        }
        storage
            .volumes
            .visit_volumes(VolumeOwner::Users, &mut |it| {
                if key_of_storage(it.name).is_some() {
                    add(
                        it.name.as_str(),
                        Location::Local,
                        it.referenced_bytes,
                        it.size_bytes,
                    );
                }
            });

        let distributed = storage.volumes.distributed.volumes.iter().flatten();
        for volume in distributed.filter(|it| key_of_storage(&it.name).is_some()) {
            let location = Location::Distributed {
                is_writer: volume.is_attached,
            };
            let size_bytes = final_size(cx, volume);
            add(
                volume.name.as_str(),
                location,
                volume.used_bytes,
                size_bytes,
            );
        }
    }

    pub(in crate::foresight) fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        const HELP: &str = "Time until the pool or a volume is full, if it grows.";
        // Only one node raises the alert.
        let elsewhere = Location::Distributed { is_writer: false };
        for space in self.spaces.iter().filter(|it| it.location != elsewhere) {
            if let Some(left) = space.time_left() {
                let labels = [("space", space.name.as_str())];
                emit(
                    &labels,
                    visit,
                    &[("predict_full_in", HELP, Value::TimeGauge(left))],
                );
            }
        }
    }
}

/// Without `--disk`, a user's volume grows ahead of its data for as long as there is room.
fn final_size(cx: &KernelContext, volume: &DistributedVolume) -> u64 {
    let size_bytes = volume.blocks.saturating_mul(BLOCK_BYTES as u64);
    let space = cx
        .get::<Storage>()
        .volumes
        .distributed
        .space
        .get(&volume.id);
    let Some(space) = space.filter(|it| it.is_charged) else {
        return size_bytes;
    };
    let key = key_of_storage(&volume.name);
    let limited =
        inventory::containers(cx).filter(|it| it.settings.spec.resources.disk_bytes.is_some());
    let mut fixed_volumes = limited.flat_map(|it| it.settings.spec.mounts.volume_names());
    if fixed_volumes.any(|it| Some(it.as_str()) == key) {
        return size_bytes;
    }
    size_bytes.max(space.used_bytes.saturating_add(space.room_bytes))
}

async fn restore_forecasts(cx: &mut TaskContext, now_ns: u64) {
    let query = cx.with(|kernel, _| kernel.get::<Foresight>().predictor.missing_history(now_ns));
    if let Some(query) = query {
        let chart = Chart::merge(&query, &[query_local(cx, &query).await]);
        cx.with(|kernel, _| {
            kernel
                .get_mut::<Foresight>()
                .predictor
                .restore(&chart, now_ns)
        });
    }
}

async fn read_trend(cx: &mut TaskContext, name: &str, location: Location, query: &MetricQuery) {
    let mut is_complete = true;
    let rows: Vec<NodeRows> = if location == Location::Local {
        vec![query_local(cx, query).await]
    } else {
        let nodes = streams::ask_all::<NodeRows>(cx, StreamService::Metrics, query).await;
        is_complete = nodes.unanswered.is_empty();
        nodes.answers.into_iter().map(|(_, rows)| rows).collect()
    };
    let chart = Chart::merge(query, &rows);
    let trend = chart.series.first().map(|it| SpaceTrend::fit(&it.points));
    let trend = trend.unwrap_or_default();
    // The former writer may have the history, and its failure must not resolve the alert.
    if !is_complete && trend.bytes_per_day.is_none() {
        return;
    }
    cx.with(|kernel, _| {
        let spaces = &mut kernel.get_mut::<Foresight>().history.spaces;
        if let Some(space) = spaces.iter_mut().find(|it| it.name == name) {
            space.trend = trend;
        }
    });
}

//! Merges the answers of nodes, and shows them to people and to programs.

use super::query::{MetricQuery, NodeRows};
use super::row::visit_series;
use super::summary::Summary;
use super::{Metric, MetricUnit, Point};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::limits::REPORT_TEXT_BYTES;
use rayos_base::report::{Report, Value};
use rayos_base::wall_time::WallTime;

const CURVE_BARS: usize = 24;
const HEIGHTS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The rest of a report is for the names and curves of all metrics.
const POINTS_BYTES_MAX: usize = REPORT_TEXT_BYTES - Metric::ALL.len() * (3 * CURVE_BARS + 96);

pub struct Chart {
    /// The Unix time at which the first point begins.
    pub start_ns: u64,
    pub step_ns: u64,
    pub point_count: usize,
    /// Those with at least one point.
    pub series: Vec<ChartSeries>,
}

pub struct ChartSeries {
    pub metric: Metric,
    /// `None` where nothing was measured.
    pub points: Vec<Option<Point>>,
}

impl Chart {
    pub fn merge(query: &MetricQuery, nodes: &[NodeRows]) -> Self {
        let point_count = query.point_count();
        let mut series = Vec::from(Metric::ALL.map(|metric| ChartSeries {
            metric,
            points: Vec::new(),
        }));
        let mut parts: Vec<Vec<Summary>> = vec![Vec::new(); Metric::ALL.len()];

        for index in 0..point_count {
            let settled = query.settled_slices(index);
            for row in nodes.iter().filter_map(|rows| rows.get(index)) {
                visit_series(row, &mut |_, metric, mut summary| {
                    if nodes.len() > 1 {
                        summary.slices &= settled;
                    }
                    parts[metric as usize].push(summary);
                });
            }

            for (series, parts) in series.iter_mut().zip(&mut parts) {
                if let Some(point) = Point::over_nodes(series.metric, parts) {
                    series.points.resize(point_count, None);
                    series.points[index] = Some(point);
                }
                parts.clear();
            }
        }

        series.retain(|it| !it.points.is_empty());
        Self {
            start_ns: query.start_ns(),
            step_ns: query.step_ns(),
            point_count,
            series,
        }
    }

    pub fn mean(&self, metric: Metric, index: usize) -> Option<u64> {
        let series = self.series.iter().find(|it| it.metric == metric)?;
        series.points.get(index)?.map(|it| it.mean)
    }

    /// Adds a summary of each series and, for JSON, the points of as many as fit after the first `skip`.
    pub fn report(&self, skip: usize, report: &mut Report) {
        let end_ns = self
            .start_ns
            .saturating_add(self.point_count as u64 * self.step_ns);
        report
            .fields("range")
            .value("since", WallTime::from_nanos(self.start_ns).text().as_str())
            .value("until", WallTime::from_nanos(end_ns).text().as_str())
            .count("step_ns", self.step_ns)
            .value("series", self.series.len());

        for unit in MetricUnit::ALL {
            for series in self.series.iter().filter(|it| it.metric.unit() == unit) {
                series.report_summary(report);
            }
        }

        let mut table = report.data_table(
            "points",
            columns![series unit scale start_unix_ms step_ms values],
        );
        let mut bytes = 0;
        for (index, series) in self.series.iter().enumerate().skip(skip) {
            let values = series.values();
            bytes += values.len();
            if bytes > POINTS_BYTES_MAX {
                report.data_table("more", columns![skip]).row(cells![index]);
                return;
            }

            let unit = series.metric.unit();
            table.row(cells! {
                series.metric.name(), unit.name(), unit.scale(),
                self.start_ns / 1_000_000, self.step_ns / 1_000_000, values.as_str()
            });
        }
    }
}

macro_rules! summary_columns {
    ($unit:literal) => {
        &[
            "series",
            concat!("last", $unit),
            concat!("min", $unit),
            concat!("mean", $unit),
            concat!("max", $unit),
            "curve",
        ]
    };
}

impl ChartSeries {
    fn report_summary(&self, report: &mut Report) {
        let unit = self.metric.unit();
        let mut table = match unit {
            MetricUnit::Cores => {
                report.continue_table("share of a core", summary_columns!("_ratio"))
            }
            MetricUnit::Bytes => report.continue_table("sizes", summary_columns!("_bytes")),
            MetricUnit::BytesPerSecond => {
                report.continue_table("throughput", summary_columns!("_bytes_per_s"))
            }
            MetricUnit::PerSecond => {
                report.continue_table("events per second", summary_columns!("_per_s"))
            }
            MetricUnit::Latency => {
                report.continue_table("99th percentile", summary_columns!("_ns"))
            }
            MetricUnit::Count => report.continue_table("levels", summary_columns!("")),
        };

        let scale = unit.scale();
        let shown = |stored: u64| {
            if scale == 1 {
                return Value::Count(stored);
            }
            Value::Ratio {
                of: stored,
                to: scale,
            }
        };

        let last = self
            .points
            .iter()
            .flatten()
            .next_back()
            .map(|it| shown(it.mean));
        let Point { min, mean, max } = Point::over_time(&self.points).unwrap_or_default();
        table.row(cells! { self.metric.name(), last, shown(min), shown(mean), shown(max), self.curve(max).as_str() });
    }

    /// Each bar shows the maximum of its time.
    fn curve(&self, highest: u64) -> String {
        let bar = |point: Point| {
            let height = u128::from(point.max) * HEIGHTS.len() as u128 / (u128::from(highest) + 1);
            HEIGHTS[height as usize]
        };
        let parts = self.points.chunks(self.points.len().div_ceil(CURVE_BARS));
        parts
            .map(|points| Point::over_time(points).map_or('·', bar))
            .collect()
    }

    /// A report has too few cells for one per number.
    fn values(&self) -> String {
        let texts = self.points.iter().map(|point| match point {
            None => String::new(),
            Some(point) if point.min == point.max => point.min.to_string(),
            Some(Point { min, mean, max }) => format!("{min}:{mean}:{max}"),
        });
        Vec::from_iter(texts).join(",")
    }
}

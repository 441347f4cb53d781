//! Benchmark results as a table.

use super::DiskBenchRun;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_block::schedulers::IoPolicy;

impl DiskBenchRun {
    pub fn report(&self, report: &mut Report) {
        if let Some(error) = self.failure {
            report.fail(format_args!("{}: {error}", self.name));
            return;
        }
        let written = match self.config.permission {
            Some(_) => "yes",
            None => "no",
        };
        report
            .fields("")
            .text("disk", self.name)
            .count("span_bytes", self.span_sectors * SECTOR_BYTES as u64)
            .text("written", written);
        let columns = columns![scheduler load depth requests_per_s bytes_per_s p50_us p99_us];
        // Only a comparison has the scheduler column.
        let from = usize::from(self.comparison.is_none());
        let mut table = report.table("loads", &columns[from..]);
        for result in &self.results {
            let nanos = result.elapsed.as_nanos().max(1);
            let per_s = |count: u64| {
                let per_s = u128::from(count) * 1_000_000_000 / u128::from(nanos);
                u64::try_from(per_s).unwrap_or(u64::MAX)
            };
            let micros = |latency: Option<Duration>| {
                latency.map_or(Value::Unknown, |latency| latency.as_micros().into())
            };
            let values = [
                result.scheduler.map_or("", IoPolicy::name).into(),
                result.task.name.into(),
                (result.task.depth as u64).into(),
                per_s(result.done).into(),
                per_s(result.done * result.task.bytes as u64).into(),
                micros(result.p50),
                micros(result.p99),
            ];
            table.row(&values[from..]);
        }
    }
}

//! What a benchmark has measured, as a table.

use super::Run;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_block::schedulers::Policy;

impl Run {
    pub fn report(&self, report: &mut Report) {
        if let Some(error) = self.failure {
            report.fail(format_args!("{}: {error}", self.name));
            return;
        }
        let written = match self.wish.permission {
            Some(_) => "yes",
            None => "no",
        };
        report
            .fields("")
            .text("disk", self.name)
            .count("span_bytes", self.span_sectors * SECTOR_BYTES as u64)
            .text("written", written);
        let columns = columns![scheduler load depth requests_per_s bytes_per_s p50_us p99_us];
        // Only a comparison has the first one.
        let from = usize::from(self.comparison.is_none());
        let mut table = report.table("loads", &columns[from..]);
        for figures in &self.figures {
            let nanos = figures.elapsed.as_nanos().max(1);
            let per_s = |count: u64| {
                let per_s = u128::from(count) * 1_000_000_000 / u128::from(nanos);
                u64::try_from(per_s).unwrap_or(u64::MAX)
            };
            let micros = |taken: Option<Duration>| {
                taken.map_or(Value::Unknown, |taken| taken.as_micros().into())
            };
            let values = [
                figures.scheduler.map_or("", Policy::name).into(),
                figures.task.name.into(),
                (figures.task.depth as u64).into(),
                per_s(figures.done).into(),
                per_s(figures.done * figures.task.bytes as u64).into(),
                micros(figures.p50),
                micros(figures.p99),
            ];
            table.row(&values[from..]);
        }
    }
}

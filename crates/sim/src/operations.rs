//! Times the kernel's fast paths natively on this host.

use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::observe::optimize::BenchResults;

pub fn measure() -> Report {
    let start = std::time::Instant::now();
    let since = || Duration::from_nanos(start.elapsed().as_nanos() as u64);
    let results = BenchResults::measure_all(&mut || Instant::ZERO + since());
    let mut report = Report::new();
    results.write_report(&mut report);
    report
}

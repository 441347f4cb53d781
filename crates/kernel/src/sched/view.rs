//! A snapshot of the threads, for reports.

use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::THREADS_MAX;
use rayos_base::time::Duration;
use rayos_platform::limits::THREAD_NAME_MAX;

#[derive(Clone, Debug, Default)]
pub struct ThreadsView {
    pub threads: Vec<ThreadView, THREADS_MAX>,
    /// Number of threads not started because the table was full.
    pub refused: u64,
    pub high_water: usize,
}

#[derive(Clone, Debug)]
pub struct ThreadView {
    pub id: u64,
    pub name: Text<THREAD_NAME_MAX>,
    /// The thread's state: `running`, `ready`, `sleeping` or `parked`. A real-time task shows `waiting` instead of
    /// `ready`.
    pub state: &'static str,
    /// The thread's priority. Higher values run first.
    pub priority: u8,
    pub core: usize,
    /// Whether the thread is pinned to its core.
    pub is_pinned: bool,
    pub run_time: Duration,
    pub switches: u64,
    /// The total time that the thread was ready but had to wait for a core.
    pub waited: Duration,
    pub longest_wait: Duration,
    pub stack_bytes: u64,
    /// The maximum stack usage.
    pub stack_high_water_bytes: u64,
}

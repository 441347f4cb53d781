//! Cores that hold real-time tasks but never run them, for tests of admission.

use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_realtime::spec::RealTimeSpec;
use rayos_realtime::task::{DeadlineMiss, RealTimeStatistics};
use rayos_realtime::{RealTimeCores, TaskId};

const UNAVAILABLE: &str = "not available on a simulated machine";

pub(crate) struct IdleCores;

impl RealTimeCores for IdleCores {
    fn create(&self, _: TaskId, _: &str, _: RealTimeSpec) -> Result<(), &'static str> {
        Ok(())
    }

    fn change(&self, _: TaskId, _: RealTimeSpec) {}

    fn delete(&self, _: TaskId) {}

    fn assign(&self, _: TaskId, _: Option<Tenant>) {}

    fn statistics(&self, _: TaskId) -> Option<RealTimeStatistics> {
        Some(RealTimeStatistics::default())
    }

    fn take_miss(&self, _: usize) -> Option<DeadlineMiss> {
        None
    }

    fn isolate(&self, _: usize, _: bool) {}

    fn load(&self, _: Option<usize>) -> Result<(), &'static str> {
        Err(UNAVAILABLE)
    }

    fn measure(&self, _: usize, _: Duration) -> Result<u64, &'static str> {
        Err(UNAVAILABLE)
    }
}

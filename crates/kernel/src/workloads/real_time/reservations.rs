//! Tasks for the processor time that Linux containers reserve.
//!
//! The node schedules a container's sandbox as a whole. So each sandbox whose containers have a `--cpu-rt-runtime` gets
//! one task, which has the sandbox's name. The task is soft, so that the sandbox may also use the idle time of its
//! core, but it is admitted as if it were hard.

use super::commands::TaskOptions;
use super::{Client, Lookup, NamedTask, RealTime, cores, online_cores};
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_realtime::CORE_TASKS_MAX;
use rayos_realtime::analysis::SchedulabilityCheck;
use rayos_realtime::spec::{RealTimeSpec, RealTimeWork, SchedulingAlgorithm, Strictness};
use rayos_service_spec::resources::CpuReservation;

const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// The share of each core that the scheduler may promise to containers. The rest serves the other containers, and
/// leaves room for reservations of different sizes, because the scheduler sees only the sum over all cores.
const OFFERED_PERCENT: u64 = 50;

fn spec_of(reservation: CpuReservation) -> RealTimeSpec {
    RealTimeSpec {
        work: RealTimeWork::Tenant,
        strictness: Strictness::Soft,
        ..RealTimeSpec::new(
            SchedulingAlgorithm::ConstantBandwidth,
            reservation.budget().as_nanos(),
            reservation.period.as_nanos(),
        )
    }
}

/// The cores on which reservations run. The control loop's core is among them only if there is no other.
fn usable_cores(cx: &KernelContext) -> Vec<usize> {
    let mut cores = online_cores(cx);
    if cores.len() > 1 {
        cores.retain(|it| *it != 0);
    }
    cores
}

impl NamedTask {
    /// The share of its core that the task reserves. The members of a group are within their group's share.
    fn reserved_percent(&self) -> u64 {
        if self.spec.has_budget() && self.spec.group.is_none() {
            (self.spec.budget * 100).div_ceil(self.spec.period)
        } else {
            0
        }
    }
}

impl RealTime {
    /// The processor time that this node offers to containers, in percent of one core.
    pub(crate) fn offered_percent(&self, cx: &KernelContext) -> u64 {
        let mut offered = 0;
        for core in usable_cores(cx) {
            let configured = self.on(core).filter(|it| !it.options.is_reservation);
            let taken: u64 = configured.map(NamedTask::reserved_percent).sum();
            // The analysis needs one more percent, because a server may use two budgets in a row.
            let free = 99_u64.saturating_sub(self.reserve_percent + taken);
            offered += free.min(OFFERED_PERCENT);
        }
        offered
    }

    /// Deletes and creates tasks so that they match the reservations of the running containers.
    #[cold]
    pub(super) fn reconcile_reservations(&mut self, cx: &mut KernelContext) {
        self.reconcile_at = cx.now() + RECONCILE_INTERVAL;
        let Ok(cores) = cores(cx) else { return };
        let wanted = cx.get::<Containers>().table.cpu_reservations();

        let is_stale = |task: &&NamedTask| {
            let mut all = wanted.iter();
            task.options.is_reservation
                && !all.any(|(name, it)| *name == task.name && spec_of(*it) == task.spec)
        };
        while let Some(id) = self.tasks.iter().find(is_stale).map(|it| it.id) {
            self.delete(id, cores, cx);
        }

        // `docker update` raises a reservation without a new placement, so the node must keep to its offer by itself.
        let served = wanted.iter().filter(|(name, _)| self.named(name).is_ok());
        let served_percent: u64 = served.map(|(_, it)| it.percent).sum();
        let mut free_percent = self.offered_percent(cx).saturating_sub(served_percent);

        self.unserved.clear();
        for (sandbox, reservation) in wanted {
            if self.named(&sandbox).is_ok() {
                continue;
            }
            let is_offered = reservation.percent <= free_percent;
            if is_offered && self.maybe_reserve(&sandbox, spec_of(reservation), cx) {
                free_percent -= reservation.percent;
            } else {
                self.unserved.push(sandbox);
            }
        }
    }

    /// Creates a sandbox's task on the emptiest core that can guarantee it.
    fn maybe_reserve(
        &mut self,
        sandbox: &Name,
        spec: RealTimeSpec,
        cx: &mut KernelContext,
    ) -> bool {
        let hard = RealTimeSpec {
            strictness: Strictness::Hard,
            ..spec
        };
        // No task has the index `CORE_TASKS_MAX`, so the new task replaces none in the analysis.
        let fits = |core: &usize| {
            let checks = self.checks(*core, Some((CORE_TASKS_MAX, hard)));
            !checks.iter().any(SchedulabilityCheck::blocks_admission)
        };
        let load = |core: &usize| self.on(*core).map(NamedTask::reserved_percent).sum::<u64>();
        let Some(core) = usable_cores(cx).into_iter().filter(fits).min_by_key(load) else {
            return false;
        };

        let mut options = TaskOptions::of(spec, Some(core));
        options.client = Some(Client::Guest(sandbox.clone()));
        options.is_reservation = true;
        self.create(sandbox.clone(), options, cx).is_ok()
    }
}

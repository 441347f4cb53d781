//! The decision table: the strategies for each warning, in their order.

use crate::config::foresight::RecoveryStrategy::{self, *};
use crate::foresight::health::signals::Signal;
use rayos_base::time::Duration;

/// The strategies to try for a signal. A reboot or shutdown comes last, and is used only in an emergency that the
/// others have not resolved.
pub const fn remedies(signal: Signal) -> &'static [RecoveryStrategy] {
    match signal {
        Signal::ContainerMemory => &[RestartContainer],
        Signal::Memory => &[
            RestartContainer,
            ShedLoad,
            Degrade,
            FlushCaches,
            Defragment,
            Reboot,
        ],
        Signal::SlowTicks | Signal::MissedDeadlines => &[Throttle, ShedLoad, Degrade],
        Signal::Heat => &[Throttle, ShedLoad, Shutdown],
        Signal::FileSpace => &[CleanStorage],
        Signal::DiskLatency | Signal::DiskErrors | Signal::DiskStall => &[RestartSubsystem],
        Signal::Retransmits | Signal::Link => &[ResetNetwork],
        Signal::Connections => &[FlushCaches, Degrade],
        Signal::Display => &[ResetDisplay],
        Signal::CorrectedErrors | Signal::DiskWear => &[Degrade],
        Signal::StoreQuota | Signal::DiskQueue | Signal::Audit | Signal::LateSamples => &[],
    }
}

/// Minimum time between two uses on the same target; for reboot and shutdown, also since the node started.
pub const fn cool_down(strategy: RecoveryStrategy) -> Duration {
    Duration::from_secs(match strategy {
        Throttle | Degrade | ShedLoad | Shutdown => 30,
        FlushCaches | ResetDisplay | RestartContainer | CleanStorage => 60,
        ResetNetwork | RestartSubsystem => 120,
        Defragment | Reboot => 600,
    })
}

pub const fn effect(strategy: RecoveryStrategy) -> &'static str {
    match strategy {
        Defragment => "shrinks the heap and moves pages together",
        FlushCaches => "clears the DNS cache and closes the mesh's idle connections",
        Throttle => "halves the CPU share of all containers",
        Degrade => "starts no new containers",
        ShedLoad => "pauses a container",
        ResetNetwork => "resets network cards",
        ResetDisplay => "resets the virtual display",
        RestartSubsystem => "restarts a disk's driver, web or ssh",
        CleanStorage => "deletes images that no container uses",
        RestartContainer => "restarts a container",
        Reboot => "reboots the node",
        Shutdown => "powers the node off",
    }
}

//! All subsystems in execution order; each may use those before it.

use crate::security::Security;
use crate::subsystem::{Providers, Registered, SubsystemEntry, define_lookup};
use crate::workloads::containers::Containers;
use crate::workloads::schedule::Scheduler;

/// Defines `REGISTRY` from modules, each with an `ENTRY` and the type of its subsystem.
macro_rules! registry {
    ($( $($module:ident)::+ => $subsystem:ident, )+) => {
        pub static REGISTRY: &[SubsystemEntry] = &[$( crate::$($module)::+::ENTRY ),+];

        enum Position {
            $( $subsystem ),+
        }

        $(
            impl Registered for crate::$($module)::+::$subsystem {
                const INDEX: usize = Position::$subsystem as usize;
            }
        )+
    };
}

registry! {
    security => Security,
    storage => Storage,
    storage::chunks => Chunks,
    encryption => Encryption,
    net => Network,
    workloads::load => Loads,
    clients => NetClients,
    cluster => Cluster,
    cluster::streams => NodeStreams,
    cluster::timeline => Timeline,
    workloads::vm => Guests,
    workloads::containers => Containers,
    workloads::real_time => RealTime,
    workloads::reclaim => Reclaim,
    cluster::kv => Database,
    persist::settings => SettingsStore,
    cluster::notary => Notary,
    cluster::overlays => Overlays,
    cluster::objects => ObjectStore,
    cluster::rescue => Rescue,
    certificates => Certificates,
    workloads::networking => Networking,
    workloads::schedule => Scheduler,
    workloads::volumes => VolumeServices,
    workloads::nodes => Nodes,
    workloads::operations => Operations,
    mesh::balancer => Balancers,
    mesh::gateway => Mesh,
    persist::log => PersistentLog,
    update => Updates,
    workloads::snapshots => Snapshots,
    backup => Backups,
    subsystem::sampler => Sampler,
    observe::history => MetricHistory,
    observe::archive => MetricArchiver,
    observe::profile => Profiles,
    api::docker => Docker,
    api::web => Web,
    api::ssh => Ssh,
    threats => ThreatMonitor,
    api::agent => GuestAgent,
    observe::exporter => Exporter,
    observe::monitor => Monitor,
    observe::optimize => Optimizer,
    observe => Observer,
    system => System,
    foresight => Foresight,
}

/// The subsystems that answer the questions of lower layers.
pub(crate) const PROVIDERS: Providers = Providers {
    user_limits: |cx| Some(cx.try_get::<Security>()?),
    workload_rules: |cx| Some(cx.try_get::<Scheduler>()?),
    heap_reserve: |cx| Some(cx.try_get::<Containers>()?),
};

// The shell and the simulator run between the subsystems' turns, so they may look up all of them.
define_lookup!(pub Registered);

#[cfg(test)]
mod tests {
    use super::REGISTRY;
    use rayos_wal::LogArea;

    #[test]
    fn every_hint_is_for_a_limit() {
        let tables = REGISTRY.iter().flat_map(|entry| entry.limits).copied();
        let limits = Vec::from_iter(tables.flatten().chain(rayos_base::limits::LIMITS));
        for (prefix, _) in crate::observe::rejections::DETAIL_COMMANDS {
            assert!(
                limits.iter().any(|it| it.name.starts_with(prefix)),
                "{prefix}"
            );
        }
    }

    #[test]
    fn no_two_limits_have_the_same_name() {
        let tables = REGISTRY.iter().flat_map(|entry| entry.limits).copied();
        let mut names = Vec::new();
        for limit in tables.flatten().chain(rayos_base::limits::LIMITS) {
            assert!(!names.contains(&limit.name), "{}", limit.name);
            names.push(limit.name);
        }
    }

    #[test]
    fn log_areas_do_not_overlap() {
        let mut owners = [""; LogArea::PART_COUNT as usize];
        let logs = REGISTRY.iter().flat_map(|entry| entry.logs);
        for area in logs.chain([&LogArea::VOLUMES]) {
            for owner in &mut owners[area.first as usize..][..area.parts as usize] {
                assert_eq!(*owner, "", "and {} want the same part", area.name);
                *owner = area.name;
            }
        }
    }
}

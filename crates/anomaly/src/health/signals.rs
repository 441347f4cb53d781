//! Defines the health signals.

pub const SIGNAL_CATEGORIES: [&str; 10] = [
    "stability",
    "memory",
    "cpu",
    "storage",
    "network",
    "gpu",
    "thermal",
    "power",
    "security",
    "analysis",
];

/// Selects the model weights for a signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModelFamily {
    /// A resource with a hard limit fills up.
    Filling,
    /// A noisy average, such as a latency, gradually gets worse.
    Degrading,
}

macro_rules! signals {
    ($( $signal:ident $name:literal $category:literal $kind:literal $family:expr; )+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Signal { $( $signal, )+ }

        impl Signal {
            pub const ALL: &[Self] = &[$( Self::$signal, )+];

            pub const fn name(self) -> &'static str {
                [$( $name, )+][self as usize]
            }

            pub const fn category(self) -> &'static str {
                [$( $category, )+][self as usize]
            }

            /// The failure that the signal predicts.
            pub const fn kind(self) -> &'static str {
                [$( $kind, )+][self as usize]
            }

            /// Returns the signal's model family. A signal without one warns only when it reaches its limit.
            pub const fn family(self) -> Option<ModelFamily> {
                [$( $family, )+][self as usize]
            }
        }
    };
}

const FILLING: Option<ModelFamily> = Some(ModelFamily::Filling);
const DEGRADING: Option<ModelFamily> = Some(ModelFamily::Degrading);

signals! {
    ContainerMemory "container-memory" "stability" "container crash" FILLING;
    StoreQuota "store-quota" "stability" "exhaustion" FILLING;
    Memory "memory" "memory" "container kill or kernel panic" FILLING;
    CorrectedErrors "corrected-errors" "memory" "memory corruption" None;
    SlowTicks "slow-ticks" "cpu" "overload" None;
    MissedDeadlines "missed-deadlines" "cpu" "overload" None;
    FileSpace "file-space" "storage" "exhaustion" FILLING;
    DiskLatency "disk-latency" "storage" "storage failure" DEGRADING;
    DiskErrors "disk-errors" "storage" "storage failure" DEGRADING;
    DiskQueue "disk-queue" "storage" "overload" DEGRADING;
    DiskStall "disk-stall" "storage" "deadlock" None;
    DiskWear "disk-wear" "storage" "storage failure" None;
    DiskFailing "disk-failing" "storage" "storage failure" None;
    Retransmits "retransmits" "network" "network loss" DEGRADING;
    Connections "connections" "network" "exhaustion" FILLING;
    Link "link" "network" "network loss" None;
    Display "display" "gpu" "gpu failure" None;
    Heat "heat" "thermal" "overheating" FILLING;
    Audit "audit" "security" "security breach" None;
    LateSamples "late-samples" "analysis" "analysis failure" None;
}

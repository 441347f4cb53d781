//! The metrics that the archive keeps, and their units.

named_enum! {
    /// What a series describes.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SubjectKind {
        Node => "node",
        Service => "service",
        Volume => "volume",
        Route => "route",
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum MetricUnit {
        Cores => "cores",
        Bytes => "bytes",
        BytesPerSecond => "bytes_per_s",
        PerSecond => "per_s",
        /// The 99th percentile of each second.
        Latency => "ns",
        Count => "count",
    }
}

impl MetricUnit {
    /// The stored number that stands for 1. A mean of replicas or of rare events is a fraction.
    pub const fn scale(self) -> u64 {
        match self {
            Self::Cores => 10_000,
            Self::PerSecond => 1_000_000,
            Self::Count => 100,
            Self::Bytes | Self::BytesPerSecond | Self::Latency => 1,
        }
    }

    /// Converts a level, or the increase of a counter during `elapsed_ns`.
    pub(super) fn to_stored(self, amount: u64, elapsed_ns: u64) -> u64 {
        let scaled = u128::from(amount) * u128::from(self.scale());
        let elapsed_ns = u128::from(elapsed_ns.max(1));
        let stored = match self {
            Self::Cores => scaled / elapsed_ns,
            Self::BytesPerSecond | Self::PerSecond => scaled * 1_000_000_000 / elapsed_ns,
            Self::Bytes | Self::Latency | Self::Count => scaled,
        };
        u64::try_from(stored).unwrap_or(u64::MAX)
    }
}

/// How the values of several cores, disks, replicas or nodes become one.
#[derive(Clone, Copy)]
enum Aggregation {
    Sum,
    /// For latencies, and for what all nodes report alike.
    Max,
}

macro_rules! metrics {
    ($( $variant:ident $name:literal $kind:ident $unit:ident $aggregation:ident; )+) => {
        named_enum! {
            /// Its position is stored, so a new one goes last. One of a node has the name of its measurement.
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub enum Metric { $( $variant => $name, )+ }
        }

        /// Like `Metric::parse`, but fast enough for every measurement of every sample.
        pub(super) fn metric_named(name: &str) -> Option<Metric> {
            match name {
                $( $name => Some(Metric::$variant), )+
                _ => None,
            }
        }

        const KINDS: &[SubjectKind] = &[$( SubjectKind::$kind ),+];
        const UNITS: &[MetricUnit] = &[$( MetricUnit::$unit ),+];
        const AGGREGATIONS: &[Aggregation] = &[$( Aggregation::$aggregation ),+];
    };
}

metrics! {
    CpuBusy "cpu_busy" Node Cores Sum;
    CpuIdle "cpu_idle" Node Cores Sum;
    MemoryTotal "memory_total_bytes" Node Bytes Sum;
    MemoryFree "memory_free_bytes" Node Bytes Sum;
    HeapUsed "heap_used_bytes" Node Bytes Sum;
    HeapTotal "heap_total_bytes" Node Bytes Sum;
    PoolUsed "pool_used_bytes" Node Bytes Sum;
    PoolSize "pool_size_bytes" Node Bytes Sum;
    TicksSlow "ticks_slow" Node PerSecond Sum;
    InterfaceReceived "interface_received_bytes" Node BytesPerSecond Sum;
    InterfaceSent "interface_sent_bytes" Node BytesPerSecond Sum;
    InterfaceDropped "interface_dropped" Node PerSecond Sum;
    DiskRead "disk_read_bytes" Node BytesPerSecond Sum;
    DiskWritten "disk_written_bytes" Node BytesPerSecond Sum;
    DiskErrors "disk_errors" Node PerSecond Sum;
    DiskLatency "disk_latency" Node Latency Max;
    HttpRequests "http_requests" Node PerSecond Sum;
    RaftTerm "raft_term" Node Count Max;
    RaftLeader "raft_leader" Node Count Max;
    RaftMembers "raft_members" Node Count Max;
    RaftCommits "raft_commit_index" Node PerSecond Max;
    StoreCommands "store_commands" Node PerSecond Sum;
    StoreKeys "store_keys" Node Count Max;
    StoreUsed "store_used_bytes" Node Bytes Max;
    StoreLimit "store_limit_bytes" Node Bytes Max;
    StoreLatency "store_latency" Node Latency Max;
    AlertsActive "alerts_active" Node Count Sum;
    ServiceCpu "service_cpu" Service Cores Sum;
    ServiceMemory "service_memory_bytes" Service Bytes Sum;
    ServiceReady "service_ready" Service Count Sum;
    ServiceRestarts "service_restarts" Service PerSecond Sum;
    ServiceNetwork "service_network_bytes" Service BytesPerSecond Sum;
    VolumeUsed "volume_used_bytes" Volume Bytes Sum;
    VolumeSize "volume_size_bytes" Volume Bytes Sum;
    VolumeRead "volume_read_bytes" Volume BytesPerSecond Sum;
    VolumeWritten "volume_written_bytes" Volume BytesPerSecond Sum;
    RouteRequests "route_requests" Route PerSecond Sum;
    RouteErrors "route_errors" Route PerSecond Sum;
    RouteLatency "route_latency" Route Latency Max;
}

impl Metric {
    pub const fn kind(self) -> SubjectKind {
        KINDS[self as usize]
    }

    pub const fn unit(self) -> MetricUnit {
        UNITS[self as usize]
    }

    pub(super) fn aggregate(self, left: u64, right: u64) -> u64 {
        match AGGREGATIONS[self as usize] {
            Aggregation::Sum => left.saturating_add(right),
            Aggregation::Max => left.max(right),
        }
    }
}

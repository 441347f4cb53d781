//! The targets and their limits.

mod backup;
mod cluster;
mod disk;
mod firmware;
mod guest;
mod http;
mod http2;
mod image;
mod net;
mod node;
mod quic;
mod recover;
mod ssh;
mod store;
mod text;
mod tls;

use crate::Target;

macro_rules! targets {
    ($($name:ident: $heap:literal MiB, $cpu:literal s;)*) => {
        pub const TARGETS: &[Target] = &[$(Target {
            name: stringify!($name),
            harnesses: $name::HARNESSES,
            corpus: include_str!(concat!("../../corpus/", stringify!($name), ".txt")),
            heap_bytes_max: $heap << 20,
            cpu_secs_max: $cpu,
        }),*];
    };
}

// The limits include what a harness sets up, such as the network stack or the replicas of the store.
targets! {
    backup: 64 MiB, 2.0 s;
    cluster: 8 MiB, 1.0 s;
    disk: 2 MiB, 1.0 s;
    firmware: 1 MiB, 1.0 s;
    guest: 16 MiB, 1.0 s;
    http: 4 MiB, 1.0 s;
    http2: 8 MiB, 1.0 s;
    image: 32 MiB, 1.0 s;
    net: 64 MiB, 2.0 s;
    node: 128 MiB, 20.0 s;
    quic: 8 MiB, 1.0 s;
    recover: 192 MiB, 20.0 s;
    ssh: 4 MiB, 2.0 s;
    store: 128 MiB, 20.0 s;
    text: 2 MiB, 1.0 s;
    tls: 2 MiB, 2.0 s;
}

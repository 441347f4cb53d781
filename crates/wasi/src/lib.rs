//! WASI: the host functions for WebAssembly programs.
//!
//! The module `preview2` serves components, on Wasmtime. Preview 1, for modules, is independent of the engine:
//! each function in [`IMPORTS`] takes the program's [`WasiContext`], its memory and the [`WasiArguments`],
//! and returns a [`WasiResult`]. A function that blocks returns [`WasiStop::Blocked`] and is called again.
//!
//! # Example
//!
//! Write to standard output:
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_wasi::{IMPORTS, WasiArguments, WasiConfig, WasiContext};
//!
//! let mut context = WasiContext::new(WasiConfig {
//!     arguments: vec![],
//!     environment: vec![],
//!     ports: 0,
//!     file_bytes: 0,
//!     mounts: vec![],
//!     seed: [7; 32],
//!     clock: Box::new(|| Instant::ZERO),
//!     wall: Default::default(),
//! });
//! let mut memory = *b"\x08\0\0\0\x03\0\0\0hi\n"; // One iovec: 3 bytes at address 8.
//! let arguments = WasiArguments::new([1, 0, 1, 0].into_iter()); // fd, iovs, iovs_len, nwritten
//! let fd_write = IMPORTS.iter().find(|import| import.name == "fd_write").unwrap().function;
//! fd_write(&mut context, &mut memory, &arguments).unwrap();
//! assert_eq!(context.output.front_slice(), b"hi\n");
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod connections;
mod context;
mod descriptor;
mod errno;
mod files;
mod filesystem;
mod guest;
mod mounts;
mod names;
mod path;
mod poll;
#[cfg(feature = "preview2")]
pub mod preview2;
mod process;
mod resp;
mod sockets;
mod streams;
pub mod transit;
mod tree;
pub mod volume;

pub use connections::{DialState, HostLookup, QueueOrder, WasiConnection, WasiConnections};
pub use context::{SavedWasiContext, StoreAccess};
pub use context::{SliceOutcome, WasiConfig, WasiContext, WasiResult, WasiStop};
pub use descriptor::DescriptorTable;
pub use errno::Errno;
pub use mounts::{Mount, MountTable};
pub use resp::ReplyDecoder;
pub use tree::{FileTree, InodeContent, InodeId};

use guest::{GuestMemory, GuestSlice, Parameter};

/// The heap that the arguments of one call of a component may take. Lists can overlap, so its memory is no bound.
pub const ARGUMENT_BYTES_MAX: usize = 4 << 20;
const ARGUMENTS_MAX: usize = 9;

/// The raw arguments of a host call.
#[derive(Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct WasiArguments([u64; ARGUMENTS_MAX]);

impl WasiArguments {
    pub fn new(values: impl Iterator<Item = u64>) -> Self {
        let mut arguments = Self::default();
        let slots = arguments.0.iter_mut().zip(values);
        slots.for_each(|(slot, value)| *slot = value);
        arguments
    }
}

pub type HostFunction = fn(&mut WasiContext, &mut [u8], &WasiArguments) -> WasiResult;

/// A host function. `arguments` has a letter per parameter: `i` for 32 bits, `I` for 64. All functions except
/// `proc_exit` return an errno.
pub struct WasiImport {
    pub name: &'static str,
    pub arguments: &'static str,
    pub function: HostFunction,
}

pub const PROC_EXIT: &str = "proc_exit";

/// The letters in [`WasiImport::arguments`] for a parameter type.
macro_rules! letters {
    (u32) => {
        "i"
    };
    (u64) => {
        "I"
    };
    (GuestSlice) => {
        "ii"
    };
}

/// Makes a [`HostFunction`] that calls `$function` with typed arguments. Without a function, the call is not supported.
macro_rules! host_function {
    (($($type:ident),*)) => {
        |_, _, _| Err(Errno::NotSupported.into())
    };
    (() $function:path) => {
        |wasi, memory, _| $function(wasi, &mut GuestMemory::new(memory))
    };
    (($($type:ident),+) $function:path) => {
        |wasi, memory, arguments| {
            let mut raw = arguments.0.iter();
            $function(wasi, &mut GuestMemory::new(memory), $($type::take(&mut raw)),+)
        }
    };
}

macro_rules! imports {
    ($($name:literal ($($type:ident),*) $(=> $function:path)?;)*) => {
        &[$(WasiImport {
            name: $name,
            arguments: concat!($(letters!($type)),*),
            function: host_function!(($($type),*) $($function)?),
        }),*]
    };
}

/// All host functions, each with the module from which programs import it.
pub fn imports() -> impl Iterator<Item = (&'static str, &'static WasiImport)> {
    IMPORTS.iter().flat_map(|import| {
        let old = SNAPSHOT_0.iter().find(|it| it.name == import.name);
        [
            ("wasi_snapshot_preview1", import),
            ("wasi_unstable", old.unwrap_or(import)),
        ]
    })
}

/// The functions that differ in the predecessor of preview 1.
const SNAPSHOT_0: &[WasiImport] = imports! {
    "fd_filestat_get" (u32, u32) => files::fd_filestat_get::<0>;
    "fd_seek" (u32, u64, u32, u32) => files::fd_seek::<0>;
    "path_filestat_get" (u32, u32, GuestSlice, u32) => names::path_filestat_get::<0>;
    "poll_oneoff" (u32, u32, u32, u32) => poll::poll_oneoff::<0>;
};

/// The functions of preview 1. A parameter whose name ends in `_out` is the address at which a result is stored.
pub const IMPORTS: &[WasiImport] = imports! {
    "args_get" (u32, u32) => process::args_get;
    "args_sizes_get" (u32, u32) => process::args_sizes_get;
    "environ_get" (u32, u32) => process::environ_get;
    "environ_sizes_get" (u32, u32) => process::environ_sizes_get;
    "clock_res_get" (u32, u32) => process::clock_res_get;
    "clock_time_get" (u32, u64, u32) => process::clock_time_get;
    "fd_advise" (u32, u64, u64, u32) => files::fd_advise;
    "fd_allocate" (u32, u64, u64) => files::fd_allocate;
    "fd_close" (u32) => files::fd_close;
    "fd_datasync" (u32) => files::fd_sync;
    "fd_fdstat_get" (u32, u32) => files::fd_fdstat_get;
    "fd_fdstat_set_flags" (u32, u32) => files::fd_fdstat_set_flags;
    "fd_fdstat_set_rights" (u32, u64, u64);
    "fd_filestat_get" (u32, u32) => files::fd_filestat_get::<1>;
    "fd_filestat_set_size" (u32, u64) => files::fd_filestat_set_size;
    "fd_filestat_set_times" (u32, u64, u64, u32) => files::fd_filestat_set_times;
    "fd_pread" (u32, GuestSlice, u64, u32) => files::fd_pread;
    "fd_prestat_get" (u32, u32) => files::fd_prestat_get;
    "fd_prestat_dir_name" (u32, GuestSlice) => files::fd_prestat_dir_name;
    "fd_pwrite" (u32, GuestSlice, u64, u32) => files::fd_pwrite;
    "fd_read" (u32, GuestSlice, u32) => streams::fd_read;
    "fd_readdir" (u32, GuestSlice, u64, u32) => files::fd_readdir;
    "fd_renumber" (u32, u32) => files::fd_renumber;
    "fd_seek" (u32, u64, u32, u32) => files::fd_seek::<1>;
    "fd_sync" (u32) => files::fd_sync;
    "fd_tell" (u32, u32) => files::fd_tell;
    "fd_write" (u32, GuestSlice, u32) => streams::fd_write;
    "path_create_directory" (u32, GuestSlice) => names::path_create_directory;
    "path_filestat_get" (u32, u32, GuestSlice, u32) => names::path_filestat_get::<1>;
    "path_filestat_set_times" (u32, u32, GuestSlice, u64, u64, u32) => names::path_filestat_set_times;
    "path_link" (u32, u32, GuestSlice, u32, GuestSlice) => names::path_link;
    "path_open" (u32, u32, GuestSlice, u32, u64, u64, u32, u32) => names::path_open;
    "path_readlink" (u32, GuestSlice, GuestSlice, u32) => names::path_readlink;
    "path_remove_directory" (u32, GuestSlice) => names::path_remove_directory;
    "path_rename" (u32, GuestSlice, u32, GuestSlice) => names::path_rename;
    "path_symlink" (GuestSlice, u32, GuestSlice) => names::path_symlink;
    "path_unlink_file" (u32, GuestSlice) => names::path_unlink_file;
    "poll_oneoff" (u32, u32, u32, u32) => poll::poll_oneoff::<1>;
    "proc_exit" (u32) => process::proc_exit;
    "proc_raise" (u32);
    "random_get" (GuestSlice) => process::random_get;
    "sched_yield" () => process::sched_yield;
    "sock_accept" (u32, u32, u32) => streams::sock_accept;
    "sock_recv" (u32, GuestSlice, u32, u32, u32) => streams::sock_recv;
    "sock_send" (u32, GuestSlice, u32, u32) => streams::sock_send;
    "sock_shutdown" (u32, u32) => streams::sock_shutdown;
    "sock_open" (u32, u32, u32) => sockets::sock_open;
    "sock_connect" (u32, u32, u32) => sockets::sock_connect;
    "sock_getaddrinfo" (GuestSlice, GuestSlice, u32, u32, u32, u32) => sockets::sock_getaddrinfo;
    "sock_getsockopt" (u32, u32, u32, u32, u32) => sockets::sock_getsockopt;
    "sock_setsockopt" (u32, u32, u32, u32, u32);
    "sock_getlocaladdr" (u32, u32, u32, u32);
    "sock_getpeeraddr" (u32, u32, u32, u32);
};

//! WASI: the host functions for WebAssembly programs.
//!
//! The module `preview2` serves components, on Wasmtime. Preview 1, for modules, is independent of the engine:
//! each function in [`IMPORTS`] takes the program's [`WasiContext`] and a [`HostCall`],
//! and returns a [`WasiResult`]. A function that blocks returns [`WasiStop::Blocked`] and is called again.
//!
//! # Example
//!
//! Write to standard output:
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_wasi::{HostCall, IMPORTS, WasiArguments, WasiConfig, WasiContext};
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
//! fd_write(&mut context, &mut HostCall::new(&mut memory, &arguments)).unwrap();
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
pub use guest::HostCall;
pub use mounts::{Mount, MountTable};
pub use resp::ReplyDecoder;
pub use tree::{FileTree, InodeContent, InodeId};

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

pub type HostFunction = fn(&mut WasiContext, &mut HostCall) -> WasiResult;

/// A host function. `arguments` has a letter per parameter: `i` for 32 bits, `I` for 64. All functions except
/// `proc_exit` return an errno.
pub struct WasiImport {
    pub name: &'static str,
    pub arguments: &'static str,
    pub function: HostFunction,
}

pub const PROC_EXIT: &str = "proc_exit";

macro_rules! imports {
    ($($name:literal $arguments:literal $function:path;)*) => {
        &[$(WasiImport { name: $name, arguments: $arguments, function: $function }),*]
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
    "fd_filestat_get" "ii" files::fd_filestat_get::<0>;
    "fd_seek" "iIii" files::fd_seek::<0>;
    "path_filestat_get" "iiiii" names::path_filestat_get::<0>;
    "poll_oneoff" "iiii" poll::poll_oneoff::<0>;
};

pub const IMPORTS: &[WasiImport] = imports! {
    "args_get" "ii" process::args_get;
    "args_sizes_get" "ii" process::args_sizes_get;
    "environ_get" "ii" process::environ_get;
    "environ_sizes_get" "ii" process::environ_sizes_get;
    "clock_res_get" "ii" process::clock_res_get;
    "clock_time_get" "iIi" process::clock_time_get;
    "fd_advise" "iIIi" files::fd_advise;
    "fd_allocate" "iII" files::fd_allocate;
    "fd_close" "i" files::fd_close;
    "fd_datasync" "i" files::fd_sync;
    "fd_fdstat_get" "ii" files::fd_fdstat_get;
    "fd_fdstat_set_flags" "ii" files::fd_fdstat_set_flags;
    "fd_fdstat_set_rights" "iII" process::not_supported;
    "fd_filestat_get" "ii" files::fd_filestat_get::<1>;
    "fd_filestat_set_size" "iI" files::fd_filestat_set_size;
    "fd_filestat_set_times" "iIIi" files::fd_filestat_set_times;
    "fd_pread" "iiiIi" files::fd_pread;
    "fd_prestat_get" "ii" files::fd_prestat_get;
    "fd_prestat_dir_name" "iii" files::fd_prestat_dir_name;
    "fd_pwrite" "iiiIi" files::fd_pwrite;
    "fd_read" "iiii" streams::fd_read;
    "fd_readdir" "iiiIi" files::fd_readdir;
    "fd_renumber" "ii" files::fd_renumber;
    "fd_seek" "iIii" files::fd_seek::<1>;
    "fd_sync" "i" files::fd_sync;
    "fd_tell" "ii" files::fd_tell;
    "fd_write" "iiii" streams::fd_write;
    "path_create_directory" "iii" names::path_create_directory;
    "path_filestat_get" "iiiii" names::path_filestat_get::<1>;
    "path_filestat_set_times" "iiiiIIi" names::path_filestat_set_times;
    "path_link" "iiiiiii" names::path_link;
    "path_open" "iiiiiIIii" names::path_open;
    "path_readlink" "iiiiii" names::path_readlink;
    "path_remove_directory" "iii" names::path_remove_directory;
    "path_rename" "iiiiii" names::path_rename;
    "path_symlink" "iiiii" names::path_symlink;
    "path_unlink_file" "iii" names::path_unlink_file;
    "poll_oneoff" "iiii" poll::poll_oneoff::<1>;
    "proc_exit" "i" process::proc_exit;
    "proc_raise" "i" process::not_supported;
    "random_get" "ii" process::random_get;
    "sched_yield" "" process::sched_yield;
    "sock_accept" "iii" streams::sock_accept;
    "sock_recv" "iiiiii" streams::sock_recv;
    "sock_send" "iiiii" streams::sock_send;
    "sock_shutdown" "ii" streams::sock_shutdown;
    "sock_open" "iii" sockets::sock_open;
    "sock_connect" "iii" sockets::sock_connect;
    "sock_getaddrinfo" "iiiiiiii" sockets::sock_getaddrinfo;
    "sock_getsockopt" "iiiii" sockets::sock_getsockopt;
    "sock_setsockopt" "iiiii" process::not_supported;
    "sock_getlocaladdr" "iiii" process::not_supported;
    "sock_getpeeraddr" "iiii" process::not_supported;
};

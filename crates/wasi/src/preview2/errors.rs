//! The error codes of `wasi:filesystem` and `wasi:sockets`.

use super::bindings::wasi::filesystem::types::ErrorCode as FileCode;
use super::bindings::wasi::sockets::network::ErrorCode as SocketCode;
use crate::{Errno, WasiStop};
use wasmtime::component::ResourceTableError;
use wasmtime::{Error, Result};

/// An error code for the program, or else a trap.
pub struct CallError<Code>(pub Result<Code>);

pub type FileError = CallError<FileCode>;
pub type SocketError = CallError<SocketCode>;
pub type FileResult<T = ()> = Result<T, FileError>;
pub type SocketResult<T = ()> = Result<T, SocketError>;

impl<Code> From<Error> for CallError<Code> {
    fn from(error: Error) -> Self {
        Self(Err(error))
    }
}

impl<Code> From<ResourceTableError> for CallError<Code> {
    fn from(error: ResourceTableError) -> Self {
        Self(Err(error.into()))
    }
}

impl From<SocketCode> for SocketError {
    fn from(code: SocketCode) -> Self {
        Self(Ok(code))
    }
}

impl From<WasiStop> for SocketError {
    fn from(stop: WasiStop) -> Self {
        Self(Ok(match stop {
            WasiStop::Blocked(_) => SocketCode::WouldBlock,
            WasiStop::Failed(Errno::Access) => SocketCode::AccessDenied,
            WasiStop::Failed(Errno::ConnectionRefused) => SocketCode::ConnectionRefused,
            WasiStop::Failed(Errno::NetworkUnreachable) => SocketCode::RemoteUnreachable,
            WasiStop::Failed(Errno::NoEntry) => SocketCode::NameUnresolvable,
            WasiStop::Failed(Errno::TooManyOpen) => SocketCode::NewSocketLimit,
            _ => SocketCode::Unknown,
        }))
    }
}

impl From<Errno> for FileError {
    fn from(errno: Errno) -> Self {
        Self(Ok(match errno {
            Errno::Access => FileCode::Access,
            Errno::BadDescriptor => FileCode::BadDescriptor,
            Errno::CrossDevice => FileCode::CrossDevice,
            Errno::Exists => FileCode::Exist,
            Errno::FileTooBig => FileCode::FileTooLarge,
            Errno::IllegalBytes => FileCode::IllegalByteSequence,
            Errno::Invalid => FileCode::Invalid,
            Errno::IsDirectory => FileCode::IsDirectory,
            Errno::Loop => FileCode::Loop,
            Errno::NameTooLong => FileCode::NameTooLong,
            Errno::NoEntry => FileCode::NoEntry,
            Errno::NoSpace => FileCode::InsufficientSpace,
            Errno::NotDirectory => FileCode::NotDirectory,
            Errno::NotEmpty => FileCode::NotEmpty,
            Errno::NotPermitted => FileCode::NotPermitted,
            Errno::NotSupported => FileCode::Unsupported,
            // The interface has no `EMFILE`.
            Errno::TooManyOpen => FileCode::InsufficientMemory,
            _ => FileCode::Io,
        }))
    }
}

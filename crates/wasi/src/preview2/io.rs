//! `wasi:io`: streams and polling.
//!
//! Limits: a call moves at most `CHUNK_BYTES_MAX`, and polls at most `POLLABLES_MAX`.

use super::bindings::wasi::http::types::ErrorCode;
use super::bindings::wasi::io::{error, poll, streams};
use super::host::Host;
use crate::{Errno, WasiContext, WasiResult, WasiStop};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::time::Instant;
use wasmtime::component::{HasSelf, Linker, Resource, ResourceTable, ResourceTableError};
use wasmtime::{Error, Result};

pub const CHUNK_BYTES_MAX: usize = crate::volume::TRANSFER_BYTES_MAX;
const POLLABLES_MAX: usize = 1024;

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    error::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    poll::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)?;
    streams::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)
}

/// A resource that a program can wait for.
pub trait Ready: Send + 'static {
    /// Returns [`WasiStop::Blocked`] while an operation would neither make progress nor fail.
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult;
}

pub trait InputStream: Ready {
    /// Returns what is available now, which may be nothing.
    fn read(&mut self, wasi: &mut WasiContext, bytes_max: usize) -> StreamResult<Vec<u8>>;
}

/// A stream has no buffer of its own, so there is nothing to flush.
pub trait OutputStream: Ready {
    /// How many bytes `write` would take now.
    fn capacity(&mut self, wasi: &mut WasiContext) -> StreamResult<usize>;
    /// Writes all `bytes`, which do not exceed the capacity.
    fn write(&mut self, wasi: &mut WasiContext, bytes: &[u8]) -> StreamResult<()>;
}

pub type DynInputStream = Box<dyn InputStream>;
pub type DynOutputStream = Box<dyn OutputStream>;

impl<T: Ready + ?Sized> Ready for Box<T> {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        (**self).ready(wasi)
    }
}

pub struct IoError(pub Errno, pub Option<ErrorCode>);

pub enum StreamError {
    Closed,
    /// As in POSIX, a file is always ready, and its calls wait for the disk.
    Blocked,
    Failed(Errno),
    Http(ErrorCode),
    Trap(Error),
}

pub type StreamResult<T> = Result<T, StreamError>;

impl From<Errno> for StreamError {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

impl From<WasiStop> for StreamError {
    fn from(stop: WasiStop) -> Self {
        match stop {
            WasiStop::Failed(errno) => Self::Failed(errno),
            _ => Self::Blocked,
        }
    }
}

impl From<Error> for StreamError {
    fn from(error: Error) -> Self {
        Self::Trap(error)
    }
}

impl From<ResourceTableError> for StreamError {
    fn from(error: ResourceTableError) -> Self {
        Self::Trap(error.into())
    }
}

#[derive(Clone, Copy)]
pub enum Pollable {
    /// A time of the node's clock.
    Deadline(Instant),
    /// A resource's index, and its [`Ready::ready`].
    Resource(
        u32,
        fn(u32, &mut ResourceTable, &mut WasiContext) -> WasiResult,
    ),
}

impl Pollable {
    fn of<T: Ready>(resource: &Resource<T>) -> Self {
        Self::Resource(resource.rep(), |index, table, wasi| {
            let resource = table.get_mut(&Resource::<T>::new_borrow(index));
            resource.map_or(Ok(()), |resource| resource.ready(wasi))
        })
    }

    /// If not ready, returns the time at which to check again at the latest.
    fn check(
        self,
        table: &mut ResourceTable,
        wasi: &mut WasiContext,
    ) -> Result<(), Option<Instant>> {
        match self {
            Self::Deadline(deadline) if wasi.now() < deadline => Err(Some(deadline)),
            Self::Deadline(_) => Ok(()),
            Self::Resource(index, ready) => match ready(index, table, wasi) {
                Err(WasiStop::Blocked(until)) => Err(until),
                _ => Ok(()),
            },
        }
    }
}

impl Host {
    pub fn subscribe_to<T: Ready>(&mut self, resource: &Resource<T>) -> Result<Resource<Pollable>> {
        Ok(self.table.push_child(Pollable::of(resource), resource)?)
    }

    pub fn delete<T: 'static>(&mut self, resource: Resource<T>) -> Result<()> {
        Ok(self.table.delete(resource).map(drop)?)
    }

    fn wait(&mut self, pollable: Pollable) -> Result<()> {
        self.block_on(|table, wasi| pollable.check(table, wasi).map_err(WasiStop::Blocked))
            .map(drop)
    }

    fn transfer<T>(
        &mut self,
        mut f: impl FnMut(&mut ResourceTable, &mut WasiContext) -> StreamResult<T>,
    ) -> StreamResult<T> {
        self.block_on(|table, wasi| match f(table, wasi) {
            Err(StreamError::Blocked) => Err(WasiStop::Blocked(None)),
            result => Ok(result),
        })??
    }

    fn try_read(&mut self, stream: &Input, length: u64) -> StreamResult<Vec<u8>> {
        let length = CHUNK_BYTES_MAX.min(length as usize);
        self.transfer(|table, wasi| table.get_mut(stream)?.read(wasi, length))
    }

    fn capacity(&mut self, stream: &Output) -> StreamResult<usize> {
        let capacity = self.with(|table, wasi| table.get_mut(stream)?.capacity(wasi))?;
        Ok(capacity?.min(CHUNK_BYTES_MAX))
    }

    /// Blocks if the bytes do not fit. That happens even within the permit, when instances share standard output.
    fn write_all(&mut self, stream: &Output, mut bytes: &[u8]) -> StreamResult<()> {
        loop {
            let (chunk, rest) = bytes.split_at(self.capacity(stream)?.min(bytes.len()));
            if !chunk.is_empty() {
                self.transfer(|table, wasi| table.get_mut(stream)?.write(wasi, chunk))?;
            }
            if rest.is_empty() {
                return Ok(());
            }
            bytes = rest;
            self.wait(Pollable::of(stream))?;
        }
    }
}

type Input = Resource<DynInputStream>;
type Output = Resource<DynOutputStream>;

impl error::Host for Host {}

impl error::HostError for Host {
    fn to_debug_string(&mut self, error: Resource<IoError>) -> Result<String> {
        Ok(match self.table.get(&error)? {
            IoError(_, Some(code)) => format!("{code:?}"),
            IoError(errno, None) => format!("{errno:?}"),
        })
    }

    fn drop(&mut self, error: Resource<IoError>) -> Result<()> {
        self.delete(error)
    }
}

impl poll::Host for Host {
    fn poll(&mut self, list: Vec<Resource<Pollable>>) -> Result<Vec<u32>> {
        if !(1..=POLLABLES_MAX).contains(&list.len()) {
            return Err(Error::msg(format!(
                "poll takes 1 to {POLLABLES_MAX} pollables"
            )));
        }
        let pollables = list.iter().map(|it| self.table.get(it).copied());
        let pollables = pollables.collect::<Result<Vec<_>, _>>()?;
        let ready = self.block_on(|table, wasi| {
            let mut ready = Vec::new();
            let mut until = None;
            for (index, pollable) in (0..).zip(&pollables) {
                match pollable.check(table, wasi) {
                    Ok(()) => ready.push(index),
                    Err(deadline) => until = deadline.into_iter().chain(until).min(),
                }
            }
            if ready.is_empty() {
                Err(WasiStop::Blocked(until))
            } else {
                Ok(ready)
            }
        });
        Ok(ready?.unwrap_or_default())
    }
}

impl poll::HostPollable for Host {
    fn ready(&mut self, pollable: Resource<Pollable>) -> Result<bool> {
        let pollable = *self.table.get(&pollable)?;
        self.with(|table, wasi| pollable.check(table, wasi).is_ok())
    }

    fn block(&mut self, pollable: Resource<Pollable>) -> Result<()> {
        self.wait(*self.table.get(&pollable)?)
    }

    fn drop(&mut self, pollable: Resource<Pollable>) -> Result<()> {
        self.delete(pollable)
    }
}

impl streams::Host for Host {
    fn convert_stream_error(&mut self, error: StreamError) -> Result<streams::StreamError> {
        match error {
            StreamError::Closed => Ok(streams::StreamError::Closed),
            StreamError::Blocked => self.convert_stream_error(Errno::Again.into()),
            StreamError::Failed(errno) => Ok(streams::StreamError::LastOperationFailed(
                self.table.push(IoError(errno, None))?,
            )),
            StreamError::Http(code) => Ok(streams::StreamError::LastOperationFailed(
                self.table.push(IoError(Errno::Io, Some(code)))?,
            )),
            StreamError::Trap(error) => Err(error),
        }
    }
}

impl streams::HostInputStream for Host {
    fn read(&mut self, stream: Input, length: u64) -> StreamResult<Vec<u8>> {
        self.try_read(&stream, length)
    }

    fn blocking_read(&mut self, stream: Input, length: u64) -> StreamResult<Vec<u8>> {
        loop {
            let bytes = self.try_read(&stream, length)?;
            if !bytes.is_empty() || length == 0 {
                return Ok(bytes);
            }
            self.wait(Pollable::of(&stream))?;
        }
    }

    fn skip(&mut self, stream: Input, length: u64) -> StreamResult<u64> {
        Ok(self.try_read(&stream, length)?.len() as u64)
    }

    fn blocking_skip(&mut self, stream: Input, length: u64) -> StreamResult<u64> {
        Ok(self.blocking_read(stream, length)?.len() as u64)
    }

    fn subscribe(&mut self, stream: Input) -> Result<Resource<Pollable>> {
        self.subscribe_to(&stream)
    }

    fn drop(&mut self, stream: Input) -> Result<()> {
        self.delete(stream)
    }
}

impl streams::HostOutputStream for Host {
    fn check_write(&mut self, stream: Output) -> StreamResult<u64> {
        Ok(self.capacity(&stream)? as u64)
    }

    fn write(&mut self, stream: Output, bytes: Vec<u8>) -> StreamResult<()> {
        // A blocked write keeps its bytes on the heap. Up to a permit's worth is free.
        let _memory = self
            .budget
            .reserve(bytes.len().saturating_sub(CHUNK_BYTES_MAX))?;
        self.write_all(&stream, &bytes)
    }

    fn blocking_write_and_flush(&mut self, stream: Output, bytes: Vec<u8>) -> StreamResult<()> {
        self.write(stream, bytes)
    }

    fn flush(&mut self, stream: Output) -> StreamResult<()> {
        self.capacity(&stream).map(drop)
    }

    fn blocking_flush(&mut self, stream: Output) -> StreamResult<()> {
        self.wait(Pollable::of(&stream))?;
        self.flush(stream)
    }

    fn subscribe(&mut self, stream: Output) -> Result<Resource<Pollable>> {
        self.subscribe_to(&stream)
    }

    fn write_zeroes(&mut self, stream: Output, length: u64) -> StreamResult<()> {
        if length > CHUNK_BYTES_MAX as u64 {
            return Err(Error::msg("write-zeroes exceeds the permit of check-write").into());
        }
        self.write_all(&stream, &vec![0; length as usize])
    }

    fn blocking_write_zeroes_and_flush(&mut self, stream: Output, length: u64) -> StreamResult<()> {
        self.write_zeroes(stream, length)
    }

    fn splice(&mut self, stream: Output, source: Input, length: u64) -> StreamResult<u64> {
        let length = length.min(self.capacity(&stream)? as u64);
        let bytes = self.try_read(&source, length)?;
        self.write_all(&stream, &bytes)?;
        Ok(bytes.len() as u64)
    }

    fn blocking_splice(&mut self, stream: Output, source: Input, length: u64) -> StreamResult<u64> {
        self.wait(Pollable::of(&stream))?;
        self.wait(Pollable::of(&source))?;
        self.splice(stream, source, length)
    }

    fn drop(&mut self, stream: Output) -> Result<()> {
        self.delete(stream)
    }
}

//! The connection of a TCP socket, and its two streams.

use super::budget::{MemoryBudget, Reservation};
use super::cli::ready_if;
use super::host::OwnedFd;
use super::io::{DynInputStream, DynOutputStream, InputStream, OutputStream};
use super::io::{Ready, StreamError, StreamResult};
use crate::{Errno, WasiConnection, WasiContext, WasiResult};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use spin::Mutex;
use wasmtime::Result;
use wasmtime::component::{Resource, ResourceTable};

pub enum Connection {
    Kernel(Arc<OwnedFd>),
    /// One end of a connection within the instance. Python's `asyncio` cannot start without such a pair.
    Private(Arc<SocketPair>, usize),
}

pub struct SocketPair {
    ends: [Mutex<Box<WasiConnection>>; 2],
    _memory: Reservation,
}

pub type Streams = (Resource<DynInputStream>, Resource<DynOutputStream>);

impl Connection {
    pub fn pair(budget: &Arc<MemoryBudget>) -> Result<[Self; 2]> {
        let pair = Arc::new(SocketPair {
            _memory: budget.reserve(2 * size_of::<WasiConnection>())?,
            ends: Default::default(),
        });
        Ok([0, 1].map(|end| Self::Private(pair.clone(), end)))
    }

    pub fn finish_connect(&self, wasi: &mut WasiContext) -> WasiResult {
        match self {
            Self::Kernel(fd) => wasi.finish_connect(fd.number),
            Self::Private(..) => Ok(()),
        }
    }

    pub fn streams(self: &Arc<Self>, table: &mut ResourceTable) -> Result<Streams> {
        let input: DynInputStream = Box::new(Reader(self.clone()));
        let output: DynOutputStream = Box::new(Writer(self.clone()));
        Ok((table.push(input)?, table.push(output)?))
    }

    pub fn with<T>(
        &self,
        wasi: &mut WasiContext,
        f: impl FnOnce(&mut WasiConnection) -> T,
    ) -> Result<T, Errno> {
        match self {
            Self::Kernel(fd) => wasi.connection(fd.number).map(f),
            Self::Private(pair, end) => {
                let mut own = pair.ends[*end].lock();
                let mut peer = pair.ends[1 - end].lock();
                while let count @ 1.. = own.received.push_partial(peer.sent.front_slice()) {
                    peer.sent.skip(count);
                }
                own.is_ended |= peer.is_finished;
                own.is_broken = Arc::strong_count(pair) == 1;
                // Make room at once: a poll may not look at this end again after it has looked at the peer.
                while let count @ 1.. = peer.received.push_partial(own.sent.front_slice()) {
                    own.sent.skip(count);
                }
                Ok(f(&mut own))
            }
        }
    }
}

struct Reader(Arc<Connection>);

impl Ready for Reader {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        ready_if(self.0.with(wasi, |it| it.is_readable())?)
    }
}

impl InputStream for Reader {
    fn read(&mut self, wasi: &mut WasiContext, bytes_max: usize) -> StreamResult<Vec<u8>> {
        self.0.with(wasi, |connection| {
            if connection.is_readable() && connection.received.is_empty() {
                return Err(StreamError::Closed);
            }
            let mut bytes = vec![0; bytes_max.min(connection.received.len())];
            connection.read(&mut bytes);
            Ok(bytes)
        })?
    }
}

struct Writer(Arc<Connection>);

impl Ready for Writer {
    fn ready(&mut self, wasi: &mut WasiContext) -> WasiResult {
        ready_if(!matches!(self.capacity(wasi), Ok(0)))
    }
}

impl OutputStream for Writer {
    fn capacity(&mut self, wasi: &mut WasiContext) -> StreamResult<usize> {
        self.0.with(wasi, |it| {
            if it.is_broken || it.is_finished {
                Err(StreamError::Closed)
            } else {
                Ok(it.sent.free_space())
            }
        })?
    }

    fn write(&mut self, wasi: &mut WasiContext, bytes: &[u8]) -> StreamResult<()> {
        self.0.with(wasi, |it| it.sent.push_partial(bytes))?;
        Ok(())
    }
}

//! A Redis client of the node's store, with the container's credential.
//!
//! Limits: `CONNECTIONS_MAX`, `REQUEST_BYTES_MAX`, `TIMEOUT`. Requests and replies count against the container's memory.
//! Invariant: an idle connection is logged in, and has no reply outstanding.

use super::budget::Reservation;
use super::host::{Host, OwnedFd};
use crate::{Errno, ReplyDecoder, StoreAccess, WasiContext, WasiResult, WasiStop};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use rayos_base::heap::can_allocate;
use rayos_base::time::{Duration, Instant};
use wasmtime::component::{ComponentType, Lower};

/// Leaves slots for probes and other backends when the program has all its clients.
const CONNECTIONS_MAX: usize = 4;
/// The store accepts no longer command.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The heap that an argument or a value takes beside its bytes.
const ELEMENT_BYTES: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(15);
/// Nothing wakes an instance when another one frees a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
pub const INVALID_REPLY: &str = "unexpected reply from the store";

#[derive(ComponentType, Lower)]
#[component(variant)]
pub enum StoreError {
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

impl<T: core::fmt::Display> From<T> for StoreError {
    fn from(error: T) -> Self {
        Self::Other(error.to_string())
    }
}

pub type StoreResult<T> = Result<T, StoreError>;
pub type Value = Option<Vec<u8>>;

/// The connections that the instances of a container share.
#[derive(Default)]
pub struct StorePool {
    /// An instance owns the connection that it uses, so that one is closed if the instance is cancelled.
    open: Vec<Weak<OwnedFd>>,
    idle: Vec<Arc<OwnedFd>>,
}

#[derive(Default)]
pub struct Request {
    count: usize,
    encoded: Vec<u8>,
}

impl Request {
    pub fn new(command: &str) -> Self {
        Self::default().argument(command)
    }

    pub fn argument(self, bytes: impl AsRef<[u8]>) -> Self {
        self.key("", bytes)
    }

    /// Stops growing beyond the limit; such a request is never sent.
    pub fn key(mut self, prefix: &str, key: impl AsRef<[u8]>) -> Self {
        if self.encoded.len() <= REQUEST_BYTES_MAX {
            let head = format!("${}\r\n{prefix}", prefix.len() + key.as_ref().len());
            self.encoded
                .extend([head.as_bytes(), key.as_ref(), b"\r\n"].concat());
            self.count += 1;
        }
        self
    }
}

impl Host {
    pub fn store_access(&mut self) -> StoreResult<Arc<StoreAccess>> {
        let access = self.with(|_, wasi| wasi.store.clone())?;
        access.ok_or(StoreError::NoSuchStore)
    }

    /// Sends a command once, and returns the values of its reply.
    pub fn query(&mut self, request: Request) -> StoreResult<Vec<Value>> {
        if request.encoded.len() > REQUEST_BYTES_MAX {
            return Err("the keys and values of one call exceed 1 MiB".into());
        }
        self.result_memory = None;
        // The caller still has the arguments.
        let bytes = 2 * request.encoded.len() + request.count * ELEMENT_BYTES;
        let mut memory = self.budget.reserve(bytes)?;
        let deadline = self.with(|_, wasi| wasi.now() + TIMEOUT)?;
        let (fd, is_new) = self.take_connection(deadline)?;
        if is_new {
            let access = self.store_access()?;
            self.wait_for_store(deadline, |wasi| wasi.connect(fd.number, access.endpoint))?;
            let login = Request::new("AUTH").argument(&access.user);
            let login = login.argument(&access.password);
            values(self.round_trip(fd.number, login, deadline, &mut memory)?)?;
        }
        let reply = self.round_trip(fd.number, request, deadline, &mut memory)?;
        self.store_pool.lock().idle.push(fd);
        self.result_memory = Some(memory);
        values(reply)
    }

    /// Also returns whether the socket is new.
    fn take_connection(&mut self, deadline: Instant) -> StoreResult<(Arc<OwnedFd>, bool)> {
        let pool = self.store_pool.clone();
        let closed = self.closed.clone();
        self.wait_for_store(deadline, |wasi| {
            let mut pool = pool.lock();
            while let Some(fd) = pool.idle.pop() {
                // It is readable if the store has closed it.
                if !wasi.connection(fd.number)?.is_readable() {
                    return Ok((fd, false));
                }
            }
            pool.open.retain(|it| it.strong_count() > 0);
            if pool.open.len() < CONNECTIONS_MAX
                && let Ok(number) = wasi.open_socket()
            {
                let fd = closed.own(number);
                pool.open.push(Arc::downgrade(&fd));
                return Ok((fd, true));
            }
            Err(WasiStop::Blocked(Some(wasi.now() + RETRY_INTERVAL)))
        })
    }

    fn round_trip(
        &mut self,
        fd: u32,
        request: Request,
        deadline: Instant,
        memory: &mut Reservation,
    ) -> StoreResult<ReplyDecoder> {
        let head = format!("*{}\r\n", request.count);
        let mut unsent = [head.as_bytes(), &request.encoded];
        let mut reply = ReplyDecoder::EMPTY;

        loop {
            let bytes = self.wait_for_store(deadline, |wasi| {
                let connection = wasi.connection(fd)?;
                for part in &mut unsent {
                    *part = &part[connection.sent.push_partial(part)..];
                }
                // An early error must not leave half of a request on the connection.
                let is_ready = unsent[1].is_empty() && connection.is_readable();
                if !is_ready && !connection.is_broken {
                    return Err(WasiStop::Blocked(None));
                }
                let bytes = connection.received.front_slice().to_vec();
                connection.received.skip(bytes.len());
                Ok(bytes)
            })?;

            if bytes.is_empty() {
                return Err(
                    "the store closed the connection; a write may have been executed".into(),
                );
            }
            if !can_allocate(2 * REQUEST_BYTES_MAX) {
                return Err("the node is out of memory".into());
            }

            let count = reply.values.len();
            let is_complete = reply.push(&bytes).ok_or(INVALID_REPLY)?;
            memory.grow(bytes.len() + (reply.values.len() - count) * ELEMENT_BYTES)?;
            if is_complete {
                return Ok(reply);
            }
        }
    }

    fn wait_for_store<T>(
        &mut self,
        deadline: Instant,
        mut f: impl FnMut(&mut WasiContext) -> WasiResult<T>,
    ) -> StoreResult<T> {
        let result = self.block_on(|_, wasi| match f(wasi) {
            Err(WasiStop::Blocked(_)) if wasi.now() >= deadline => Err(Errno::Again.into()),
            Err(WasiStop::Blocked(None)) => Err(WasiStop::Blocked(Some(deadline))),
            result => result,
        });
        result?.map_err(|errno| match errno {
            Errno::Again => "the store timed out; a write may have been executed".into(),
            Errno::Access => StoreError::AccessDenied,
            _ => "cannot connect to the store".into(),
        })
    }
}

fn values(reply: ReplyDecoder) -> StoreResult<Vec<Value>> {
    match reply.error {
        None => Ok(reply.values),
        Some(error) if error.starts_with("NOPERM") => Err(StoreError::AccessDenied),
        Some(error) => Err(error.into()),
    }
}

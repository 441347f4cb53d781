//! `wasi:http`, over HTTP/1.1 on the context's connections.

pub mod body;
pub mod client;
pub mod fields;
pub mod messages;
pub mod server;

use super::bindings::wasi::http::types::ErrorCode;
use super::bindings::wasi::http::{outgoing_handler, types};
use super::host::Host;
use super::io::IoError;
use alloc::sync::Arc;
use spin::Mutex;
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker, Resource};

/// Never locked while a fiber is suspended.
type Shared<T> = Arc<Mutex<T>>;

fn share<T>(value: T) -> Shared<T> {
    Arc::new(Mutex::new(value))
}

pub fn add_to_linker(linker: &mut Linker<Host>) -> Result<()> {
    types::add_to_linker::<_, HasSelf<Host>>(linker, &Default::default(), |host| host)?;
    outgoing_handler::add_to_linker::<_, HasSelf<Host>>(linker, |host| host)
}

impl types::Host for Host {
    fn http_error_code(&mut self, error: Resource<IoError>) -> Result<Option<ErrorCode>> {
        Ok(self.table.get(&error)?.1.clone())
    }
}

/// A resource that a program can take only once.
type Once<T> = Result<Resource<T>, ()>;

impl Host {
    fn push_once<T: Send + 'static>(&mut self, value: Option<T>) -> Result<Once<T>> {
        Ok(value.map(|it| self.table.push(it)).transpose()?.ok_or(()))
    }
}

//! WASI 0.2: the host side of components, on Wasmtime.
//!
//! Each instance runs on a fiber of the [`Platform`], so host functions are synchronous: one that has to wait suspends
//! the fiber. Files and connections are those of preview 1, in the container's [`WasiContext`].

#![allow(
    unreachable_pub,
    reason = "the bindings re-export the types of resources"
)]

mod bindings;
mod budget;
mod cli;
mod config;
mod connection;
mod errors;
mod filesystem;
mod footprint;
mod host;
mod http;
mod io;
mod keyvalue;
mod network;
mod store_client;
mod task;
mod tcp;

pub use footprint::instance_heap_bytes;
pub use task::{Fiber, Platform, failure};

use crate::{SliceOutcome, WasiContext};
use alloc::string::String;
use alloc::sync::Arc;
use host::Host;
use http::server::ProxyServer;
use rayos_base::time::Duration;
use task::{Runtime, Task};
use wasmtime::component::{Component, ComponentExportIndex, InstancePre, Linker};
use wasmtime::{Engine, Error, Result};

/// The interfaces that components can import.
pub struct ComponentLinker(Linker<Host>);

impl ComponentLinker {
    pub fn new(engine: &Engine) -> Result<Self> {
        let mut linker = Linker::new(engine);
        cli::add_to_linker(&mut linker)?;
        filesystem::add_to_linker(&mut linker)?;
        network::add_to_linker(&mut linker)?;
        http::add_to_linker(&mut linker)?;
        config::add_to_linker(&mut linker)?;
        keyvalue::add_to_linker(&mut linker)?;
        io::add_to_linker(&mut linker)?;
        Ok(Self(linker))
    }

    /// Checks the component's imports, and finds its entry points.
    pub fn link(&self, component: &Component) -> Result<LinkedComponent> {
        // Wasmtime matches any compatible version.
        let export = |interface, function| {
            let interface = component.get_export_index(None, interface)?;
            component.get_export_index(Some(&interface), function)
        };
        let run = export("wasi:cli/run@0.2.0", "run");
        let handle = export("wasi:http/incoming-handler@0.2.0", "handle");
        if run.is_none() && handle.is_none() {
            return Err(Error::msg(
                "the component exports neither wasi:cli/run nor wasi:http/incoming-handler of WASI 0.2",
            ));
        }
        let instance_pre = self.0.instantiate_pre(component)?;
        Ok(LinkedComponent {
            instance_pre,
            run,
            handle,
        })
    }
}

#[derive(Clone)]
pub struct LinkedComponent {
    instance_pre: InstancePre<Host>,
    run: Option<ComponentExportIndex>,
    handle: Option<ComponentExportIndex>,
}

impl LinkedComponent {
    /// Whether the component answers HTTP requests.
    pub const fn is_http_handler(&self) -> bool {
        self.handle.is_some()
    }

    /// Prepares to serve the context's ports if the component is an HTTP handler, and otherwise to run its command.
    /// All instances together get `memory_bytes_max`.
    pub fn start(
        &self,
        wasi: WasiContext,
        platform: Arc<dyn Platform>,
        memory_bytes_max: usize,
    ) -> Result<RunningComponent, String> {
        let has_ports = !wasi.connections.waiting.is_empty();
        let runtime = Runtime::new(self.instance_pre.clone(), wasi, platform, memory_bytes_max);
        let world = match (self.handle.filter(|_| has_ports), self.run) {
            (Some(handle), _) => {
                World::Proxy(ProxyServer::new(self.instance_pre.component(), handle))
            }
            (_, Some(run)) => World::Command(runtime.spawn(move |store, instance| {
                let run = instance.get_typed_func::<(), (Result<(), ()>,)>(&mut *store, run)?;
                Ok(run.call(store, ())?.0.is_err().into())
            })),
            _ => return Err("the program is an HTTP handler; give it a --port or --expose".into()),
        };
        Ok(RunningComponent { world, runtime })
    }
}

/// A component with its instances: one for a command, and one for each request of an HTTP handler.
pub struct RunningComponent {
    world: World,
    runtime: Runtime,
}

enum World {
    Command(Task),
    Proxy(ProxyServer),
}

impl RunningComponent {
    pub fn wasi_mut(&mut self) -> &mut WasiContext {
        self.runtime.wasi_mut()
    }

    pub fn memory_bytes(&self) -> usize {
        self.runtime.budget.used_bytes()
    }

    /// Runs until all instances are blocked, or for about `slice`.
    pub fn run(&mut self, slice: Duration) -> SliceOutcome {
        match &mut self.world {
            World::Proxy(server) => server.run(&mut self.runtime, slice),
            World::Command(task) => self.runtime.resume(task),
        }
    }
}

//! Loads the programs that containers wait for, and chooses their runtime.

use super::container::Container;
use super::images::linux_image::LinuxImage;
use super::images::program_files;
use super::runtime::{Program, ProgramError};
use super::{ContainerTable, Containers, Lookup};
use crate::security::Security;
use crate::storage::bundle;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::{CHECK_FAILED, LOAD_TIMEOUT};
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::{Cell, OnceCell};
use rayos_base::digest::Digest;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Instant;

/// Maximum program size on any node.
pub(crate) const PROGRAM_BYTES_MAX: usize = 1 << 30;

/// The maximum number of programs that are loaded at the same time. The limit is low because each load may keep a
/// module and its machine code in memory, and may occupy one of the node's HTTP client connections.
const LOADS_MAX: usize = 3;

type LoadResult = Result<Rc<dyn Program>, ProgramError>;

/// Loads the programs that containers are waiting for. Only one load reads from the disk at a time. A new load can
/// start while earlier loads are being compiled or are waiting for other nodes.
#[derive(Default)]
pub(crate) struct ProgramLoader {
    loads: Vec<RunningLoad>,
    preloads: Vec<Weak<Preload>>,
}

/// Keeps a program loaded for a container that does not exist yet. An update uses this to compile the new program while
/// the old container is still running.
pub(crate) struct Preload {
    digest: Digest,
    result: OnceCell<LoadResult>,
}

pub(crate) async fn preload(
    cx: &mut TaskContext,
    digest: Digest,
) -> Result<Rc<Preload>, ProgramError> {
    let preload = Rc::new(Preload {
        digest,
        result: OnceCell::new(),
    });
    cx.with(|kernel, _| {
        kernel
            .get_mut::<Containers>()
            .loader
            .preloads
            .push(Rc::downgrade(&preload))
    });
    cx.poll_each_tick(|_| preload.result.get().cloned()).await?;
    Ok(preload)
}

/// The part of a `RunningLoad` that its task shares.
pub(super) struct Load {
    pub digest: Digest,
    pub stage: Cell<LoadStage>,
}

struct RunningLoad {
    load: Rc<Load>,
    result: Receiver<Result<LoadResult, Failure>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoadStage {
    Reading,
    AskingPeers,
    Compiling,
}

impl ProgramLoader {
    pub(crate) const fn is_idle(&self) -> bool {
        self.loads.is_empty() && self.preloads.is_empty()
    }

    fn preloads(&self) -> impl Iterator<Item = Rc<Preload>> {
        self.preloads.iter().filter_map(Weak::upgrade)
    }

    fn deliver(
        &self,
        table: &mut ContainerTable,
        digest: Digest,
        result: &LoadResult,
        cx: &mut KernelContext,
    ) {
        table.on_loaded(cx.now(), digest, result);
        for preload in self.preloads().filter(|it| it.digest == digest) {
            preload.result.get_or_init(|| result.clone());
            cx.wake_all();
        }
    }

    pub(super) fn stage(&self, digest: &Digest) -> Option<LoadStage> {
        let running = self.loads.iter().find(|it| it.load.digest == *digest)?;
        Some(running.load.stage.get())
    }

    pub(crate) fn is_compiling(&self, container: &Container) -> bool {
        let stage = self.stage(&container.settings.digest);
        container.is_awaiting_program() && stage.is_some_and(|it| it != LoadStage::Reading)
    }

    /// Returns whether a load has finished or a new one can start.
    pub(crate) fn is_due(&self, table: &ContainerTable, cx: &KernelContext) -> bool {
        self.loads.iter().any(|it| it.result.is_ready()) || self.next(table, cx).is_some()
    }

    /// Returns the digest of the next program to load, or `None` if no load can start now. No load starts until the
    /// devices have started, and the node has located the files that come with the kernel, such as the compiler.
    fn next(&self, table: &ContainerTable, cx: &KernelContext) -> Option<Digest> {
        let waiting = table.all.iter().filter(|it| it.is_awaiting_program());
        let wanted = self.preloads().filter(|it| it.result.get().is_none());
        let digest = waiting
            .map(|it| it.settings.digest)
            .chain(wanted.map(|it| it.digest))
            .find(|it| self.stage(it).is_none())?;

        let has_room = self.loads.len() < LOADS_MAX
            && self
                .loads
                .iter()
                .all(|it| it.load.stage.get() != LoadStage::Reading);
        let is_ready = cx.machine.are_devices_started() && !bundle::is_pending(cx);
        if !has_room || !is_ready {
            return None;
        }
        Some(digest)
    }

    pub(crate) fn step(&mut self, table: &mut ContainerTable, cx: &mut KernelContext) {
        let now = cx.now();
        self.preloads.retain(|it| it.strong_count() > 0);

        if let Some(index) = self.loads.iter().position(|it| it.result.is_ready()) {
            let running = self.loads.remove(index);
            let mut result = match running.result.try_recv() {
                Some(Ok(Ok(result))) => result,
                _ => Err(CHECK_FAILED.into()),
            };

            if let Ok(program) = &result
                && let Some(code) = program.code_digest()
            {
                let measured = cx.get_mut::<Security>().measure_program(now, "code", &code);
                if let Err(error) = measured {
                    result = Err(error.into());
                }
            }

            self.deliver(table, running.load.digest, &result, cx);
        } else if let Some(digest) = self.next(table, cx) {
            let mut users = table.all.iter().filter(|it| it.settings.digest == digest);
            let preloaded = self
                .preloads()
                .filter(|it| it.digest == digest)
                .find_map(|it| it.result.get()?.clone().ok());
            if let Some(program) = users.find_map(|it| it.program.clone()).or(preloaded) {
                return self.deliver(table, digest, &Ok(program), cx);
            }

            let stage = Cell::new(LoadStage::Reading);
            let load = Rc::new(Load { digest, stage });
            let shared = load.clone();
            let result = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                Ok(shared.run(&mut cx).await)
            });
            self.loads.push(RunningLoad { load, result });
        }
    }
}

impl ContainerTable {
    fn on_loaded(&mut self, now: Instant, digest: Digest, result: &LoadResult) {
        for container in &mut self.all {
            if container.settings.digest != digest || !container.is_awaiting_program() {
                continue;
            }
            match result {
                Ok(program) => container.program = Some(program.clone()),
                Err(error) => container.finish_start(now, Err(error.clone())),
            }
        }
    }
}

impl Load {
    /// Chooses the runtime from the program's file, and loads the program for it.
    async fn run(&self, cx: &mut TaskContext) -> LoadResult {
        let size = cx.with(|kernel, _| kernel.get::<Containers>().programs.size(&self.digest));
        if size.is_none_or(|it| it <= LinuxImage::FILE_BYTES_MAX) {
            let file = self.read_program(cx).await?;
            if let Some(image) = LinuxImage::decode(&file)
                && image.digest() == self.digest
            {
                return Ok(Rc::new(image));
            }
        }
        Ok(Rc::new(self.load_wasm(cx).await?))
    }

    pub(super) async fn read_program(&self, cx: &mut TaskContext) -> Result<Vec<u8>, ProgramError> {
        if let Some(file) = program_files::read(cx, &self.digest, PROGRAM_BYTES_MAX).await? {
            return Ok(file);
        }

        // Somebody may have deleted the file. Take the program off the list of stored programs, so that the node
        // fetches it again.
        cx.with(|kernel, _| {
            let programs = &mut kernel.get_mut::<Containers>().programs;
            programs.stored.remove(&self.digest);
        });
        Err("the image has not reached this node; try again, or pull it".into())
    }
}

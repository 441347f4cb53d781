//! Loads the compiler for container programs from disk.
//!
//! The compiler is used only if its digest matches the boot setting `compiler`. Without it, programs are interpreted.

use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, TaskContext};
use crate::workloads::containers::program::{ProgramError, install_compiler, trust_digests};
use crate::workloads::containers::{LOAD_TIMEOUT, run_file_task};
use alloc::boxed::Box;
use alloc::format;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileTask};

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage"],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Compiler::new(cx)))
};

/// The compiler's file on the exchange partition.
const FILE: &str = "compiler.bin";
const FILE_BYTES_MAX: usize = 64 << 20;
/// Estimated time to hash and load the compiler.
const LOAD_ESTIMATE: Duration = Duration::from_millis(200);
/// How long the disk may take to be ready.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Compiler {
    /// The trusted digest of the compiler; `None` once the loading task has started.
    trusted: Option<Digest>,
    task: Option<Receiver<Result<(), Failure>>>,
}

impl Compiler {
    fn new(cx: &KernelContext) -> Self {
        trust_digests(&cx.boot_view().config.native);
        Self {
            trusted: cx.boot_view().config.compiler,
            task: None,
        }
    }

    /// Whether loading has finished, with or without a compiler.
    pub(crate) fn is_done(&self) -> bool {
        self.trusted.is_none() && self.task.as_ref().is_none_or(Receiver::is_ready)
    }
}

async fn load(cx: &mut TaskContext, trusted: Digest) -> Result<(), ProgramError> {
    let deadline = cx.with(|kernel, _| kernel.now() + DISK_TIMEOUT);
    let open = |kernel: &mut KernelContext| {
        let files = &mut kernel.get_mut::<Storage>().files;
        FileTask::read(files, FILE, FileAction::Send, FILE_BYTES_MAX)
    };
    let file = cx.retry(RETRY_INTERVAL, deadline, open).await?;
    let bytes = run_file_task(cx, file).await?;
    let install = move || install_compiler(&bytes, &trusted);
    let installed =
        cx.with(|kernel, _| kernel.start_job(JobOptions::long_running(LOAD_ESTIMATE), install))?;
    installed.await.map_err(|_| "it could not be loaded")?
}

impl Subsystem for Compiler {
    fn step(&mut self, kernel: &mut KernelContext) {
        if let Some(trusted) = self.trusted.take() {
            self.task = Some(kernel.start_task(LOAD_TIMEOUT, async move |mut cx| {
                let (level, text) = match load(&mut cx, trusted).await {
                    Ok(()) => (Level::Info, "programs of containers are compiled".into()),
                    Err(why) => (
                        Level::Warn,
                        format!("programs are interpreted: {FILE}: {why}"),
                    ),
                };
                cx.with(|kernel, _| kernel.write_log(level, "compiler", format_args!("{text}")));
                Ok(())
            }));
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.trusted.map(|_| Instant::ZERO)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}

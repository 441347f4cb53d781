//! Fault injection: exhausts the node's memory or file space.

use crate::foresight::{PERIOD, RunningTask};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::{KernelContext, TaskContext};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::time::Duration;
use rayos_fat::files::FileAction;
use rayos_platform::memory::control::control;

const BLOCK_BYTES: usize = 64 << 10;
/// Limits per sample, to bound the length of a tick and the memory for a file.
const MEMORY_STEP_MAX: u64 = 128 << 20;
const FILE_STEP_MAX: u64 = 1 << 20;
pub const FILE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Injection {
    /// Bytes to consume per sample; 0 while that fault is off.
    memory_step: u64,
    file_step: u64,
    blocks: Vec<Vec<u8>>,
    /// Files that may have been written.
    files: u64,
    writing: Option<RunningTask>,
}

impl Injection {
    /// Starts consuming memory. Like `fill_files`, returns the rate in bytes per second.
    pub fn fill_memory(&mut self, cx: &KernelContext, seconds: u64) -> Result<u64, &'static str> {
        control()?;
        self.memory_step = step(cx.spare_bytes() as u64, seconds).min(MEMORY_STEP_MAX);
        Ok(self.memory_step * 1000 / PERIOD.as_millis())
    }

    pub fn fill_files(&mut self, cx: &KernelContext, seconds: u64) -> Result<u64, &'static str> {
        let free =
            free_file_bytes(cx).ok_or("no disk is formatted for RayOS; see storage format")?;
        self.file_step = step(free, seconds).min(FILE_STEP_MAX);
        Ok(self.file_step * 1000 / PERIOD.as_millis())
    }

    pub fn step(&mut self, kernel: &mut KernelContext) {
        for _ in 0..self.memory_step.div_ceil(BLOCK_BYTES as u64) {
            let mut block = Vec::new();
            let has_memory = kernel.spare_bytes() > 0 && self.blocks.try_reserve(1).is_ok();
            if !has_memory || block.try_reserve_exact(BLOCK_BYTES).is_err() {
                break;
            }
            self.blocks.push(block);
        }
        if self.file_step == 0 || self.writing.as_ref().is_some_and(|it| !it.is_ready()) {
            return;
        }
        let free = free_file_bytes(kernel).unwrap_or(0);
        let bytes = (self.file_step.min(free) as usize).min(kernel.spare_bytes() / 2);
        if bytes > 0 {
            let path = path(self.files);
            self.files += 1;
            self.writing = Some(kernel.start_task(FILE_TIMEOUT, async move |mut cx| {
                files::write_whole(&mut cx, &path, &alloc::vec![0; bytes]).await
            }));
        }
    }

    /// Frees the memory and removes the files.
    pub async fn undo(self, cx: &mut TaskContext) -> Result<(), Failure> {
        drop(self.blocks);
        if let Some(writing) = self.writing {
            // The file is removed whether or not the write succeeded.
            let _ = writing.await?;
        }
        for number in 0..self.files {
            // Some files were never written, for lack of space.
            let _ = files::perform(cx, &path(number), FileAction::Remove).await;
        }
        Ok(())
    }
}

fn step(bytes: u64, seconds: u64) -> u64 {
    bytes * (PERIOD.as_millis() / 1000) / seconds.max(1)
}

fn free_file_bytes(cx: &KernelContext) -> Option<u64> {
    cx.get::<Storage>().files.stats()?.free_bytes()
}

fn path(number: u64) -> String {
    format!("health-inject-{number}.tmp")
}

//! The engines' part of a migration: copies memory, saves and resumes a call.
//!
//! Neither engine can save its stack, but a program transformed by Binaryen's Asyncify can. Depending on a global, each
//! function either writes its locals to memory and returns, or reloads them and re-enters its callee. `cargo xtask
//! migratable` exports that global and all others. A program that violates this protocol harms only itself.
//!
//! The interpreter's memory has no dirty bits, so pages are compared by a hash with a random key:
//! NH of UMAC (RFC 4418) on 64-bit words, which misses a change with a chance of 2^-64.

use crate::WasiArguments;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::prng::Prng;
use serde::{Deserialize, Serialize};

/// The name of the exported global that holds Asyncify's mode.
pub const ASYNCIFY_STATE: &str = "rayos.state";
const STACK: &str = "rayos.stack";
const NORMAL: u64 = 0;
const UNWINDING: u64 = 1;
const REWINDING: u64 = 2;
/// Maximum size of the saved locals, which is twice the stack size of a compiled program.
const STACK_BYTES_MAX: usize = 256 << 10;
/// The size of the header that precedes the saved locals. The header holds the end addresses of the locals and of the
/// buffer.
const HEAD_BYTES: usize = 8;
const WASM_PAGE_BYTES: usize = 64 << 10;

/// The error that ends a program when saving or restoring it fails.
pub const MIGRATION_FAILED: &str = "the program could not be saved or restored";

/// The page size. It is small because a request makes small, scattered writes, and the pages that they touch are sent
/// during the downtime.
const PAGE_BYTES: usize = 1024;
const BATCH_PAGES: usize = 64;
/// The maximum number of pages compared in one time slice.
const SCAN_PAGES: usize = 16_384;

/// Engine-independent access to an instance's memory and globals.
pub trait InstanceState {
    fn memory(&mut self) -> Option<&mut [u8]>;
    fn grow(&mut self, pages: u64) -> Option<()>;
    /// Returns the bits of an exported global, and then sets it to `new` if given.
    fn global(&mut self, name: &str, new: Option<u64>) -> Option<u64>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MigrationGoal {
    Copy,
    Stop,
    Receive,
    Run,
}

/// Migration state that the control loop and the engine exchange between slices.
pub struct EngineMigration {
    pub goal: MigrationGoal,
    pub wants_batch: bool,
    /// Pages being passed from or to the engine.
    pub batch: Option<PageBatch>,
    /// The saved call stack and globals, while the program is stopped.
    pub call: Option<SavedCall>,
    stage: Stage,
    scanner: DirtyPageScanner,
}

enum Stage {
    Running,
    Unwinding(WasiArguments, UnwindBuffer),
    /// A new instance whose entry point has never been called.
    Blank,
    Stopped,
    Rewinding(WasiArguments, UnwindBuffer),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SavedCall {
    globals: Vec<u64>,
    stack: Vec<u8>,
    /// Arguments of the system call to repeat.
    arguments: WasiArguments,
}

impl EngineMigration {
    pub const fn for_source(scanner: DirtyPageScanner) -> Self {
        Self {
            goal: MigrationGoal::Copy,
            wants_batch: false,
            batch: None,
            call: None,
            stage: Stage::Running,
            scanner,
        }
    }

    pub fn for_destination() -> Self {
        Self {
            goal: MigrationGoal::Receive,
            stage: Stage::Blank,
            ..Self::for_source(DirtyPageScanner::default())
        }
    }

    /// Whether `on_call` has work to do.
    pub fn intercepts_host_call(&self) -> bool {
        self.goal != MigrationGoal::Copy || self.wants_batch
    }

    /// Whether the entry point is returning because of the migration.
    pub const fn is_unwinding(&self) -> bool {
        matches!(self.stage, Stage::Unwinding(..))
    }

    /// Whether the program is running normally again.
    pub const fn has_resumed(&self) -> bool {
        matches!(
            (self.goal, &self.stage),
            (MigrationGoal::Run, Stage::Running)
        )
    }

    /// Called before each attempt at a system call. Returns whether the call must return without effect.
    pub fn on_call(
        &mut self,
        instance: &mut dyn InstanceState,
        arguments: &mut WasiArguments,
    ) -> Option<bool> {
        match (&self.stage, self.goal) {
            (Stage::Running, MigrationGoal::Stop) => {
                let bytes = instance.memory()?.len().min(STACK_BYTES_MAX);
                self.stage = Stage::Unwinding(
                    *arguments,
                    UnwindBuffer::take(instance, bytes, &[], UNWINDING)?,
                );
            }
            (Stage::Running, _) => self.scan(instance)?,
            (Stage::Rewinding(saved, buffer), _) => {
                buffer.release(instance)?;
                *arguments = *saved;
                self.stage = Stage::Running;
            }
            _ => return None,
        }
        Some(self.is_unwinding())
    }

    /// Called before each attempt to call the entry point. Returns whether that call must wait.
    pub fn on_entry(&mut self, instance: &mut dyn InstanceState) -> Option<bool> {
        match &self.stage {
            Stage::Running | Stage::Rewinding(..) => return Some(false),
            Stage::Unwinding(arguments, buffer) => {
                let stack = buffer.release(instance)?;
                let globals = (0..).map_while(|number| global(instance, number, None));
                self.call = Some(SavedCall {
                    globals: globals.collect(),
                    stack,
                    arguments: *arguments,
                });
            }
            Stage::Blank => instance.memory()?.fill(0),
            Stage::Stopped => {}
        }
        self.stage = Stage::Stopped;
        match self.goal {
            MigrationGoal::Copy | MigrationGoal::Stop => self.scan(instance)?,
            MigrationGoal::Receive => self.take_batch(instance)?,
            MigrationGoal::Run => self.rewind(instance)?,
        }
        Some(self.goal != MigrationGoal::Run)
    }

    fn scan(&mut self, instance: &mut dyn InstanceState) -> Option<()> {
        if core::mem::take(&mut self.wants_batch) {
            self.batch = Some(self.scanner.next_batch(instance.memory()?));
        }
        Some(())
    }

    fn take_batch(&mut self, instance: &mut dyn InstanceState) -> Option<()> {
        let Some(batch) = self.batch.take() else {
            return Some(());
        };
        let missing = batch.memory_bytes.checked_sub(instance.memory()?.len())?;
        instance.grow((missing / WASM_PAGE_BYTES) as u64)?;
        batch.write_to(instance.memory()?)
    }

    fn rewind(&mut self, instance: &mut dyn InstanceState) -> Option<()> {
        let call = self.call.take()?;
        for (number, bits) in call.globals.iter().enumerate() {
            global(instance, number, Some(*bits))?;
        }
        let buffer = UnwindBuffer::take(
            instance,
            HEAD_BYTES + call.stack.len(),
            &call.stack,
            REWINDING,
        )?;
        self.stage = Stage::Rewinding(call.arguments, buffer);
        Some(())
    }
}

fn global(instance: &mut dyn InstanceState, number: usize, new: Option<u64>) -> Option<u64> {
    instance.global(&format!("rayos.global.{number}"), new)
}

/// The end of the program's memory, borrowed to store its locals. No application code runs while it is borrowed, and an
/// overflow traps instead of corrupting memory.
struct UnwindBuffer {
    start: usize,
    original: Vec<u8>,
    /// Number of bytes that the kernel has overwritten.
    written: usize,
}

impl UnwindBuffer {
    fn take(
        instance: &mut dyn InstanceState,
        bytes: usize,
        stack: &[u8],
        state: u64,
    ) -> Option<Self> {
        let memory = instance.memory()?;
        let start = memory.len().checked_sub(bytes)?;
        let original = memory[start..].to_vec();
        let ends = [start + HEAD_BYTES + stack.len(), memory.len()];
        let (head, rest) = memory[start..].split_at_mut_checked(HEAD_BYTES)?;
        head.copy_from_slice(ends.map(|it| (it as u32).to_le_bytes()).as_flattened());
        rest.get_mut(..stack.len())?.copy_from_slice(stack);
        instance.global(STACK, Some(start as u64))?;
        instance.global(ASYNCIFY_STATE, Some(state))?;
        Some(Self {
            start,
            original,
            written: HEAD_BYTES + stack.len(),
        })
    }

    /// Restores the borrowed memory, and returns the locals saved in it.
    fn release(&self, instance: &mut dyn InstanceState) -> Option<Vec<u8>> {
        instance.global(ASYNCIFY_STATE, Some(NORMAL))?;
        let area = instance
            .memory()?
            .get_mut(self.start..self.start + self.original.len())?;
        let end = u32::from_le_bytes(*area.first_chunk()?) as usize;
        let stack = area.get(HEAD_BYTES..end.checked_sub(self.start)?)?.to_vec();
        let used = self.written.max(HEAD_BYTES + stack.len());
        area[..used].copy_from_slice(&self.original[..used]);
        Some(stack)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct PageBatch {
    pub memory_bytes: usize,
    pub numbers: Vec<u32>,
    pub ends_pass: bool,
    /// The contents of the pages. They are sent unencoded, after the message.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

impl PageBatch {
    pub fn write_to(&self, memory: &mut [u8]) -> Option<()> {
        let pages = memory.as_chunks_mut::<PAGE_BYTES>().0;
        for (number, bytes) in self.numbers.iter().zip(self.bytes.as_chunks().0) {
            *pages.get_mut(*number as usize)? = *bytes;
        }
        Some(())
    }
}

#[derive(Default)]
pub struct DirtyPageScanner {
    key: Vec<[u64; 2]>,
    /// The hash of each page as the destination has it. The destination's memory starts out zeroed.
    hashes: Vec<u128>,
    next: usize,
}

impl DirtyPageScanner {
    /// Returns the number of heap bytes needed to scan a memory of `memory_bytes`.
    pub const fn heap_bytes_needed(memory_bytes: usize) -> usize {
        memory_bytes / PAGE_BYTES * size_of::<u128>()
    }

    pub fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let key = (0..PAGE_BYTES / 16).map(|_| [prng.next_u64(), prng.next_u64()]);
        Self {
            key: key.collect(),
            ..Self::default()
        }
    }

    /// Returns the next batch of changed pages. At the end of the memory, the scan starts a new pass.
    pub(crate) fn next_batch(&mut self, memory: &[u8]) -> PageBatch {
        let pages = memory.as_chunks().0;
        self.hashes.resize(pages.len(), self.hash(&[0; PAGE_BYTES]));
        let mut batch = PageBatch {
            memory_bytes: memory.len(),
            ..PageBatch::default()
        };
        let end = pages.len().min(self.next + SCAN_PAGES);
        while self.next < end && batch.numbers.len() < BATCH_PAGES {
            let hash = self.hash(&pages[self.next]);
            if core::mem::replace(&mut self.hashes[self.next], hash) != hash {
                batch.numbers.push(self.next as u32);
                batch.bytes.extend_from_slice(&pages[self.next]);
            }
            self.next += 1;
        }
        if self.next == pages.len() {
            batch.ends_pass = true;
            self.next = 0;
        }
        batch
    }

    fn hash(&self, page: &[u8; PAGE_BYTES]) -> u128 {
        let pairs = page.as_chunks().0.iter().zip(&self.key);
        let products = pairs.map(|(bytes, [low, high])| {
            let words = u128::from_le_bytes(*bytes);
            u128::from(low.wrapping_add(words as u64))
                * u128::from(high.wrapping_add((words >> 64) as u64))
        });
        products.fold(0, u128::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_sends_the_changed_pages_and_no_others() {
        let mut scanner = DirtyPageScanner::new(1);
        let mut prng = Prng::new(2);
        let mut memory = Vec::new();
        let mut copy = Vec::new();
        for changed in 0..80 {
            memory.resize(memory.len() + 2 * PAGE_BYTES, 0);
            for page in memory.chunks_mut(2 * PAGE_BYTES).take(changed) {
                page[prng.below(page.len() as u64) as usize] ^= 1 << prng.below(8);
            }
            let mut batch = PageBatch::default();
            let mut sent = 0;
            while !batch.ends_pass {
                batch = scanner.next_batch(&memory);
                copy.resize(batch.memory_bytes, 0);
                batch.write_to(&mut copy).unwrap();
                sent += batch.numbers.len();
            }
            assert!(sent == changed && copy == memory);
        }
    }
}

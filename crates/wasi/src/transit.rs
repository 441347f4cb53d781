//! The engines' part of a migration: copies memory, saves and resumes a call.
//!
//! Neither engine can save its stack, but a program transformed by Binaryen's Asyncify can. Depending on a global, each
//! function either writes its locals to memory and returns, or reloads them and re-enters its callee. `cargo xtask
//! migratable` exports that global and all others. A program that violates this protocol harms only itself.

use crate::WasiArguments;
use crate::pages::{DirtyPageScanner, PageBatch};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Asyncify's globals: the mode, and the address of the saved locals.
pub const STATE: &str = "rayos.state";
const STACK: &str = "rayos.stack";
const NORMAL: u64 = 0;
const UNWINDING: u64 = 1;
const REWINDING: u64 = 2;
/// Twice the stack of a compiled program.
const STACK_BYTES_MAX: usize = 256 << 10;
/// Size of the header before the saved locals, which holds the end addresses of the locals and of the buffer.
const HEAD_BYTES: usize = 8;
const WASM_PAGE_BYTES: usize = 64 << 10;

/// This error ends the program.
pub const FAILED: &str = "the program could not be saved or restored";

/// Engine-independent access to an instance's memory and globals.
pub trait InstanceState {
    fn memory(&mut self) -> Option<&mut [u8]>;
    fn grow(&mut self, pages: u64) -> Option<()>;
    /// Returns the bits of an exported global, and then sets it to `new` if given.
    fn global(&mut self, name: &str, new: Option<u64>) -> Option<u64>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TransitGoal {
    Copy,
    Stop,
    Receive,
    Run,
}

/// Migration state that the control loop and the engine exchange between slices.
pub struct Transit {
    pub goal: TransitGoal,
    pub wants_batch: bool,
    /// Pages being passed from or to the engine.
    pub batch: Option<PageBatch>,
    /// Set while the program is stopped.
    pub call: Option<SavedCall>,
    stage: Stage,
    scanner: DirtyPageScanner,
}

enum Stage {
    Running,
    Unwinding(WasiArguments, UnwindBuffer),
    /// A new instance, whose entry was never called.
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

impl Transit {
    pub const fn for_source(scanner: DirtyPageScanner) -> Self {
        Self {
            goal: TransitGoal::Copy,
            wants_batch: false,
            batch: None,
            call: None,
            stage: Stage::Running,
            scanner,
        }
    }

    pub fn for_destination() -> Self {
        Self {
            goal: TransitGoal::Receive,
            stage: Stage::Blank,
            ..Self::for_source(DirtyPageScanner::default())
        }
    }

    /// Whether `on_call` has work to do.
    pub fn wants_call(&self) -> bool {
        self.goal != TransitGoal::Copy || self.wants_batch
    }

    /// Whether the entry point is returning because of the migration.
    pub const fn is_unwinding(&self) -> bool {
        matches!(self.stage, Stage::Unwinding(..))
    }

    /// Whether the program is running normally again.
    pub const fn is_over(&self) -> bool {
        matches!((self.goal, &self.stage), (TransitGoal::Run, Stage::Running))
    }

    /// Called before each attempt at a system call. Returns whether the call must return without effect.
    pub fn on_call(
        &mut self,
        instance: &mut dyn InstanceState,
        arguments: &mut WasiArguments,
    ) -> Option<bool> {
        match (&self.stage, self.goal) {
            (Stage::Running, TransitGoal::Stop) => {
                let bytes = instance.memory()?.len().min(STACK_BYTES_MAX);
                self.stage = Stage::Unwinding(
                    *arguments,
                    UnwindBuffer::take(instance, bytes, &[], UNWINDING)?,
                );
            }
            (Stage::Running, _) => self.scan(instance)?,
            (Stage::Rewinding(saved, buffer), _) => {
                buffer.release(instance)?;
                (*arguments, self.stage) = (*saved, Stage::Running);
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
            TransitGoal::Copy | TransitGoal::Stop => self.scan(instance)?,
            TransitGoal::Receive => self.take_batch(instance)?,
            TransitGoal::Run => self.rewind(instance)?,
        }
        Some(self.goal != TransitGoal::Run)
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
        instance.global(STATE, Some(state))?;
        Some(Self {
            start,
            original,
            written: HEAD_BYTES + stack.len(),
        })
    }

    /// Restores the borrowed memory, and returns the locals saved in it.
    fn release(&self, instance: &mut dyn InstanceState) -> Option<Vec<u8>> {
        instance.global(STATE, Some(NORMAL))?;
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

//! The registers that stay in a core between a guest's exits.
//!
//! Neither AMD-V nor VT-x switches the vector registers, XCR0, DR0 to DR3 or `GUEST_MSRS`, and a core caches its current
//! VMCS. Switching these takes longer than most exits. So they are loaded at a vCPU's first entry, and saved only when
//! its thread leaves the core or its job ends, as with KVM's preempt notifiers.
//!
//! Until then, the core runs only that thread and interrupt handlers, which the guest's values cannot affect: an exit
//! disables all breakpoints, the kernel has no user mode or protection keys, and `crypto` restores what it borrows.
//!
//! Invariant: a vCPU's `SavedRegisters` are owned either by the vCPU or by the one core that has loaded them, and only
//! `LoadedRegisters::unload` returns them. So nothing can read stale values, load them twice, or free an active VMCS.

use super::speculation::barriers;
use super::xsave::{self, ExtendedState};
use super::{GUEST_MSRS, GuestContext, VcpuBackend, has_vmx};
use crate::arch::{core_local, msr};
use alloc::boxed::Box;
use alloc::sync::Arc;
use core::cell::Cell;
use core::marker::PhantomData;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use rayos_base::limits::CORES_MAX;
use rayos_base::sync::IrqLock;
use rayos_base::virtual_processor::VmExit;
use x86_64::instructions::interrupts::{self, without_interrupts};
use x86_64::registers::debug::{DebugAddressRegister, Dr0, Dr1, Dr2, Dr3};

static CORES: [CoreSlot; CORES_MAX] = [const { CoreSlot::new() }; CORES_MAX];
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// A vCPU's registers in memory.
pub(super) struct SavedRegisters {
    /// Unlike an address, an ID is never reused.
    id: u64,
    /// The core that last loaded the registers, unless they were changed since.
    last_core: Option<usize>,
    pub backend: Box<dyn VcpuBackend>,
    pub extended: ExtendedState,
    /// DR0 to DR3.
    pub breakpoints: [u64; 4],
    pub msrs: [u64; GUEST_MSRS.len()],
}

/// Empty while a core has loaded the registers.
type Owner = Arc<IrqLock<Option<Box<SavedRegisters>>>>;

/// Proof that the running core holds a vCPU's registers. It cannot be sent to another core.
struct LoadedRegisters {
    /// Out of date, except for the back end.
    stale: Box<SavedRegisters>,
    owner: Owner,
    needs_flush: bool,
    _not_send: PhantomData<*const ()>,
}

/// Each has its own cache line, because every exit writes to it.
#[repr(align(64))]
struct CoreSlot {
    loaded: Cell<Option<LoadedRegisters>>,
    /// The ID of the vCPU that last ran here, and so has filled the TLB, the branch predictor and `GUEST_MSRS`.
    last_vcpu: Cell<u64>,
}

// SAFETY: `CoreSlot::current` is the only way to a slot. So only its own core uses it, with interrupts off.
unsafe impl Sync for CoreSlot {}

impl CoreSlot {
    const fn new() -> Self {
        Self {
            loaded: Cell::new(None),
            last_vcpu: Cell::new(0),
        }
    }

    fn current() -> &'static Self {
        invariant!(!interrupts::are_enabled(), "interrupts must be off");
        &CORES[core_local::index()]
    }
}

/// Saves the registers of the vCPU that the running thread has run, if this core still holds them.
///
/// This must precede any other use of the core, and any use of that vCPU by another thread.
pub fn unload() {
    without_interrupts(|| {
        if let Some(loaded) = CoreSlot::current().loaded.take() {
            loaded.unload();
        }
    });
}

/// A vCPU's registers, wherever they are.
pub(super) struct VcpuRegisters {
    owner: Owner,
    pub load_count: u64,
}

impl VcpuRegisters {
    pub fn new(backend: Box<dyn VcpuBackend>) -> Self {
        let saved = Box::new(SavedRegisters {
            id: NEXT_ID.fetch_add(1, Relaxed),
            last_core: None,
            backend,
            extended: ExtendedState::new(),
            breakpoints: [0; 4],
            msrs: [0; GUEST_MSRS.len()],
        });
        Self {
            owner: Arc::new(IrqLock::new(Some(saved))),
            load_count: 0,
        }
    }

    pub fn read<T>(&self, read: impl FnOnce(&SavedRegisters) -> T) -> T {
        self.with_saved(|saved| read(saved))
    }

    /// Changes the registers. The next entry then relies on nothing that a core has left of this vCPU.
    pub fn change<T>(&mut self, change: impl FnOnce(&mut SavedRegisters) -> T) -> T {
        self.with_saved(|saved| {
            saved.last_core = None;
            change(saved)
        })
    }

    /// Unlike `read`, this leaves the registers loaded. So `VcpuBackend::save` would miss some of them.
    pub fn with_backend<T>(&self, read: impl Fn(&dyn VcpuBackend) -> T) -> T {
        let loaded = self.if_loaded(|loaded| read(&*loaded.stale.backend));
        loaded.unwrap_or_else(|| self.read(|saved| read(&*saved.backend)))
    }

    /// Unlike `read`, this leaves the registers loaded.
    pub fn xcr0(&self) -> u64 {
        let loaded = self.if_loaded(|_| xsave::loaded_xcr0());
        loaded.unwrap_or_else(|| self.read(|saved| saved.extended.xcr0))
    }

    /// Runs the guest until an exit, and leaves its registers loaded. Interrupts must be off.
    pub fn run(&mut self, guest: &mut GuestContext, is_stale: bool) -> VmExit {
        let mut loaded = self.take_loaded().unwrap_or_else(|| {
            self.load_count += 1;
            LoadedRegisters::load(self.take_saved(), self.owner.clone())
        });

        let needs_flush = core::mem::take(&mut loaded.needs_flush) || is_stale;
        let exit = loaded.stale.backend.run(guest, needs_flush);
        if let Some(value) = guest.new_xcr0.take() {
            xsave::load_xcr0(value);
        }

        CoreSlot::current().loaded.set(Some(loaded));
        exit
    }

    fn with_saved<T>(&self, work: impl FnOnce(&mut SavedRegisters) -> T) -> T {
        unload();
        let mut saved = self.take_saved();
        let result = work(&mut saved);
        self.owner.with(|owner| *owner = Some(saved));
        result
    }

    fn if_loaded<T>(&self, read: impl FnOnce(&LoadedRegisters) -> T) -> Option<T> {
        without_interrupts(|| {
            let loaded = self.take_loaded()?;
            let result = read(&loaded);
            CoreSlot::current().loaded.set(Some(loaded));
            Some(result)
        })
    }

    fn take_saved(&self) -> Box<SavedRegisters> {
        let Some(saved) = self.owner.with(Option::take) else {
            panic!("another core holds the registers of a vCPU");
        };
        saved
    }

    /// Empties the running core's slot. The registers of another vCPU are unloaded.
    fn take_loaded(&self) -> Option<LoadedRegisters> {
        let loaded = CoreSlot::current().loaded.take()?;
        if !Arc::ptr_eq(&loaded.owner, &self.owner) {
            loaded.unload();
            return None;
        }
        Some(loaded)
    }
}

impl Drop for VcpuRegisters {
    /// Frees the registers now, rather than within the next context switch.
    fn drop(&mut self) {
        unload();
    }
}

/// The `GUEST_MSRS` that software must switch. AMD-V switches all but the first itself.
fn switched_msrs() -> &'static [u32] {
    if has_vmx() {
        &GUEST_MSRS
    } else {
        &GUEST_MSRS[..1]
    }
}

impl LoadedRegisters {
    fn load(mut saved: Box<SavedRegisters>, owner: Owner) -> Self {
        let core = core_local::index();
        let has_moved = saved.last_core.replace(core) != Some(core);
        let is_switch = CoreSlot::current().last_vcpu.replace(saved.id) != saved.id || has_moved;

        if is_switch {
            xsave::enable();
            barriers().on_vcpu_switch();
            for (register, value) in switched_msrs().iter().zip(saved.msrs) {
                // SAFETY: the kernel does not use these MSRs. A restored value may be refused, which must not leave the
                // previous guest's in place.
                let _ = unsafe { msr::write(*register, value) || msr::write(*register, 0) };
            }
        }

        let [a, b, c, d] = saved.breakpoints;
        Dr0::write(a);
        Dr1::write(b);
        Dr2::write(c);
        Dr3::write(d);
        saved.extended.load();
        saved.backend.load(is_switch);

        Self {
            stale: saved,
            owner,
            needs_flush: is_switch,
            _not_send: PhantomData,
        }
    }

    fn unload(self) {
        let mut saved = self.stale;
        saved.backend.unload();
        saved.extended.unload();
        saved.breakpoints = [Dr0::read(), Dr1::read(), Dr2::read(), Dr3::read()];
        for (register, value) in switched_msrs().iter().zip(&mut saved.msrs) {
            *value = msr::read(*register).unwrap_or(0);
        }
        self.owner.with(|owner| *owner = Some(saved));
    }
}

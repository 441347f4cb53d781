//! VMX operation, and the virtual machine control structure (VMCS).
//!
//! Invariant: a VMCS is active only while its `CurrentVmcs` exists. Only the core that caches it can write it back, so
//! moving or dropping a vCPU would otherwise have to interrupt that core. `registers` ensures that a core has at most
//! one `CurrentVmcs`, and that no other core reaches it.

use super::speculation::barriers;
use super::{GuestContext, PAGE, switch};
use crate::arch::{core_local, gdt, msr};
use crate::memory::SharedMemory;
use crate::memory::guest::NO_MEMORY;
use core::arch::asm;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use rayos_base::limits::CORES_MAX;
use spin::Once;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::instructions::tables::{sgdt, sidt};
use x86_64::registers::control::{Cr0, Cr3, Cr4, Cr4Flags};
use x86_64::registers::model_specific::{Efer, FsBase, GsBase};

/// Field encodings (Intel SDM 3D, appendix B). Neighbours are 2 apart.
pub const VPID: u64 = 0x0;
pub const MSR_BITMAP: u64 = 0x2004;
pub const TSC_OFFSET: u64 = 0x2010;
pub const VIRTUAL_APIC: u64 = 0x2012;
pub const EPT_POINTER: u64 = 0x201a;
pub const PHYSICAL_ADDRESS: u64 = 0x2400;
pub const LINK_POINTER: u64 = 0x2800;
pub const PAT: u64 = 0x2804;
pub const EFER: u64 = 0x2806;
pub const PIN_CONTROLS: u64 = 0x4000;
pub const PRIMARY_CONTROLS: u64 = 0x4002;
pub const EXCEPTION_BITMAP: u64 = 0x4004;
pub const EXIT_CONTROLS: u64 = 0x400c;
pub const ENTRY_CONTROLS: u64 = 0x4012;
pub const ENTRY_EVENT: u64 = 0x4016;
pub const ENTRY_ERROR_CODE: u64 = 0x4018;
pub const SECONDARY_CONTROLS: u64 = 0x401e;
pub const PLE_GAP: u64 = 0x4020;
pub const PLE_WINDOW: u64 = 0x4022;
pub const INSTRUCTION_ERROR: u64 = 0x4400;
pub const EXIT_REASON: u64 = 0x4402;
pub const EXIT_EVENT: u64 = 0x4404;
pub const VECTORING_EVENT: u64 = 0x4408;
pub const VECTORING_ERROR_CODE: u64 = 0x440a;
pub const INSTRUCTION_LENGTH: u64 = 0x440c;
pub const GDTR_LIMIT: u64 = 0x4810;
pub const IDTR_LIMIT: u64 = 0x4812;
pub const CS_ATTRIBUTES: u64 = 0x4816;
pub const SS_ATTRIBUTES: u64 = 0x4818;
pub const INTERRUPTIBILITY: u64 = 0x4824;
pub const SYSENTER_CS: u64 = 0x482a;
pub const PREEMPTION_TIMER: u64 = 0x482e;
pub const CR0_MASK: u64 = 0x6000;
pub const CR4_MASK: u64 = 0x6002;
pub const CR0_SHADOW: u64 = 0x6004;
pub const CR4_SHADOW: u64 = 0x6006;
pub const QUALIFICATION: u64 = 0x6400;
pub const CR0: u64 = 0x6800;
pub const CR3: u64 = 0x6802;
pub const CR4: u64 = 0x6804;
pub const DR7: u64 = 0x681a;
pub const GUEST_RSP: u64 = 0x681c;
pub const GUEST_RIP: u64 = 0x681e;
pub const RFLAGS: u64 = 0x6820;
pub const PENDING_DEBUG: u64 = 0x6822;
pub const SYSENTER_EIP: u64 = 0x6826;
/// The first of eight fields each: ES, CS, SS, DS, FS, GS, LDTR and TR.
pub const SELECTORS: u64 = 0x800;
pub const LIMITS: u64 = 0x4800;
pub const ATTRIBUTES: u64 = 0x4814;
pub const BASES: u64 = 0x6806;
/// The first of four.
pub const PDPTES: u64 = 0x280a;
/// Fields that must be 0, which a zeroed page does not guarantee: DEBUGCTL, page fault mask and match, the counts of
/// CR3 targets and of the three MSR lists, TPR threshold, activity state, and the host's SYSENTER MSRs.
pub const UNUSED: [u64; 12] = [
    0x2802, 0x4006, 0x4008, 0x400a, 0x400e, 0x4010, 0x4014, 0x401c, 0x4826, 0x4c00, 0x6c10, 0x6c12,
];

pub const DISABLED: &str =
    "VT-x is disabled by the firmware; enable Intel Virtualization Technology in its setup";

/// One page for each core.
static VMXON_REGIONS: Once<SharedMemory> = Once::new();
static IS_IN_VMX_OPERATION: [AtomicBool; CORES_MAX] = [const { AtomicBool::new(false) }; CORES_MAX];

/// Permits VMXON on this core, unless the firmware has locked it out (Intel SDM 3C, "Enabling and Entering VMX
/// Operation").
pub fn try_permit_vmx() -> bool {
    const FEATURE_CONTROL: u32 = 0x3a;
    const LOCKED: u64 = 1;
    const VMX_OUTSIDE_SMX: u64 = 1 << 2;
    without_interrupts(|| {
        msr::read(FEATURE_CONTROL).is_some_and(|value| match value & LOCKED {
            // SAFETY: this only permits an instruction.
            0 => unsafe { msr::write(FEATURE_CONTROL, value | LOCKED | VMX_OUTSIDE_SMX) },
            _ => value & VMX_OUTSIDE_SMX != 0,
        })
    })
}

/// Interrupts must be off.
fn enter_vmx_operation() -> Option<()> {
    let core = core_local::index();
    if !IS_IN_VMX_OPERATION[core].load(SeqCst) && try_permit_vmx() {
        let region = VMXON_REGIONS.get()?.device_address() + (core * PAGE) as u64;
        // SAFETY: VMXON is permitted, and the region is this core's for ever. Only this core uses the flag.
        unsafe {
            Cr4::update(|flags| flags.insert(Cr4Flags::VIRTUAL_MACHINE_EXTENSIONS));
            asm!("vmxon [{}]", "seta byte ptr [{}]", in(reg) &region, in(reg) IS_IN_VMX_OPERATION[core].as_ptr());
        }
    }
    IS_IN_VMX_OPERATION[core].load(SeqCst).then_some(())
}

/// Prepares this core for a reset, which may arrive as INIT: VMX operation blocks that signal. Interrupts must be off.
pub fn leave_vmx_operation() {
    // The core's index may not be set up yet in an early panic.
    if VMXON_REGIONS.is_completed() && IS_IN_VMX_OPERATION[core_local::index()].swap(false, SeqCst)
    {
        // SAFETY: the core is in VMX operation, and enters it again before it loads another VMCS.
        unsafe { asm!("vmxoff") };
    }
}

/// Allocates pages that start with the processor's VMCS revision.
fn allocate_regions(count: usize) -> Result<SharedMemory, &'static str> {
    const VMX_BASIC: u32 = 0x480;
    let revision = msr::read(VMX_BASIC).ok_or(DISABLED)? as u32;
    let pages = SharedMemory::allocate(count * PAGE).map_err(|_| NO_MEMORY)?;
    (0..count).for_each(|index| pages.write_u32(index * PAGE, revision));
    Ok(pages)
}

pub struct Vmcs {
    /// Declared first, so that it is dropped before the page.
    current: Option<CurrentVmcs>,
    page: SharedMemory,
}

/// Proof that this core has a current VMCS. Dropping it writes the VMCS back to memory.
pub struct CurrentVmcs {
    address: u64,
    /// Whether an entry has succeeded since the last VMCLEAR. VMLAUNCH fails if so, and VMRESUME if not.
    is_launched: bool,
}

impl Vmcs {
    pub fn new() -> Result<Self, &'static str> {
        VMXON_REGIONS.try_call_once(|| allocate_regions(CORES_MAX))?;
        let page = allocate_regions(1)?;
        without_interrupts(|| {
            enter_vmx_operation().ok_or(DISABLED)?;
            // SAFETY: this initialises a page that nothing else uses.
            unsafe { asm!("vmclear [{}]", in(reg) &page.device_address()) };
            Ok(Self {
                current: None,
                page,
            })
        })
    }

    /// Makes the VMCS current until `unload`, unless VT-x is disabled on this core. Interrupts must be off.
    pub fn load(&mut self) {
        self.current = self.make_current();
    }

    pub fn loaded(&mut self) -> Option<&mut CurrentVmcs> {
        self.current.as_mut()
    }

    pub fn unload(&mut self) {
        self.current = None;
    }

    /// Returns `None` if VT-x is disabled on this core.
    pub fn with_current<T>(&self, work: impl FnOnce(&CurrentVmcs) -> T) -> Option<T> {
        match &self.current {
            Some(current) => Some(work(current)),
            None => without_interrupts(|| Some(work(&self.make_current()?))),
        }
    }

    fn make_current(&self) -> Option<CurrentVmcs> {
        enter_vmx_operation()?;
        let address = self.page.device_address();
        // SAFETY: the page is an initialised VMCS. It has no `CurrentVmcs`, so it is active on no other core.
        unsafe { asm!("vmptrld [{}]", in(reg) &address) };
        Some(CurrentVmcs {
            address,
            is_launched: false,
        })
    }
}

impl Drop for CurrentVmcs {
    fn drop(&mut self) {
        // SAFETY: this writes only to the page.
        unsafe { asm!("vmclear [{}]", in(reg) &self.address) };
    }
}

impl CurrentVmcs {
    pub fn get(&self, field: u64) -> u64 {
        let mut value = 0;
        // SAFETY: the core is in VMX operation.
        unsafe { asm!("vmread {}, {}", inout(reg) value, in(reg) field, options(nostack)) };
        value
    }

    /// Cuts the value to the width of the field. Does nothing if the processor lacks the field.
    pub fn set(&self, field: u64, value: u64) {
        // SAFETY: the core is in VMX operation, and fields have no effect before an entry.
        unsafe { asm!("vmwrite {}, {}", in(reg) field, in(reg) value, options(nostack)) };
    }

    /// Runs the guest until an exit. Returns `false` if VMLAUNCH or VMRESUME failed.
    ///
    /// # Safety
    ///
    /// The VMCS confines the guest, and has this core's state. Interrupts are off.
    pub(super) unsafe fn try_enter(&mut self, guest: &mut GuestContext) -> bool {
        const ENTRY_FAILED: u64 = 1 << 31;
        let general = &raw mut guest.state.general;
        // SAFETY: guaranteed by the caller.
        let has_exited = barriers().around_guest(&mut guest.spec_ctrl, || unsafe {
            if self.is_launched {
                switch::vmresume(general)
            } else {
                switch::vmlaunch(general)
            }
        });
        // Invalid guest state also ends in an exit, but leaves the launch state clear.
        if has_exited && !self.is_launched {
            self.is_launched = self.get(EXIT_REASON) & ENTRY_FAILED == 0;
        }
        has_exited
    }

    /// Makes exits return to the running core's state.
    pub fn set_host_state(&self) {
        const HOST_SELECTORS: u64 = 0xc00;
        const HOST_PAT: u64 = 0x2c00;
        const HOST_CR0: u64 = 0x6c00;
        const HOST_FS_BASE: u64 = 0x6c06;
        const PAT_MSR: u32 = 0x277;
        let ([code, data, task], task_base) = gdt::selectors_and_tss(core_local::index());
        let set_from = |first: u64, values: &[u64]| {
            (first..)
                .step_by(2)
                .zip(values)
                .for_each(|(field, value)| self.set(field, *value));
        };
        set_from(HOST_SELECTORS, &[data, code, data, data, 0, 0, task]);
        set_from(
            HOST_PAT,
            &[msr::read(PAT_MSR).unwrap_or(0), Efer::read_raw()],
        );
        let cr3 = Cr3::read().0.start_address().as_u64();
        set_from(HOST_CR0, &[Cr0::read_raw(), cr3, Cr4::read_raw()]);
        let bases = [
            FsBase::read(),
            GsBase::read(),
            task_base,
            sgdt().base,
            sidt().base,
        ];
        set_from(HOST_FS_BASE, &bases.map(|it| it.as_u64()));
    }

    /// Drops this core's translations through the guest's EPT. That covers every VPID, so all guests can share one.
    pub fn flush_tlb(&self) {
        const SINGLE_CONTEXT: u64 = 1;
        let descriptor = [self.get(EPT_POINTER), 0];
        // SAFETY: `vmx::controls` has checked for this type of INVEPT, which only drops cached translations.
        unsafe { asm!("invept {}, [{}]", in(reg) SINGLE_CONTEXT, in(reg) &descriptor) };
    }
}

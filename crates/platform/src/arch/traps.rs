//! Exceptions and interrupts: 256 entry stubs and a common dispatcher.

use super::gdt::ExceptionStack;
use super::vectors::{PAGE_FAULT, has_error_code};
use super::{core_local, fiber, interrupts, msr, uefi, wasmtime_hooks};
use core::arch::{asm, naked_asm};
use core::sync::atomic::Ordering::*;
use spin::Once;
use x86_64::VirtAddr;
use x86_64::instructions::tables::lidt;
use x86_64::structures::DescriptorTablePointer;

/// The interrupted state, as pushed by the stub.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct TrapFrame {
    /// A copy of `rbp` and `rip` in the layout of a call frame, for backtraces.
    pub chain_rbp: u64,
    pub chain_rip: u64,
    pub r15: u64,
    pub r14: u64,
    pub r13: u64,
    pub r12: u64,
    pub r11: u64,
    pub r10: u64,
    pub r9: u64,
    pub r8: u64,
    pub rbp: u64,
    pub rdi: u64,
    pub rsi: u64,
    pub rdx: u64,
    pub rcx: u64,
    pub rbx: u64,
    pub rax: u64,
    pub vector: u64,
    pub error: u64,
    pub rip: u64,
    pub cs: u64,
    pub rflags: u64,
    pub rsp: u64,
    pub ss: u64,
}

/// Callbacks into higher layers for exceptions and the end of interrupts.
pub struct TrapHooks {
    /// Whether the missing page at this address can be paged in.
    pub is_paged: fn(u64) -> bool,
    /// Pages in the missing page. This runs on the faulting code's stack, and interrupts are enabled only if that code
    /// had them enabled.
    pub page_in: extern "C" fn(address: u64, is_write: bool),
    /// Called for an unexpected exception.
    pub exception: fn(&TrapFrame) -> !,
    /// Called for a non-maskable interrupt, such as the one that another core sends when it panics.
    pub non_maskable: fn(&TrapFrame),
    /// Called with interrupts off after the outermost handler; may switch threads.
    pub after_interrupt: fn(&TrapFrame),
}

static HOOKS: Once<TrapHooks> = Once::new();

pub fn set_hooks(hooks: TrapHooks) {
    HOOKS.call_once(|| hooks);
}

const STUB_BYTES: usize = 16;

/// 256 stubs of 16 bytes. Each pushes a zero if there is no error code, pushes the vector and jumps to `common`.
///
/// # Safety
///
/// Entered by the processor through the gates, or by `enter_stub`.
#[unsafe(naked)]
unsafe extern "custom" fn stubs() {
    naked_asm!(
        ".balign 16",
        ".set rayos_vector, 0",
        ".rept 256",
        ".if (rayos_vector == 8) || ((rayos_vector >= 10) && (rayos_vector <= 14)) || (rayos_vector == 17) || (rayos_vector == 21) || (rayos_vector == 29) || (rayos_vector == 30)",
        ".else",
        "push 0",
        ".endif",
        ".byte 0x68",
        ".long rayos_vector",
        "jmp {common}",
        ".balign 16",
        ".set rayos_vector, rayos_vector + 1",
        ".endr",
        common = sym common,
    );
}

/// Saves all registers, calls the dispatcher, restores them and returns.
///
/// # Safety
///
/// Entered by a stub, with vector and error code on the stack.
#[unsafe(naked)]
unsafe extern "custom" fn common() {
    naked_asm!(
        "push rax", "push rbx", "push rcx", "push rdx", "push rsi", "push rdi", "push rbp",
        "push r8", "push r9", "push r10", "push r11", "push r12", "push r13", "push r14", "push r15",
        "push [rsp + 17 * 8]",
        "push rbp",
        "mov rbp, rsp",
        "cld",
        "mov rdi, rsp",
        "mov rbx, rsp",
        "and rsp, -16",
        "call {dispatch}",
        ".global rayos_leave_trap",
        "rayos_leave_trap:",
        "mov rsp, rbx",
        "add rsp, 16",
        "pop r15", "pop r14", "pop r13", "pop r12", "pop r11", "pop r10", "pop r9", "pop r8",
        "pop rbp", "pop rdi", "pop rsi", "pop rdx", "pop rcx", "pop rbx", "pop rax",
        "add rsp, 16",
        "iretq",
        dispatch = sym dispatch,
    );
}

extern "C" fn dispatch(frame: &mut TrapFrame) {
    let vector = frame.vector as u8;
    if vector >= 32 {
        interrupts::dispatch(vector);
        if core_local::current().interrupt_depth.load(Relaxed) == 0
            && let Some(hooks) = HOOKS.get()
        {
            (hooks.after_interrupt)(frame);
            fiber::maybe_preempt(frame);
        }
        return;
    }
    if msr::handle_fault(frame) {
        return;
    }
    interrupts::count(vector);
    if resume_expected(frame)
        || uefi::handle_fault(frame)
        || handle_page_fault(frame)
        || wasmtime_hooks::handle_fault(frame)
        || fiber::handle_breakpoint(frame)
    {
        return;
    }
    match (HOOKS.get(), vector) {
        (Some(hooks), 2) => (hooks.non_maskable)(frame),
        (Some(hooks), _) => (hooks.exception)(frame),
        (None, _) => super::cpu::halt_forever(),
    }
}

/// Handles a recoverable page fault by moving its frame to the faulting code's stack, and resuming in `page_in`. The
/// move is needed because paging in is slow, and a thread cannot be preempted on the exception stack.
fn handle_page_fault(frame: &mut TrapFrame) -> bool {
    const WAS_PRESENT: u64 = 1;
    const WAS_WRITE: u64 = 2;
    let address = super::cpu::fault_address();
    let is_missing = frame.vector == PAGE_FAULT && frame.error & WAS_PRESENT == 0;
    let Some(hooks) = HOOKS
        .get()
        .filter(|hooks| is_missing && (hooks.is_paged)(address))
    else {
        return false;
    };
    let copy = (frame.rsp - size_of::<TrapFrame>() as u64) & !15;
    // SAFETY: the memory below the stack pointer is unused, because no code is compiled with a red zone.
    unsafe { (copy as *mut TrapFrame).write(*frame) };
    frame.rsp = copy;
    frame.rbp = copy;
    frame.rbx = copy;
    frame.rdi = address;
    frame.rsi = u64::from(frame.error & WAS_WRITE != 0);
    frame.rax = hooks.page_in as *const () as u64;
    frame.rip = call_and_leave as *const () as u64;
    true
}

/// # Safety
///
/// Entered with a function in `rax`, and a frame to return to in `rbx`.
#[unsafe(naked)]
unsafe extern "custom" fn call_and_leave() {
    naked_asm!("cld", "call rax", "jmp rayos_leave_trap");
}

/// Resumes a self-test that expected this exception.
fn resume_expected(frame: &mut TrapFrame) -> bool {
    let local = core_local::current();
    if local.expected_exception.load(Relaxed) != frame.vector + 1 {
        return false;
    }
    local.expected_exception.store(0, Relaxed);
    local.seen_error.store(frame.error, Relaxed);
    let resume_at = local.resume_at.load(Relaxed);
    if resume_at != 0 {
        frame.rip = resume_at;
    }
    // Clear the trap flag, which a test may have set.
    frame.rflags &= !(1 << 8);
    true
}

#[derive(Clone, Copy)]
#[repr(C, align(16))]
struct Gate([u64; 2]);

static GATES: Once<[Gate; 256]> = Once::new();

/// Loads the interrupt descriptor table on the running core.
pub fn load_idt() {
    let gates = GATES.call_once(|| core::array::from_fn(|vector| gate(vector as u8)));
    let pointer = DescriptorTablePointer {
        limit: (size_of::<[Gate; 256]>() - 1) as u16,
        base: VirtAddr::from_ptr(gates),
    };
    // SAFETY: the table is static and every gate in it leads to a stub.
    unsafe { lidt(&pointer) };
}

fn gate(vector: u8) -> Gate {
    const PRESENT_INTERRUPT_GATE: u64 = 0x8e;
    const KERNEL_CODE: u64 = 8;
    let address = stubs as *const () as u64 + u64::from(vector) * STUB_BYTES as u64;
    let stack = match vector {
        2 => ExceptionStack::NonMaskable as u64,
        8 => ExceptionStack::DoubleFault as u64,
        14 => ExceptionStack::PageFault as u64,
        18 => ExceptionStack::MachineCheck as u64,
        _ => 0,
    };
    let low = (address & 0xffff)
        | KERNEL_CODE << 16
        | stack << 32
        | PRESENT_INTERRUPT_GATE << 40
        | (address >> 16 & 0xffff) << 48;
    Gate([low, address >> 32])
}

/// Enters the stub of `vector` with a frame like the one that the processor pushes. Returns whether the expected
/// exception was dispatched. This tests vectors that cannot be raised on purpose.
pub fn enter_stub(vector: u8) -> bool {
    let stub = stubs as *const () as u64 + u64::from(vector) * STUB_BYTES as u64;
    let local = core_local::current();
    local.seen_error.store(u64::MAX, Relaxed);

    // SAFETY: the pushed frame is what `iretq` expects; the dispatcher resumes at the label because the exception is
    // expected; the stub preserves every register that the block does not declare.
    unsafe {
        asm!(
            "lea {scratch}, [rip + 3f]",
            "mov [{resume}], {scratch}",
            "mov [{expected}], {announced}",
            "mov {scratch}, rsp",
            "and rsp, -16",
            "mov {announced}, ss",
            "push {announced}",
            "push {scratch}",
            "pushfq",
            "mov {announced}, cs",
            "push {announced}",
            "lea {scratch}, [rip + 3f]",
            "push {scratch}",
            "test {has_error:e}, {has_error:e}",
            "jz 2f",
            "push 0x5a",
            "2: jmp {stub}",
            "3:",
            scratch = out(reg) _,
            announced = inout(reg) u64::from(vector) + 1 => _,
            resume = in(reg) local.resume_at.as_ptr(),
            expected = in(reg) local.expected_exception.as_ptr(),
            has_error = in(reg) u64::from(has_error_code(vector)),
            stub = in(reg) stub,
        );
    }

    let wanted = if has_error_code(vector) { 0x5a } else { 0 };
    local.seen_error.load(Relaxed) == wanted
}

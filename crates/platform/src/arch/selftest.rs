//! Self-tests: exceptions, and registers preserved across pre-emption.

use super::traps::enter_stub;
use super::{apic, core_local};
use core::arch::{asm, naked_asm};
use core::sync::atomic::Ordering::Relaxed;
use rayos_base::time::Duration;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::control::{Cr0, Cr0Flags};

/// The exceptions that the test can really raise. For every other exception, the test calls the handler stub with a
/// fabricated frame.
pub const RAISABLE_VECTORS: [u8; 9] = [0, 1, 2, 3, 6, 7, 13, 14, 16];

const NONE_SEEN: u64 = u64::MAX;

/// Runs instructions that must raise the expected exception, and continues after them.
/// Evaluates to the error code, or `NONE_SEEN`.
macro_rules! raise {
    ($vector:expr, $($line:literal),+) => {{
        let cells = core_local::current();
        cells.seen_error.store(NONE_SEEN, Relaxed);
        // SAFETY: the exception is registered as expected, so the dispatcher resumes at the label with all registers
        // intact; the clobbered registers are declared.
        unsafe {
            asm!(
                "lea rax, [rip + 3f]",
                "mov [{resume}], rax",
                "mov [{expected}], {announced}",
                $($line,)+
                "3:",
                resume = in(reg) cells.resume_at.as_ptr(),
                expected = in(reg) cells.expected_exception.as_ptr(),
                announced = in(reg) u64::from($vector) + 1,
                out("rax") _,
                out("rcx") _,
                out("rdx") _,
            );
        }
        cells.expected_exception.store(0, Relaxed);
        cells.seen_error.load(Relaxed)
    }};
}

/// Raises one of `RAISABLE_VECTORS`. Returns `true` if exactly that exception arrived, with the right error code.
pub fn raise(vector: u8) -> bool {
    without_interrupts(|| match vector {
        0 => raise!(0u8, "xor edx, edx", "mov eax, 1", "xor ecx, ecx", "div ecx") == 0,
        // Sets the trap flag for one instruction.
        1 => raise!(1u8, "pushfq", "or dword ptr [rsp], 0x100", "popfq", "nop") == 0,
        2 => non_maskable_arrives(),
        3 => raise!(3u8, "int3") == 0,
        6 => raise!(6u8, "ud2") == 0,
        7 => with_float_trap(|| raise!(7u8, "fld1") == 0),
        // Loads an invalid selector, which the processor reports as the error code.
        13 => raise!(13u8, "mov eax, 0x1000", "mov ds, ax") == 0x1000,
        // Reads an unmapped page.
        14 => raise!(14u8, "mov rax, 0xdead0000", "mov rax, [rax]") == 0,
        16 => float_error_arrives(),
        _ => false,
    })
}

/// Enters the stub of `vector` with a fabricated frame.
pub fn simulate_exception(vector: u8) -> bool {
    without_interrupts(|| enter_stub(vector))
}

fn with_float_trap(body: impl FnOnce() -> bool) -> bool {
    let before = Cr0::read();
    // SAFETY: this only makes floating-point instructions trap, and the kernel does not use them.
    unsafe { Cr0::write(before | Cr0Flags::TASK_SWITCHED) };
    let result = body();
    // SAFETY: restores the previous value.
    unsafe { Cr0::write(before) };
    result
}

/// Checks that an unmasked floating-point division by zero raises an exception at the next instruction.
fn float_error_arrives() -> bool {
    let before = Cr0::read();
    // SAFETY: the floating-point unit may be used here, because it holds no thread's state.
    unsafe { Cr0::write(before - Cr0Flags::TASK_SWITCHED - Cr0Flags::EMULATE_COPROCESSOR) };
    let seen = raise!(
        16u8,
        "fninit",
        "push 0x37b",
        "fldcw word ptr [rsp]",
        "pop rax",
        "fld1",
        "fldz",
        "fdivp st(1), st",
        "fwait"
    );
    // SAFETY: this returns the floating-point unit to its reset state, in which every error is masked.
    unsafe {
        asm!("fnclex", "fninit");
        Cr0::write(before);
    }
    seen == 0
}

/// Sends a non-maskable interrupt to this core and waits for it for a bounded time.
fn non_maskable_arrives() -> bool {
    let local = core_local::current();
    local.seen_error.store(NONE_SEEN, Relaxed);
    // An NMI can arrive anywhere, so there is no resume address.
    local.resume_at.store(0, Relaxed);
    local.expected_exception.store(3, Relaxed);
    apic::send_nmi(apic::id());
    let deadline = super::clock::now() + Duration::from_millis(100);
    while super::clock::now() < deadline && local.seen_error.load(Relaxed) == NONE_SEEN {
        core::hint::spin_loop();
    }
    local.expected_exception.store(0, Relaxed);
    local.seen_error.load(Relaxed) == 0
}

/// Tests that interrupts preserve the general registers. Fills fourteen of them with values derived from `seed`, spins
/// for `rounds` iterations, and returns 0 if none has changed.
#[unsafe(naked)]
pub extern "C" fn hold_registers(seed: u64, rounds: u64) -> u64 {
    naked_asm!(
        ".irp name, rbx, rbp, r12, r13, r14, r15, rdi, rsi",
        "push \\name",
        ".endr",
        ".irp name, rax, rbx, rcx, rdx, rsi, rbp, r8, r9, r10, r11, r12, r13, r14, r15",
        "mov \\name, rdi",
        "inc rdi",
        ".endr",
        "2: dec qword ptr [rsp]",
        "jnz 2b",
        // The loop counter is now zero, so its stack slot is reused to accumulate the differences.
        ".irp name, r15, r14, r13, r12, r11, r10, r9, r8, rbp, rsi, rdx, rcx, rbx, rax",
        "dec rdi",
        "xor \\name, rdi",
        "or [rsp], \\name",
        ".endr",
        "mov rax, [rsp + 8]",
        "xor rax, rdi",
        "or rax, [rsp]",
        ".irp name, rsi, rdi, r15, r14, r13, r12, rbp, rbx",
        "pop \\name",
        ".endr",
        "ret",
    );
}

/// Tests that interrupts preserve the sixteen vector registers of a thread that runs programs. The arguments and the
/// result are the same as in the test of the general registers above.
#[unsafe(naked)]
pub extern "C" fn hold_vectors(seed: u64, rounds: u64) -> u64 {
    naked_asm!(
        "mov rax, rdi",
        ".irp number, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15",
        "movq xmm\\number, rax",
        "inc rax",
        ".endr",
        "2: dec rsi",
        "jnz 2b",
        "xor eax, eax",
        ".irp number, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15",
        "movq rcx, xmm\\number",
        "xor rcx, rdi",
        "or rax, rcx",
        "inc rdi",
        ".endr",
        "ret",
    );
}

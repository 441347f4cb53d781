//! Self-tests: exceptions, and registers preserved across pre-emption.

use super::traps::enter_stub;
use super::{apic, core_local};
use core::arch::{asm, naked_asm};
use core::sync::atomic::Ordering::Relaxed;
use rayos_base::time::Duration;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::control::{Cr0, Cr0Flags};

/// Exceptions that the test can raise. The stubs of all others are entered with a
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

/// Raises one of `RAISABLE_VECTORS`; true if exactly that exception arrived with the right error
/// code.
pub fn raise(vector: u8) -> bool {
    without_interrupts(|| match vector {
        0 => raise!(0u8, "xor edx, edx", "mov eax, 1", "xor ecx, ecx", "div ecx") == 0,
        // Sets the trap flag for one instruction.
        1 => raise!(1u8, "pushfq", "or dword ptr [rsp], 0x100", "popfq", "nop") == 0,
        2 => non_maskable_arrives(),
        3 => raise!(3u8, "int3") == 0,
        6 => raise!(6u8, "ud2") == 0,
        7 => with_float_trap(|| raise!(7u8, "fld1") == 0),
        // An invalid selector, which is the error code.
        13 => raise!(13u8, "mov eax, 0x1000", "mov ds, ax") == 0x1000,
        // Reads an unmapped page.
        14 => raise!(14u8, "mov rax, 0xdead0000", "mov rax, [rax]") == 0,
        16 => float_error_arrives(),
        _ => false,
    })
}

/// Enters the stub of `vector` with a fabricated frame.
pub fn enter(vector: u8) -> bool {
    without_interrupts(|| enter_stub(vector))
}

fn with_float_trap(body: impl FnOnce() -> bool) -> bool {
    let before = Cr0::read();
    // SAFETY: only makes floating point trap, which this kernel does not use.
    unsafe { Cr0::write(before | Cr0Flags::TASK_SWITCHED) };
    let result = body();
    // SAFETY: restores the previous value.
    unsafe { Cr0::write(before) };
    result
}

/// Checks that an unmasked floating-point division by zero raises an exception at the next instruction.
fn float_error_arrives() -> bool {
    let before = Cr0::read();
    // SAFETY: floating point may be used here: no thread's state lives in it.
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
    // SAFETY: leaves the unit as a reset does, with every error masked.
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

/// Keeps fourteen registers at values derived from `seed` during `rounds` of a loop;
/// returns 0 if all kept their values. Interrupts must restore them.
#[unsafe(naked)]
pub extern "C" fn hold_registers(seed: u64, rounds: u64) -> u64 {
    naked_asm!(
        "push rbx",
        "push rbp",
        "push r12",
        "push r13",
        "push r14",
        "push r15",
        "push rdi",
        "push rsi",
        "lea rax, [rdi + 1]",
        "lea rbx, [rdi + 2]",
        "lea rcx, [rdi + 3]",
        "lea rdx, [rdi + 4]",
        "lea rsi, [rdi + 5]",
        "lea rbp, [rdi + 6]",
        "lea r8, [rdi + 7]",
        "lea r9, [rdi + 8]",
        "lea r10, [rdi + 9]",
        "lea r11, [rdi + 10]",
        "lea r12, [rdi + 11]",
        "lea r13, [rdi + 12]",
        "lea r14, [rdi + 13]",
        "lea r15, [rdi + 14]",
        "2: dec qword ptr [rsp]",
        "jnz 2b",
        "sub rax, rdi",
        "sub rax, 1",
        "sub rbx, rdi",
        "sub rbx, 2",
        "or rax, rbx",
        "sub rcx, rdi",
        "sub rcx, 3",
        "or rax, rcx",
        "sub rdx, rdi",
        "sub rdx, 4",
        "or rax, rdx",
        "sub rsi, rdi",
        "sub rsi, 5",
        "or rax, rsi",
        "sub rbp, rdi",
        "sub rbp, 6",
        "or rax, rbp",
        "sub r8, rdi",
        "sub r8, 7",
        "or rax, r8",
        "sub r9, rdi",
        "sub r9, 8",
        "or rax, r9",
        "sub r10, rdi",
        "sub r10, 9",
        "or rax, r10",
        "sub r11, rdi",
        "sub r11, 10",
        "or rax, r11",
        "sub r12, rdi",
        "sub r12, 11",
        "or rax, r12",
        "sub r13, rdi",
        "sub r13, 12",
        "or rax, r13",
        "sub r14, rdi",
        "sub r14, 13",
        "or rax, r14",
        "sub r15, rdi",
        "sub r15, 14",
        "or rax, r15",
        "sub rdi, [rsp + 8]",
        "or rax, rdi",
        "pop rsi",
        "pop rdi",
        "pop r15",
        "pop r14",
        "pop r13",
        "pop r12",
        "pop rbp",
        "pop rbx",
        "ret",
    );
}

/// Like `hold_registers`, for the sixteen vector registers of threads that run programs.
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

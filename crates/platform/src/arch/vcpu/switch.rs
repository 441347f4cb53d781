//! The instructions that enter a guest and leave it.

use core::arch::naked_asm;

/// Runs `enter` with the guest's general registers, which the first argument points to. The second and third argument
/// are at `rsp + 16` and `rsp + 8`. Returns whether `enter` left CF and ZF clear.
macro_rules! world_switch {
    (prepare: [$($prepare:literal),*], enter: [$($enter:literal),*]) => {
        naked_asm!(
            ".irp name, rbp, rbx, r12, r13, r14, r15, rdi, rsi, rdx", "push \\name", ".endr",
            "mov eax, ds", "push rax",
            $($prepare,)*
            "mov rax, [rdi]", "mov rcx, [rdi + 8]", "mov rdx, [rdi + 16]", "mov rbx, [rdi + 24]",
            "mov rbp, [rdi + 40]", "mov rsi, [rdi + 48]",
            ".irp n, 8, 9, 10, 11, 12, 13, 14, 15", "mov r\\n, [rdi + 8 * \\n]", ".endr",
            "mov rdi, [rdi + 56]",
            // On processors whose internal buffers leak (MDS and its relatives), microcode makes this clear them.
            "verw word ptr [rsp]",
            $($enter,)*
            "push rax", "mov rax, [rsp + 32]", "pop qword ptr [rax]",
            "mov [rax + 8], rcx", "mov [rax + 16], rdx", "mov [rax + 24], rbx",
            "mov [rax + 40], rbp", "mov [rax + 48], rsi", "mov [rax + 56], rdi",
            ".irp n, 8, 9, 10, 11, 12, 13, 14, 15", "mov [rax + 8 * \\n], r\\n", ".endr",
            "seta al",
            // Leave the guest's values neither in registers nor in the 32 entries of the return stack buffer.
            ".irp name, ecx, edx, esi, edi, r8d, r9d, r10d, r11d", "xor \\name, \\name", ".endr",
            ".rept 32", "call 3f", "int3", "3:", ".endr",
            "add rsp, 8 * (32 + 4)",
            "lfence",
            ".irp name, r15, r14, r13, r12, rbx, rbp", "pop \\name", ".endr",
            "ret",
        )
    };
}

/// Runs a guest with AMD-V, which keeps RAX and RSP in the VMCB. Interrupts stay pending and cause a VM exit.
///
/// # Safety
///
/// `vmcb` and `host` are physical pages owned by the caller: a valid VMCB, and what VMSAVE has stored on this core.
/// Interrupts are off, and AMD-V is on.
#[unsafe(naked)]
pub unsafe extern "C" fn vmrun(general: *mut [u64; 16], vmcb: u64, host: u64) {
    world_switch! {
        prepare: [],
        // The kernel needs its GS base and TSS for any interrupt, so these cannot stay loaded.
        enter: [
            "mov rax, [rsp + 16]", "clgi", "sti", "vmload rax", "vmrun rax", "vmsave rax",
            "mov rax, [rsp + 8]", "vmload rax", "cli", "stgi"
        ]
    }
}

/// Defines a function that runs a guest with VT-x, which keeps RSP in the VMCS.
macro_rules! vmx_entry {
    ($name:ident, $instruction:literal) => {
        /// Returns `false` if the instruction failed; an exit clears all flags.
        ///
        /// # Safety
        ///
        /// The current VMCS confines the guest, and has this core's state, except for RSP and RIP. Interrupts are off.
        #[unsafe(naked)]
        pub unsafe extern "C" fn $name(general: *mut [u64; 16]) -> bool {
            world_switch! {
                prepare: [
                    "mov eax, 0x6c14", "vmwrite rax, rsp", "mov eax, 0x6c16", "lea rcx, [rip + 2f]", "vmwrite rax, rcx"
                ],
                enter: [$instruction, "2:"]
            }
        }
    };
}

vmx_entry!(vmlaunch, "vmlaunch");
vmx_entry!(vmresume, "vmresume");

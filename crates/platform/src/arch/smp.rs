//! Starts the other cores: the trampoline from real mode into the kernel.
//!
//! The trampoline is copied to a page below 1 MiB. Its parameters follow at `PARAMETERS_OFFSET`:
//! page tables, entry point, and a stack for each core.

use super::context::ThreadEntry;
use core::arch::global_asm;
use rayos_base::limits::CORES_MAX;

global_asm!(
    r#"
    .section .rodata.trampoline, "a", @progbits
    .global trampoline_start
    .global trampoline_end
    .balign 16
    .code16
trampoline_start:
    cli
    cld
    xorl %eax, %eax
    movw %cs, %ax
    movw %ax, %ds
    shll $4, %eax
    movl %eax, %ebx                /* where this page is */
    leal (3f - trampoline_start)(%ebx), %eax
    movl %eax, 2f - trampoline_start + 2
    leal (6f - trampoline_start)(%ebx), %eax
    movl %eax, 4f - trampoline_start
    leal (7f - trampoline_start)(%ebx), %eax
    movl %eax, 5f - trampoline_start
    lgdtl 2f - trampoline_start
    movl %cr0, %eax
    andl $0x9fffffff, %eax         /* INIT leaves CD and NW as they were: after a reset, caches are off */
    orl $1, %eax
    movl %eax, %cr0
    ljmpl *(4f - trampoline_start)

    .balign 8
2:  .word 31
    .long 0
    /* The Accessed bits are preset. Otherwise the processor sets them when it loads a selector, and faults if this
       page is mapped read-only by then (Intel SDM vol. 3, 3.4.5.1). */
    .balign 8
3:  .quad 0
    .quad 0x00cf9b000000ffff       /* 8: 32-bit code */
    .quad 0x00cf93000000ffff       /* 16: data */
    .quad 0x00af9b000000ffff       /* 24: 64-bit code */
4:  .long 0
    .word 8
    .balign 4
5:  .long 0
    .word 24

    .code32
6:  movw $16, %ax
    movw %ax, %ds
    movw %ax, %es
    movw %ax, %ss
    movl %cr4, %eax
    orl $0x20, %eax
    movl %eax, %cr4
    movl 0x800(%ebx), %eax
    movl %eax, %cr3
    movl $0xc0000080, %ecx
    rdmsr
    orl $0x900, %eax
    wrmsr
    movl %cr0, %eax
    orl $0x80010001, %eax
    movl %eax, %cr0
    ljmpl *(5b - trampoline_start)(%ebx)

    .code64
7:  movl %ebx, %r8d
    xorl %eax, %eax
    cpuid
    cmpl $0xb, %eax
    jb 11f
    movl $0xb, %eax                /* this leaf has all 32 bits of the APIC ID in edx, unless ebx is 0 */
    xorl %ecx, %ecx
    cpuid
    testl %ebx, %ebx
    jnz 12f
11: movl $1, %eax                  /* this one has the low 8 bits */
    cpuid
    shrl $24, %ebx
    movl %ebx, %edx
12: xorl %edi, %edi
8:  cmpl %edx, 0x820(%r8, %rdi, 4)
    je 9f
    incl %edi
    cmpl 0x810(%r8), %edi
    jb 8b
10: hlt                            /* nobody expects this core */
    jmp 10b
9:  movq 0x900(%r8, %rdi, 8), %rsp
    xorl %ebp, %ebp
    pushq %rbp
    jmpq *0x808(%r8)
trampoline_end:
    .text
    "#,
    options(att_syntax)
);

unsafe extern "C" {
    static trampoline_start: u8;
    static trampoline_end: u8;
}

/// The offset of the parameters in the page.
pub const PARAMETERS_OFFSET: usize = 0x800;

/// The parameters for starting the other cores. The trampoline reads the fields at fixed offsets.
#[repr(C)]
pub struct TrampolineParameters {
    page_tables: u64,
    entry: u64,
    count: u64,
    _reserved: u64,
    apic_ids: [u32; CORES_MAX],
    _padding: [u8; 0x900 - 0x820 - 4 * CORES_MAX],
    stacks: [u64; CORES_MAX],
}

const _: () =
    assert!(core::mem::offset_of!(TrampolineParameters, count) == 0x810 - PARAMETERS_OFFSET);
const _: () =
    assert!(core::mem::offset_of!(TrampolineParameters, apic_ids) == 0x820 - PARAMETERS_OFFSET);
const _: () =
    assert!(core::mem::offset_of!(TrampolineParameters, stacks) == 0x900 - PARAMETERS_OFFSET);
const _: () = assert!(PARAMETERS_OFFSET + size_of::<TrampolineParameters>() <= 4096);

impl TrampolineParameters {
    /// Creates the parameters. `cores` holds the local APIC ID and the stack top of each core. Entry 0 belongs to the
    /// boot core and is unused.
    pub fn new(page_tables: u64, entry: ThreadEntry, cores: &[(u32, u64)]) -> Self {
        let mut parameters = Self {
            page_tables,
            entry: entry as *const () as u64,
            count: cores.len().min(CORES_MAX) as u64,
            _reserved: 0,
            apic_ids: [u32::MAX; CORES_MAX],
            _padding: [0; 0x900 - 0x820 - 4 * CORES_MAX],
            stacks: [0; CORES_MAX],
        };
        for (index, (apic_id, stack)) in cores.iter().take(CORES_MAX).enumerate() {
            parameters.apic_ids[index] = *apic_id;
            parameters.stacks[index] = *stack;
        }
        parameters
    }

    /// Builds the trampoline's page, which holds the code and these parameters.
    pub fn to_page(&self) -> [u8; 4096] {
        let code = trampoline();
        invariant!(
            code.len() <= PARAMETERS_OFFSET,
            "the trampoline has outgrown its page"
        );
        let mut page = [0; 4096];
        page[..code.len()].copy_from_slice(code);
        // SAFETY: the type is plain integers without padding between them.
        let bytes = unsafe {
            core::slice::from_raw_parts((&raw const *self).cast::<u8>(), size_of::<Self>())
        };
        page[PARAMETERS_OFFSET..PARAMETERS_OFFSET + bytes.len()].copy_from_slice(bytes);
        page
    }
}

fn trampoline() -> &'static [u8] {
    // SAFETY: the two symbols delimit the code above, in one section and in this order.
    unsafe {
        let start = &raw const trampoline_start;
        let end = &raw const trampoline_end;
        core::slice::from_raw_parts(start, end as usize - start as usize)
    }
}

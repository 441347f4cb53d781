//! The guest's entry point and all of its unsafe code.
//!
//! Memory layout: the program starts at 2 MiB, the stack grows down from 3 MiB, and the heap ends at `ARENA`. No Rust
//! object lives at or above `ARENA`.

use alloc::alloc::{Layout, alloc_zeroed, dealloc};
use alloc::vec::Vec;
use core::arch::x86_64::__cpuid_count;
use core::arch::{asm, global_asm};
use core::ffi::CStr;
use core::ptr::NonNull;
use linked_list_allocator::LockedHeap;
use safe_mmio::MmioOps;
use virtio_drivers::queue::VirtQueue;
use virtio_drivers::transport::Transport;
use virtio_drivers::transport::mmio::MmioTransport;
use virtio_drivers::{BufferDirection, Hal, PAGE_SIZE, PhysAddr};

const HEAP_START: usize = 3 << 20;
pub const ARENA: u64 = 7 << 20;
const CLOCK: u64 = ARENA + (1 << 19);
const IO_APIC: u64 = 0xfec0_0000;
const VECTOR: u32 = 0x30;
const SERIAL: u16 = 0x3f8;

#[global_allocator]
static HEAP: LockedHeap = LockedHeap::empty();

global_asm!(
    r#"
    .section .header, "ax"
    .org 0x1f1
    .byte 1                         # sectors before the program
    .org 0x202
    .ascii "HdrS"
    .short 0x20c
    .org 0x236
    .byte 1                         # 64 bits
    .org 0x258
    .quad 0x200000                  # where it runs
    .long 0x600000                  # what it needs from there on
    .org 0x600
    .global start
start:
    mov rsp, {stack}
    mov rdi, rsi
    jmp {begin}
    .global on_interrupt, on_step, on_nmi
on_interrupt:
    push rax; push rcx; push rdx
    mov ecx, 0x80b; xor eax, eax; xor edx, edx
    wrmsr
    pop rdx; pop rcx; pop rax
    iretq
on_step:
    inc rax
    iretq
on_nmi:
    inc rsi
    cmp rsi, 1
    jne 2f
    wrmsr
2:  iretq
    "#,
    stack = const HEAP_START - 8,
    begin = sym begin,
);

unsafe extern "custom" {
    fn on_interrupt();
    fn on_step();
    fn on_nmi();
}

#[repr(C, packed)]
struct TablePointer(u16, u64);

extern "C" fn begin(parameters: *const u8) -> ! {
    // SAFETY: this runs once, with the boot protocol's parameters and page tables; the new tables are never freed.
    let (line, memory_bytes) = unsafe {
        HEAP.lock()
            .init(HEAP_START as *mut u8, ARENA as usize - HEAP_START);
        let top: *const u64;
        asm!("mov {}, cr3", out(reg) top);

        // Map the devices, and the first GiB above them.
        for gib in [3, 4] {
            let directory = Direct::dma_alloc(1, BufferDirection::Both, false).0;
            for page in 0..512 {
                *(directory as *mut usize).add(page) = gib << 30 | page << 21 | 0x83;
            }
            ((*top & !0xfff) as *mut u64)
                .add(gib)
                .write_volatile(directory | 3);
        }

        let segments = alloc::vec![0_u64, 0, 0x00af_9b00_0000_ffff, 0x00cf_9300_0000_ffff].leak();
        let gates = alloc::vec![0_u128; 256].leak();
        for (vector, handler) in [
            (1, on_step as *const ()),
            (2, on_nmi as *const ()),
            (VECTOR, on_interrupt as *const ()),
        ] {
            let at = handler as u128;
            gates[vector as usize] = at >> 16 << 48 | 0x8e00_0010_0000 | at & 0xffff;
        }
        asm!("lgdt [{}]", in(reg) &TablePointer(31, segments.as_ptr() as u64));
        asm!("lidt [{}]", in(reg) &TablePointer(4095, gates.as_ptr() as u64));

        let number = |at: usize| parameters.add(at).cast::<u32>().read() as usize;
        // The third E820 entry covers the memory from 1 MiB to the devices.
        (
            CStr::from_ptr(number(0x228) as _),
            number(0x300) + (1 << 20),
        )
    };

    write_register(0x4b56_4d01, CLOCK | 1);
    write_register(0x832, 2 << 17 | u64::from(VECTOR));
    for pin in 4..12 {
        poke(IO_APIC, 0x10 + 2 * pin);
        poke(IO_APIC + 0x10, VECTOR);
    }

    write_port(SERIAL + 1, 1);
    crate::main(line.to_str().unwrap_or_default(), memory_bytes)
}

/// Masks all other interrupts, and waits for the power button.
pub fn wait_for_power_button() {
    for pin in 3..12 {
        poke(IO_APIC, 0x10 + 2 * pin);
        poke(IO_APIC + 0x10, VECTOR | u32::from(pin != 3) << 16);
    }
    // Take the interrupt that may be pending; the self-IPI ensures that there is one.
    write_register(0x83f, VECTOR.into());
    sleep(None);
    print("button: waiting.\r\n");
    sleep(None);
}

fn write_register(register: u32, value: u64) {
    // SAFETY: callers write only the clock and timer MSRs, which touch no memory that Rust owns.
    unsafe {
        asm!("wrmsr", in("ecx") register, in("eax") value as u32, in("edx") (value >> 32) as u32)
    };
}

fn write_port(port: u16, value: u8) {
    // SAFETY: no port of the machine writes to memory.
    unsafe { asm!("out dx, al", in("dx") port, in("al") value) };
}

fn read_port(port: u16) -> u8 {
    let value;
    // SAFETY: no port of the machine writes to memory.
    unsafe { asm!("in al, dx", in("dx") port, out("al") value) };
    value
}

pub fn print(text: &str) {
    text.bytes().for_each(|byte| write_port(SERIAL, byte));
}

pub fn typed() -> Option<u8> {
    (read_port(SERIAL + 5) & 1 != 0).then(|| read_port(SERIAL))
}

pub fn power_off() -> ! {
    loop {
        write_port(0x600, 0x34);
    }
}

pub fn peek(address: u64) -> u32 {
    assert!(address >= ARENA);
    // SAFETY: no Rust object lives at or above `ARENA`.
    unsafe { Direct::read_u32(address as _) }
}

pub fn poke(address: u64, value: u32) {
    assert!(address >= ARENA);
    // SAFETY: no Rust object lives at or above `ARENA`.
    unsafe { Direct::write_u32(address as _, value) };
}

/// Microseconds per 2^32 TSC ticks, according to kvm-clock.
fn scale() -> u128 {
    (u128::from(peek(CLOCK + 24)) << (peek(CLOCK + 28) & 0xff)) / 1000
}

pub fn now_us() -> u64 {
    // SAFETY: `rdtsc` only reads the time stamp counter.
    ((u128::from(unsafe { core::arch::x86_64::_rdtsc() }) * scale()) >> 32) as u64
}

/// Halts until an interrupt arrives or the deadline `until_us` passes.
pub fn sleep(until_us: Option<u64>) {
    write_register(
        0x6e0,
        until_us.map_or(0, |us| ((u128::from(us + 1) << 32) / scale()) as u64),
    );
    // SAFETY: the interrupt handler preserves all registers.
    unsafe { asm!("sti", "hlt", "cli") };
}

/// Single-steps three instructions and returns the number of debug traps.
pub fn single_step() -> u64 {
    let mut count = 0;
    // SAFETY: the handler changes only RAX, and the flags are restored.
    unsafe {
        asm!("pushfq", "pushfq", "or qword ptr [rsp], 0x100", "popfq", "nop", "nop", "popfq", inout("rax") count)
    };
    count
}

/// Sends itself an NMI, whose handler sends another one. Returns how many arrived.
pub fn send_nmis() -> u64 {
    let mut count = 0;
    // SAFETY: the handler changes only RSI.
    unsafe { asm!("wrmsr", in("ecx") 0x830, in("eax") 0x400, in("edx") 0, inout("rsi") count) };
    count
}

/// Writes `value`, which must be below 16, to one register of each kind. Returns what they held.
pub fn swap_registers(value: u64) -> Vec<u64> {
    let mut found = Vec::new();
    macro_rules! swap {
        ($ecx:expr, $code:literal) => {{
            let old: u64;
            // SAFETY: the compiler uses none of these registers, and there are no user pages or enabled breakpoints.
            unsafe { asm!($code, in("rsi") value, in("rcx") $ecx, out("rax") old, inout("rdx") 0_u64 => _) };
            found.push(old);
        }};
    }

    let components = __cpuid_count(0xd, 0).eax;
    let has_avx_512 = components & 1 << 7 != 0;
    let has_keys = components & 1 << 9 != 0;

    // This happens only once, so that a lost XCR0 is noticed. PKRU works without its bit there.
    if __cpuid_count(1, 0).ecx & 1 << 27 == 0 {
        let cr4 = 1 << 5 | 1 << 9 | 1 << 18 | u64::from(has_keys) << 22;
        // SAFETY: this keeps PAE, and enables SSE, XSAVE and protection keys.
        unsafe {
            asm!("mov cr4, {}", "xsetbv", in(reg) cr4, in("eax") components & 0xff, in("ecx") 0, in("edx") 0)
        };
    }

    swap!(0, "mov rax, cr2; mov cr2, rsi");
    // QEMU 7.2 aborts if a guest writes CR8 while a virtual interrupt is pending, so take that interrupt first.
    swap!(0, "sti; mov rax, cr8; mov cr8, rsi; cli");
    swap!(0, "mov rax, dr0; mov dr0, rsi");
    swap!(0, "mov rax, dr3; mov dr3, rsi");
    swap!(0, "mov rax, dr6; and eax, 15; mov dr6, rsi");
    swap!(0, "movq rax, mm7; movq mm7, rsi");
    swap!(0, "movq rax, xmm1; movq xmm1, rsi");
    swap!(0, "movq rax, xmm14; movq xmm14, rsi");
    // The exception flags of MXCSR.
    swap!(
        0,
        "lea edx, [rsi + 0x1f80]; push rdx; push rdx; stmxcsr [rsp]; pop rax; and eax, 15; ldmxcsr [rsp]; pop rdx"
    );
    swap!(
        0,
        "vextractf128 xmm0, ymm15, 1; movq rax, xmm0; movq xmm0, rsi; vinsertf128 ymm15, ymm15, xmm0, 1"
    );

    // SYSENTER_ESP, LSTAR, FS_BASE, KERNEL_GS_BASE and TSC_AUX.
    for register in [
        0x175_u32,
        0xc000_0082,
        0xc000_0100,
        0xc000_0102,
        0xc000_0103,
    ] {
        swap!(register, "rdmsr; xchg rax, rsi; wrmsr; xchg rax, rsi");
    }

    if has_keys {
        swap!(0, "rdpkru; xchg rax, rsi; wrpkru; xchg rax, rsi");
    }
    if has_avx_512 {
        swap!(0, "vmovq rax, xmm31; vmovq xmm31, rsi");
        swap!(0, "kmovw eax, k7; kmovw k7, esi");
    }
    found
}

pub fn triple_fault() -> ! {
    // SAFETY: there is no handler for this fault or those that follow, so the machine ends.
    unsafe { asm!("ud2", options(noreturn)) }
}

pub const fn registers(slot: usize) -> u64 {
    0xfeb0_0000 + 0x200 * slot as u64
}

pub fn transport(slot: usize) -> Option<MmioTransport<'static>> {
    // SAFETY: the address holds a device's registers, which are accessed only with plain `mov` instructions.
    unsafe { MmioTransport::new(NonNull::new(registers(slot) as _)?, 0x200).ok() }
}

/// A `Hal` for identity-mapped memory.
pub struct Direct;

fn layout(pages: usize) -> Layout {
    let Ok(layout) = Layout::from_size_align(pages * PAGE_SIZE, PAGE_SIZE) else {
        panic!("{pages} pages do not fit into the address space");
    };
    layout
}

// SAFETY: pages come zeroed and aligned from the heap, and devices reach all memory at the same addresses.
unsafe impl Hal for Direct {
    fn dma_alloc(pages: usize, _: BufferDirection, _: bool) -> (PhysAddr, NonNull<u8>) {
        // SAFETY: drivers ask for at least a page.
        let start = unsafe { alloc_zeroed(layout(pages)) };
        // Physical address 0 tells the driver that the allocation failed.
        let pointer = NonNull::new(start).unwrap_or(NonNull::dangling());
        (start as _, pointer)
    }

    unsafe fn dma_dealloc(_: PhysAddr, start: NonNull<u8>, pages: usize, _: bool) -> i32 {
        // SAFETY: `start` was returned by `dma_alloc` for the same number of pages.
        unsafe { dealloc(start.as_ptr(), layout(pages)) };
        0
    }

    unsafe fn mmio_phys_to_virt(address: PhysAddr, _: usize) -> NonNull<u8> {
        unreachable!("only drivers for PCI map registers, such as those at {address:#x}")
    }

    unsafe fn share(buffer: NonNull<[u8]>, _: BufferDirection, _: bool) -> PhysAddr {
        buffer.cast::<u8>().as_ptr() as _
    }

    unsafe fn unshare(_: PhysAddr, _: NonNull<[u8]>, _: BufferDirection, _: bool) {}
}

/// Defines MMIO accessors that are never inlined. The monitor emulates only plain `mov` instructions, and the compiler
/// would fold an inlined read into a comparison.
macro_rules! plain_moves {
    ($( $read:ident $write:ident $word:ty; )+) => {
        impl MmioOps for Direct {$(
            #[inline(never)]
            unsafe fn $read(from: *const $word) -> $word {
                // SAFETY: the caller vouches for the address.
                unsafe { from.read_volatile() }
            }

            #[inline(never)]
            unsafe fn $write(to: *mut $word, value: $word) {
                // SAFETY: the caller vouches for the address.
                unsafe { to.write_volatile(value) }
            }
        )+}
    };
}

plain_moves! { read_u8 write_u8 u8; read_u16 write_u16 u16; read_u32 write_u32 u32; read_u64 write_u64 u64; }
safe_mmio::set_mmio_ops!(Direct);

/// Submits pairs of input and output to queue 0 at once, and waits for all of them.
pub fn exchange(
    registers: &mut impl Transport,
    queue: &mut VirtQueue<Direct, 64>,
    batch: &mut [(Vec<u8>, Vec<u8>)],
) -> virtio_drivers::Result {
    assert!(2 * batch.len() <= queue.available_desc());
    let mut tokens = Vec::new();
    for (input, output) in &mut *batch {
        // SAFETY: the queue has room for the whole batch, which is left alone until it is popped.
        tokens.push(unsafe { queue.add(&[input], &mut [output]) }?);
    }
    registers.notify(0);
    while queue.available_desc() < 64 {
        core::hint::spin_loop();
        if let Some(token) = queue.peek_used()
            && let Some(at) = tokens.iter().position(|it| *it == token)
        {
            let (input, output) = &mut batch[at];
            // SAFETY: these are the buffers of that token.
            unsafe { queue.pop_used(token, &[input], &mut [output]) }?;
        }
    }
    Ok(())
}

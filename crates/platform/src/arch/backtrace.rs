//! Backtraces: walks the chain of saved frame pointers.

/// The size of a saved frame, which holds the caller's frame pointer and the return address.
const FRAME_BYTES: u64 = 16;
/// Maximum number of frames to walk. This is more than fit on the largest stack.
const FRAMES_MAX: usize = 8192;

/// Visits the return addresses, starting at `frame_pointer`.
///
/// `is_readable` must report whether a frame's bytes are mapped, so that a broken chain ends the walk safely. The chain
/// may continue on another stack after an exception.
pub fn walk(
    frame_pointer: u64,
    is_readable: impl Fn(u64, u64) -> bool,
    mut visit: impl FnMut(u64),
) {
    let mut frame = frame_pointer;
    for _ in 0..FRAMES_MAX {
        let is_valid = frame != 0 && frame.is_multiple_of(8) && is_readable(frame, FRAME_BYTES);
        if !is_valid {
            return;
        }
        // SAFETY: `is_readable` has confirmed that both words are mapped.
        let [next, return_address] = unsafe { (frame as *const [u64; 2]).read() };
        if return_address == 0 {
            return;
        }
        visit(return_address);
        if next == frame {
            return;
        }
        frame = next;
    }
}

/// The frame pointer of the caller.
#[inline(always)]
pub fn frame_pointer() -> u64 {
    let pointer: u64;
    // SAFETY: reads a register.
    unsafe {
        core::arch::asm!("mov {}, rbp", out(reg) pointer, options(nomem, nostack, preserves_flags))
    };
    pointer
}

/// Returns the return address and frame pointer of a thread that is not running. `stack_pointer` is the value that
/// `context::switch` saved.
pub fn saved_frame(stack_pointer: u64) -> (u64, u64) {
    // SAFETY: the thread's stack stays mapped and holds the complete switch frame: r15, r14, r13, r12, rbx, rbp, return
    // address.
    let words = unsafe { (stack_pointer as *const [u64; 7]).read() };
    (words[6], words[5])
}

//! Memory for simulated frames, which outlives the worlds that use it.
//!
//! Frame memory is `'static` and never freed. All worlds share one pool, so that thousands of them do not exhaust the
//! host's memory.

use rayos_base::buffer::Buffer;
use rayos_base::network_port::{FRAME_START, Frame};
use std::sync::{Mutex, PoisonError};

/// Buffer sizes for ordinary frames and for segmentation offload.
const SIZES: [usize; 2] = [10 * 1024, 68 * 1024];

static FREE: [Mutex<Vec<&'static mut [u8]>>; 2] = [const { Mutex::new(Vec::new()) }; 2];

/// Takes a frame of `bytes` from the pool. Returns `None` if that is more than any device accepts.
pub fn take(bytes: usize) -> Option<Frame> {
    let class = SIZES.iter().position(|size| FRAME_START + bytes <= *size)?;
    let mut free = FREE[class].lock().unwrap_or_else(PoisonError::into_inner);
    let memory = free.pop();
    drop(free);
    let memory = memory.unwrap_or_else(|| Box::leak(vec![0; SIZES[class]].into()));
    let address = memory.as_ptr() as u64;
    Some(Frame::new(
        Buffer::new(memory, address),
        FRAME_START..FRAME_START + bytes,
    ))
}

pub fn release(frame: Frame) {
    let memory = frame.into_buffer().into_bytes();
    if let Some(class) = SIZES.iter().position(|size| *size == memory.len()) {
        let mut free = FREE[class].lock().unwrap_or_else(PoisonError::into_inner);
        free.push(memory);
    }
}

//! Buffers for network frames and disk sectors.
//!
//! Devices access these buffers directly.

use super::MemoryError;
use super::backing::DmaPages;
use rayos_base::buffer::Buffer;

/// Allocates at least `bytes` in whole pages, which are not cleared.
pub fn allocate_buffer(bytes: usize) -> Result<Buffer, MemoryError> {
    let backing = DmaPages::allocate(bytes, false)?;
    let address = backing.address();
    let length = backing.bytes();
    let device_address = backing.device_address();
    core::mem::forget(backing);
    // SAFETY: the pages are mapped and owned by this buffer alone, until `release_buffer` consumes the only slice of
    // them.
    let bytes = unsafe { core::slice::from_raw_parts_mut(address as *mut u8, length) };
    Ok(Buffer::new(bytes, device_address))
}

/// Frees a buffer from `allocate_buffer`. If given only part of such a buffer, returns it as the error.
///
/// No device may access the buffer any more.
#[cfg(not(target_os = "none"))]
pub fn release_buffer(buffer: Buffer) -> Result<(), Buffer> {
    let is_own = buffer.bytes().as_ptr() as u64 == buffer.device_address();
    match DmaPages::from_raw(buffer.device_address(), buffer.capacity() as u64) {
        Some(backing) if is_own => {
            drop(backing);
            Ok(())
        }
        other => {
            core::mem::forget(other);
            Err(buffer)
        }
    }
}

/// Frees a buffer from `allocate_buffer`, or whole pages of one; anything else is returned
/// as an error.
///
/// No device may access the buffer any more.
#[cfg(target_os = "none")]
pub fn release_buffer(buffer: Buffer) -> Result<(), Buffer> {
    use super::layout::{PAGE_BYTES, to_direct};
    let physical = buffer.device_address();
    let bytes = buffer.capacity() as u64;
    // Only `allocate_buffer` hands out static slices of the direct map. A buffer that covers whole pages of the direct
    // map must therefore have come from that function.
    let is_own = buffer.bytes().as_ptr() as u64 == to_direct(physical)
        && physical.is_multiple_of(PAGE_BYTES)
        && bytes.is_multiple_of(PAGE_BYTES)
        && bytes > 0;
    if !is_own {
        return Err(buffer);
    }
    drop(DmaPages::from_raw(physical, bytes));
    Ok(())
}

/// The DMA address of `bytes`; `None` unless they are physically contiguous.
#[cfg(target_os = "none")]
pub fn device_address_of(bytes: &[u8]) -> Option<u64> {
    use super::address_space::translate;
    let first = translate(bytes.as_ptr() as u64)?;
    let mut joined = first.bytes_left;
    while joined < bytes.len() as u64 {
        let next = translate(bytes.as_ptr() as u64 + joined)?;
        joined += (next.physical == first.physical + joined).then_some(next.bytes_left)?;
    }
    Some(first.physical)
}

/// Returns the DMA address of `bytes`. On the host, this is their virtual address.
#[cfg(not(target_os = "none"))]
pub fn device_address_of(bytes: &[u8]) -> Option<u64> {
    Some(bytes.as_ptr() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{read_as_device, write_as_device};

    #[test]
    fn a_device_can_access_a_buffer_until_it_is_released() {
        let mut buffer = allocate_buffer(5000).unwrap();
        assert_eq!(buffer.capacity(), 8192);
        let address = buffer.device_address();
        assert!(write_as_device(address + 8190, &[1, 2]));
        assert!(!write_as_device(address + 8190, &[1, 2, 3]));
        assert_eq!(buffer.bytes()[8190..], [1, 2]);
        buffer.bytes_mut()[0] = 9;
        let mut seen = [0];
        assert!(read_as_device(address, &mut seen) && seen == [9]);
        assert!(release_buffer(buffer).is_ok());
    }

    #[test]
    fn a_foreign_buffer_cannot_be_released() {
        let foreign = Buffer::new(std::vec![0; 4096].leak(), 4096);
        assert!(release_buffer(foreign).is_err());
    }
}

//! Bounds-checked access to a host call's arguments and the caller's memory.

use crate::WasiResult;
use crate::errno::Errno;
use core::slice::Iter;

/// The linear memory of the program that makes a host call.
pub(crate) struct GuestMemory<'a> {
    memory: &'a mut [u8],
}

/// A string or an array in the guest's memory. `length` counts its elements.
#[derive(Clone, Copy)]
pub(crate) struct GuestSlice {
    pub(crate) address: u32,
    pub(crate) length: u32,
}

/// The type of a host function's parameter.
pub(crate) trait Parameter {
    /// Takes the value from the front of the raw arguments.
    fn take(raw: &mut Iter<u64>) -> Self;
}

impl Parameter for u64 {
    #[inline]
    fn take(raw: &mut Iter<u64>) -> Self {
        raw.next().copied().unwrap_or(0)
    }
}

impl Parameter for u32 {
    #[inline]
    fn take(raw: &mut Iter<u64>) -> Self {
        u64::take(raw) as Self
    }
}

impl Parameter for GuestSlice {
    #[inline]
    fn take(raw: &mut Iter<u64>) -> Self {
        let address = u32::take(raw);
        let length = u32::take(raw);
        Self { address, length }
    }
}

/// Size of an `iovec` in the guest's memory.
const IOVEC_BYTES: u32 = 8;
/// Maximum buffers per call, like `IOV_MAX` on other systems. A call cannot be interrupted, so a longer list results in
/// a short read or write.
const IOVECS_MAX: u32 = 1024;

impl<'a> GuestMemory<'a> {
    pub(crate) const fn new(memory: &'a mut [u8]) -> Self {
        Self { memory }
    }

    pub(crate) fn bytes(&self, at: u32, length: u32) -> Result<&[u8], Errno> {
        let start = at as usize;
        let length = length as usize;
        let bytes = self.memory.get(start..).and_then(|rest| rest.get(..length));
        bytes.ok_or(Errno::Fault)
    }

    pub(crate) fn bytes_mut(&mut self, at: u32, length: u32) -> Result<&mut [u8], Errno> {
        let start = at as usize;
        let length = length as usize;
        let rest = self.memory.get_mut(start..);
        let bytes = rest.and_then(|rest| rest.get_mut(..length));
        bytes.ok_or(Errno::Fault)
    }

    pub(crate) fn read_str(&self, text: GuestSlice) -> Result<&str, Errno> {
        let bytes = self.bytes(text.address, text.length)?;
        core::str::from_utf8(bytes).map_err(|_| Errno::IllegalBytes)
    }

    pub(crate) fn read_u32(&self, at: u32) -> Result<u32, Errno> {
        let bytes = self.bytes(at, 4)?.try_into();
        bytes.map(u32::from_le_bytes).map_err(|_| Errno::Fault)
    }

    pub(crate) fn read_u64(&self, at: u32) -> Result<u64, Errno> {
        let bytes = self.bytes(at, 8)?.try_into();
        bytes.map(u64::from_le_bytes).map_err(|_| Errno::Fault)
    }

    pub(crate) fn write_bytes(&mut self, at: u32, bytes: &[u8]) -> Result<(), Errno> {
        let length = u32::try_from(bytes.len()).map_err(|_| Errno::Fault)?;
        self.bytes_mut(at, length)?.copy_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn write_u32(&mut self, at: u32, value: u32) -> Result<(), Errno> {
        self.write_bytes(at, &value.to_le_bytes())
    }

    pub(crate) fn write_u64(&mut self, at: u32, value: u64) -> Result<(), Errno> {
        self.write_bytes(at, &value.to_le_bytes())
    }

    /// Passes each buffer of the `iovec` array `iovs` to `transfer`, which reads or fills it. Stops at a
    /// short count, and returns the total number of bytes.
    pub(crate) fn for_each_iovec(
        &mut self,
        iovs: GuestSlice,
        mut transfer: impl FnMut(&mut [u8]) -> WasiResult<usize>,
    ) -> WasiResult<u32> {
        let mut total = 0_u32;
        for index in 0..iovs.length.min(IOVECS_MAX) {
            let iovec = self.read_u64(iovs.address.saturating_add(index * IOVEC_BYTES))?;
            let bytes = self.bytes_mut(iovec as u32, (iovec >> 32) as u32)?;
            let count = transfer(bytes)?;
            total = total.saturating_add(count as u32);
            if count < bytes.len() {
                break;
            }
        }
        Ok(total)
    }
}

/// Copies as many bytes as fit, and returns their number.
pub(crate) fn copy_prefix(from: &[u8], into: &mut [u8]) -> usize {
    let count = from.len().min(into.len());
    into[..count].copy_from_slice(&from[..count]);
    count
}

//! Bounds-checked access to a program's linear memory.

use crate::errno::Errno;

pub struct LinearMemory<'a>(pub &'a mut [u8]);

/// A buffer in the guest's memory.
#[derive(Clone, Copy)]
pub(crate) struct IoVec {
    at: u32,
    length: u32,
}

/// Size of an `iovec` in the guest's memory.
const IOVEC_BYTES: u32 = 8;
/// Maximum buffers per call, like `IOV_MAX` on other systems. A call cannot be interrupted, so a longer list results in
/// a short read or write.
const IOVECS_MAX: u32 = 1024;

impl LinearMemory<'_> {
    pub fn bytes(&self, at: u32, length: u32) -> Result<&[u8], Errno> {
        let (start, length) = (at as usize, length as usize);
        let bytes = self.0.get(start..).and_then(|rest| rest.get(..length));
        bytes.ok_or(Errno::Fault)
    }

    pub(crate) fn bytes_mut(&mut self, at: u32, length: u32) -> Result<&mut [u8], Errno> {
        let (start, length) = (at as usize, length as usize);
        let rest = self.0.get_mut(start..);
        let bytes = rest.and_then(|rest| rest.get_mut(..length));
        bytes.ok_or(Errno::Fault)
    }

    pub fn text(&self, at: u32, length: u32) -> Result<&str, Errno> {
        core::str::from_utf8(self.bytes(at, length)?).map_err(|_| Errno::IllegalBytes)
    }

    pub(crate) fn u32(&self, at: u32) -> Result<u32, Errno> {
        let bytes = self.bytes(at, 4)?.try_into();
        bytes.map(u32::from_le_bytes).map_err(|_| Errno::Fault)
    }

    pub fn u64(&self, at: u32) -> Result<u64, Errno> {
        let bytes = self.bytes(at, 8)?.try_into();
        bytes.map(u64::from_le_bytes).map_err(|_| Errno::Fault)
    }

    pub fn set(&mut self, at: u32, bytes: &[u8]) -> Result<(), Errno> {
        let length = u32::try_from(bytes.len()).map_err(|_| Errno::Fault)?;
        self.bytes_mut(at, length)?.copy_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn set_u32(&mut self, at: u32, value: u32) -> Result<(), Errno> {
        self.set(at, &value.to_le_bytes())
    }

    pub(crate) fn set_u64(&mut self, at: u32, value: u64) -> Result<(), Errno> {
        self.set(at, &value.to_le_bytes())
    }

    /// Reads one entry of an `iovec` array.
    fn iovec(&self, list: u32, index: u32) -> Result<IoVec, Errno> {
        let at = index
            .checked_mul(IOVEC_BYTES)
            .and_then(|offset| list.checked_add(offset))
            .ok_or(Errno::Fault)?;
        Ok(IoVec {
            at: self.u32(at)?,
            length: self.u32(at.checked_add(4).ok_or(Errno::Fault)?)?,
        })
    }

    /// Passes each buffer to `take`, stopping at a short count. Returns the total bytes taken.
    pub(crate) fn gather(
        &self,
        (list, count): (u32, u32),
        mut take: impl FnMut(&[u8]) -> Result<usize, Errno>,
    ) -> Result<u32, Errno> {
        let mut total = 0_u32;
        for index in 0..count.min(IOVECS_MAX) {
            let iovec = self.iovec(list, index)?;
            let bytes = self.bytes(iovec.at, iovec.length)?;
            let taken = take(bytes)?;
            total = total.saturating_add(taken as u32);
            if taken < bytes.len() {
                break;
            }
        }
        Ok(total)
    }

    /// Passes each buffer to `fill`, stopping at a short count. Returns the total bytes filled.
    pub(crate) fn scatter(
        &mut self,
        (list, count): (u32, u32),
        mut fill: impl FnMut(&mut [u8]) -> Result<usize, Errno>,
    ) -> Result<u32, Errno> {
        let mut total = 0_u32;
        for index in 0..count.min(IOVECS_MAX) {
            let iovec = self.iovec(list, index)?;
            let bytes = self.bytes_mut(iovec.at, iovec.length)?;
            let filled = fill(bytes)?;
            total = total.saturating_add(filled as u32);
            if filled < iovec.length as usize {
                break;
            }
        }
        Ok(total)
    }
}

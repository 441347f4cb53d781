//! Temporary buffers of library functions, within the memory limit.

use alloc::vec::Vec;

use crate::{Args, Lua, Result};

/// How many bytes a function examines one by one between two chances to pause.
pub(super) const BLOCK_SIZE: usize = 4096;
/// The fuel that a function which cannot pause may spend on its arguments.
const ARGUMENTS_FUEL_MAX: u64 = 1 << 20;

/// Bytes in the buffers of functions that are waiting for Lua code, which can call them again.
#[derive(Default)]
pub(super) struct Suspended(pub usize);

impl Lua {
    pub(super) fn grow_buffer<T>(&mut self, buffer: &mut Vec<T>, additional: usize) -> Result<()> {
        let needed = buffer.len().saturating_add(additional);
        if needed > buffer.capacity() {
            // Fixed, because the layout of a type can differ between the builds of two replicas.
            let item_size = if size_of::<T>() == 1 { 1 } else { 48 };
            let capacity = needed.max(buffer.len() / 2 * 3 + 128 / item_size);
            let suspended = self.state::<Suspended>().0;
            self.check_memory(capacity.min(usize::MAX >> 16) * item_size + suspended)?;
            self.charge_bytes(capacity * item_size)?;
            buffer.reserve_exact(capacity - buffer.len());
        }
        Ok(())
    }

    pub(super) fn write(&mut self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.charge_bytes(bytes.len())?;
        self.grow_buffer(out, bytes.len())?;
        out.extend_from_slice(bytes);
        Ok(())
    }

    /// Visits the positions of all arguments. Each can be a long string that must be parsed as a number.
    pub(super) fn for_each_arg(
        &mut self,
        args: Args,
        mut visit: impl FnMut(&mut Self, usize) -> Result<()>,
    ) -> Result<()> {
        let start = self.fuel_used();
        (1..=args.len()).try_for_each(|n| {
            self.charge(4)?;
            if self.fuel_used() - start > ARGUMENTS_FUEL_MAX {
                return Err(self.arg_error(args, n, "arguments too long"));
            }
            visit(self, n)
        })
    }

    /// Charges for a turn of a loop, and pauses if the slice is used up.
    pub(super) async fn work(&mut self, units: usize) -> Result<()> {
        self.charge(units)?;
        self.pause().await;
        Ok(())
    }

    /// Splits `bytes` before the first byte for which `stop` holds, or else at the end.
    pub(super) async fn scan<'a>(
        &mut self,
        bytes: &'a [u8],
        stop: impl Fn(u8) -> bool,
    ) -> Result<(&'a [u8], &'a [u8])> {
        for (index, block) in bytes.chunks(BLOCK_SIZE).enumerate() {
            let found = block.iter().position(|byte| stop(*byte));
            self.work(2 + found.unwrap_or(block.len()) / 4).await?;
            if let Some(offset) = found {
                return Ok(bytes.split_at(index * BLOCK_SIZE + offset));
            }
        }
        Ok((bytes, &[]))
    }
}

//! Device registers: MMIO on real hardware, a model in tests.

/// Registers in one range, little-endian, addressed by offset.
///
/// Outside the range, reads return all ones and writes are ignored, as on a bus with no device.
pub trait Registers {
    /// Returns the size of the register range in bytes.
    fn bytes(&self) -> usize;
    fn read_u8(&self, offset: usize) -> u8;
    fn read_u16(&self, offset: usize) -> u16;
    fn read_u32(&self, offset: usize) -> u32;
    fn write_u8(&self, offset: usize, value: u8);
    fn write_u16(&self, offset: usize, value: u16);
    fn write_u32(&self, offset: usize, value: u32);

    /// Writes two 32-bit halves, low first, which also works on devices without 64-bit access.
    fn write_u64(&self, offset: usize, value: u64) {
        self.write_u32(offset, value as u32);
        self.write_u32(offset + 4, (value >> 32) as u32);
    }
}

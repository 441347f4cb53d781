//! Little-endian numbers in sectors.

/// Writes consecutive fields into a slice. Panics if they do not fit.
pub struct SliceWriter<'a> {
    bytes: &'a mut [u8],
    at: usize,
}

impl<'a> SliceWriter<'a> {
    pub(crate) const fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    pub(crate) fn put(&mut self, field: &[u8]) -> &mut Self {
        let end = self.at + field.len();
        self.bytes[self.at..end].copy_from_slice(field);
        self.at = end;
        self
    }

    pub fn u64(&mut self, field: u64) -> &mut Self {
        self.put(&field.to_le_bytes())
    }

    pub(crate) fn u32(&mut self, field: u32) -> &mut Self {
        self.put(&field.to_le_bytes())
    }

    pub(crate) fn written(&self) -> &[u8] {
        &self.bytes[..self.at]
    }
}

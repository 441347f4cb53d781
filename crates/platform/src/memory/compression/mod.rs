//! Compressed pages, of containers and of virtual machines alike.

mod chunks;

pub use chunks::pools;

use alloc::boxed::Box;
use lz4_flex::block as lz4;
use miniz_oxide::deflate::core as deflate;
use miniz_oxide::inflate::decompress_slice_iter_to_slice as inflate;
use rayos_base::memory_settings::CompressionLevel;
use rayos_base::sync::IrqLock;

pub const PAGE_BYTES: usize = 4096;
pub const ENCODING_NAMES: [&str; 4] = ["zero", "same-filled", "lz4", "deflate"];
/// A page that compresses to more than this stays uncompressed.
const STORED_BYTES_MAX: usize = PAGE_BYTES / 8 * 7;

const DEFLATE_LEVEL: u8 = 4;

pub type PageBytes = [u8; PAGE_BYTES];

counters! {
    /// Page compression counters.
    pub struct Counters: "compress" {
        /// Pages that were compressed.
        compressed,
        /// Pages that were decompressed.
        restored,
        /// Pages left uncompressed because they did not shrink by at least an eighth.
        incompressible,
        /// Times that a workload had to wait while pages were compressed.
        stalls,
        /// Programs that were terminated because their pages no longer fitted in memory.
        out_of_memory,
    }
}

#[derive(Clone, Default)]
pub struct CompressionStatistics {
    pub counters: Counters,
    /// The page count and total compressed size for each of `ENCODING_NAMES`.
    pub held: [(u64, u64); ENCODING_NAMES.len()],
}

static STATISTICS: IrqLock<Option<CompressionStatistics>> = IrqLock::new(None);

pub(super) fn update_statistics(change: impl FnOnce(&mut CompressionStatistics)) {
    STATISTICS.with(|it| change(it.get_or_insert_default()));
}

/// Returns the compression statistics, or `None` if compression has not been used yet.
pub fn statistics() -> Option<CompressionStatistics> {
    STATISTICS.with(|it| it.clone())
}

/// A handle to a compressed page. It packs the address of the first chunk (48 bits), the length (12 bits) and the
/// encoding (2 bits).
pub(super) struct CompressedPage(u64);

/// A page encoder whose tables are reused across a batch of pages.
pub(super) struct Compressor(PageEncoder);

impl Compressor {
    pub fn new(level: CompressionLevel) -> Self {
        Self(PageEncoder::new(level))
    }

    /// Compresses and stores a page. Returns `None` if the page does not shrink enough or memory runs out.
    pub fn store(&mut self, page: &PageBytes) -> Option<CompressedPage> {
        let Some((kind, bytes)) = self
            .0
            .encode(page)
            .filter(|it| it.1.len() <= STORED_BYTES_MAX)
        else {
            update_statistics(|it| it.counters.incompressible += 1);
            return None;
        };
        let first = chunks::write(bytes)?;
        update_statistics(|it| {
            it.counters.compressed += 1;
            it.held[kind as usize].0 += 1;
            it.held[kind as usize].1 += bytes.len() as u64;
        });
        Some(CompressedPage(
            ((first << 16 >> 2) | bytes.len() << 2 | kind as usize) as u64,
        ))
    }
}

impl CompressedPage {
    fn parts(&self) -> (usize, usize, PageEncoding) {
        // Sign-extend the 48-bit address.
        let first = (self.0 << 2) as isize >> 16;
        (
            first as usize,
            self.0 as usize >> 2 & 0xfff,
            PageEncoding::ALL[self.0 as usize & 3],
        )
    }

    pub fn read(&self, page: &mut PageBytes) {
        let (first, length, kind) = self.parts();
        let bytes = &mut [0; STORED_BYTES_MAX][..length];
        // SAFETY: `self` owns these chunks.
        unsafe { chunks::read(first, bytes) };
        invariant!(decode(kind, bytes, page), "a compressed page is damaged");
        update_statistics(|it| it.counters.restored += 1);
    }
}

/// Conversions to and from raw bits, so that a program's page table entry can own a compressed page.
#[cfg(target_os = "none")]
impl CompressedPage {
    pub fn into_bits(self) -> u64 {
        core::mem::ManuallyDrop::new(self).0
    }

    /// # Safety
    ///
    /// The bits must come from `into_bits`, and be used once.
    pub const unsafe fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

impl Drop for CompressedPage {
    fn drop(&mut self) {
        let (first, length, kind) = self.parts();
        // SAFETY: `self` owns these chunks.
        unsafe { chunks::free(first, length) };
        update_statistics(|it| {
            it.held[kind as usize].0 -= 1;
            it.held[kind as usize].1 -= length as u64;
        });
    }
}

#[derive(Clone, Copy)]
pub enum PageEncoding {
    Zero,
    SameFilled,
    Lz4,
    Deflate,
}

impl PageEncoding {
    pub const ALL: [Self; 4] = [Self::Zero, Self::SameFilled, Self::Lz4, Self::Deflate];
}

pub struct PageEncoder {
    /// Deflate is tried if the output of LZ4 is longer than this.
    deflate_threshold: usize,
    lz4: [u8; lz4::get_maximum_output_size(PAGE_BYTES)],
    deflated: PageBytes,
    deflater: Option<Box<deflate::CompressorOxide>>,
}

impl PageEncoder {
    pub fn new(level: CompressionLevel) -> Self {
        let deflate_threshold = match level {
            CompressionLevel::None | CompressionLevel::Fast => usize::MAX,
            CompressionLevel::Balanced => PAGE_BYTES / 2,
            CompressionLevel::Best => PAGE_BYTES / 16,
        };
        Self {
            deflate_threshold,
            lz4: [0; _],
            deflated: [0; _],
            deflater: None,
        }
    }

    pub fn encode<'a>(&'a mut self, page: &'a PageBytes) -> Option<(PageEncoding, &'a [u8])> {
        let (words, _) = page.as_chunks::<8>();
        if words.iter().all(|word| *word == words[0]) {
            return Some(if words[0] == [0; 8] {
                (PageEncoding::Zero, &[])
            } else {
                (PageEncoding::SameFilled, &words[0])
            });
        }
        let length = lz4::compress_into(page, &mut self.lz4).ok()?;
        if length > self.deflate_threshold {
            let deflater = self.deflater.get_or_insert_with(new_deflater);
            deflater.reset();
            let (status, _, shorter) = deflate::compress(
                deflater,
                page,
                &mut self.deflated,
                deflate::TDEFLFlush::Finish,
            );
            // Deflate is slower to decode, so its output must be clearly smaller.
            if status == deflate::TDEFLStatus::Done && shorter < length - length / 16 {
                return Some((PageEncoding::Deflate, &self.deflated[..shorter]));
            }
        }
        Some((PageEncoding::Lz4, &self.lz4[..length]))
    }
}

/// Creates the Deflate compressor. This needs a large stack frame, so it must not be inlined.
#[inline(never)]
fn new_deflater() -> Box<deflate::CompressorOxide> {
    let mut deflater = Box::<deflate::CompressorOxide>::default();
    deflater.set_format_and_level(miniz_oxide::DataFormat::Raw, DEFLATE_LEVEL);
    deflater
}

/// Returns whether `bytes` decoded to a whole page.
pub fn decode(kind: PageEncoding, bytes: &[u8], page: &mut PageBytes) -> bool {
    match kind {
        PageEncoding::Zero | PageEncoding::SameFilled => {
            page.as_chunks_mut::<8>()
                .0
                .fill(bytes.try_into().unwrap_or_default());
            true
        }
        PageEncoding::Lz4 => matches!(lz4::decompress_into(bytes, page), Ok(PAGE_BYTES)),
        PageEncoding::Deflate => matches!(
            inflate(page, [bytes].into_iter(), false, true),
            Ok(PAGE_BYTES)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn pages_of_every_kind_round_trip_and_random_ones_stay_uncompressed() {
        let mut prng = Prng::new(5);
        let mut kinds = [false; 4];
        for (level, step) in [
            (CompressionLevel::Fast, 1),
            (CompressionLevel::Balanced, 97),
            (CompressionLevel::Best, 97),
        ] {
            let mut compressor = Compressor::new(level);
            let mut held = Vec::new();
            for length in (0..3400).step_by(step).chain([0]) {
                let mut page = [held.len() as u8; PAGE_BYTES];
                let letters = 2 + prng.below(255);
                page[..length].fill_with(|| prng.below(letters) as u8);
                held.push((compressor.store(&page).unwrap(), page));
            }
            let mut read = [1; PAGE_BYTES];
            for (stored, page) in held {
                stored.read(&mut read);
                assert_eq!(read, page);
                kinds[stored.parts().2 as usize] = true;
            }
            prng.fill(&mut read);
            assert!(compressor.store(&read).is_none());
        }
        assert_eq!(kinds, [true; 4]);
    }
}

//! Chooses how a page is encoded.

use super::{PAGE_BYTES, PageBytes};
use alloc::boxed::Box;
use lz4_flex::block as lz4;
use miniz_oxide::deflate::core as deflate;
use miniz_oxide::inflate::decompress_slice_iter_to_slice as inflate;
use rayos_base::memory_settings::CompressionLevel;

const DEFLATE_LEVEL: u8 = 4;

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

pub struct Encoder {
    /// Deflate is tried if LZ4 leaves more than this.
    deflate_threshold: usize,
    lz4: [u8; lz4::get_maximum_output_size(PAGE_BYTES)],
    deflated: PageBytes,
    deflater: Option<Box<deflate::CompressorOxide>>,
}

impl Encoder {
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

/// Not inlined, because it takes much of the stack.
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

//! A program that writes the same files wherever it runs.
//!
//! `rustc` compiles this file on its own, for guests. There it is much quicker than a download or `/dev/urandom`.
//!
//! - `write-files DIRECTORY mixed MIB` writes incompressible files of 1 KiB to 32 MiB.
//! - `write-files DIRECTORY home` writes photos, documents and a database.
//! - `write-files DIRECTORY day` changes those as a day does.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

const MIB: u64 = 1 << 20;
const BUFFER_BYTES: u64 = 128 << 10;
const FILES_PER_FOLDER: u32 = 100;

const PHOTOS_BYTES: u64 = 192 * MIB;
const DOCUMENTS_BYTES: u64 = 16 * MIB;
const DATABASE_BYTES: u64 = 48 * MIB;
const PAGE_BYTES: u64 = 8 << 10;
const NEW_PHOTOS_BYTES: u64 = 8 * MIB;
const CHANGED_PAGES: u32 = 200;

/// The sizes of files, as powers of two.
const SMALL: Range<u64> = 10..14;
const LARGE: Range<u64> = 14..25;
const PHOTO: Range<u64> = 20..23;
const DOCUMENT: Range<u64> = 10..15;

#[derive(Clone, Copy)]
enum Content {
    Random,
    /// Words of eight letters from a vocabulary of 256, which compress about as well as prose.
    Text,
}

/// Generates data with splitmix64.
struct Generator {
    state: u64,
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

impl Generator {
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.state)
    }

    fn bytes(&mut self, content: Content, length: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length as usize + 8);
        for _ in 0..length.div_ceil(8) {
            let word = match content {
                Content::Random => self.next(),
                Content::Text => {
                    mix(self.next() % 256) & 0x0f0f_0f0f_0f0f_0f0f | 0x6060_6060_6060_6060
                }
            };
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        bytes.truncate(length as usize);
        bytes
    }

    /// A page of a table, with keys that do not compress and text that does.
    fn page(&mut self) -> Vec<u8> {
        let keys = self.bytes(Content::Random, PAGE_BYTES / 4);
        let text = self.bytes(Content::Text, PAGE_BYTES / 4 * 3);
        [keys, text].concat()
    }

    /// Writes the files `0/0`, `0/1` and so on. Each of the `powers` is equally likely for a file's size.
    fn write_files(
        &mut self,
        directory: &Path,
        content: Content,
        powers: Range<u64>,
        mut left_bytes: u64,
    ) -> io::Result<()> {
        let mut number = 0;
        while left_bytes > 0 {
            let base = 1 << (powers.start + self.next() % (powers.end - powers.start));
            let size = left_bytes.min(base + self.next() % base);

            let folder = directory.join((number / FILES_PER_FOLDER).to_string());
            if number % FILES_PER_FOLDER == 0 {
                fs::create_dir_all(&folder)?;
            }
            let mut file = File::create(folder.join(number.to_string()))?;
            for offset in (0..size).step_by(BUFFER_BYTES as usize) {
                file.write_all(&self.bytes(content, BUFFER_BYTES.min(size - offset)))?;
            }

            left_bytes -= size;
            number += 1;
        }
        Ok(())
    }
}

fn write_mixed(root: &Path, bytes: u64) -> io::Result<()> {
    let mut generator = Generator { state: 1 };
    let small_bytes = bytes / 256;
    let large_bytes = bytes - small_bytes;
    generator.write_files(&root.join("small"), Content::Random, SMALL, small_bytes)?;
    generator.write_files(&root.join("large"), Content::Random, LARGE, large_bytes)
}

fn write_home(root: &Path) -> io::Result<()> {
    let mut generator = Generator { state: 2 };
    let photos = root.join("photos");
    generator.write_files(&photos, Content::Random, PHOTO, PHOTOS_BYTES)?;
    let documents = root.join("documents");
    generator.write_files(&documents, Content::Text, DOCUMENT, DOCUMENTS_BYTES)?;

    let mut database = File::create(root.join("database"))?;
    for _ in 0..DATABASE_BYTES / PAGE_BYTES {
        database.write_all(&generator.page())?;
    }
    Ok(())
}

fn write_day(root: &Path) -> io::Result<()> {
    let mut generator = Generator { state: 3 };
    let photos = root.join("photos/new");
    generator.write_files(&photos, Content::Random, PHOTO, NEW_PHOTOS_BYTES)?;

    let database = File::options().write(true).open(root.join("database"))?;
    for _ in 0..CHANGED_PAGES {
        let index = generator.next() % (DATABASE_BYTES / PAGE_BYTES);
        database.write_all_at(&generator.page(), index * PAGE_BYTES)?;
    }
    Ok(())
}

fn main() -> io::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [root, "mixed", mib] => {
            let mib: u64 = mib.parse().map_err(io::Error::other)?;
            write_mixed(Path::new(root), mib * MIB)
        }
        [root, "home"] => write_home(Path::new(root)),
        [root, "day"] => write_day(Path::new(root)),
        _ => Err(io::Error::other("expected DIRECTORY mixed MIB|home|day")),
    }
}

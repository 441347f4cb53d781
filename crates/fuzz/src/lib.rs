//! Fuzz targets for the code that reads untrusted input.
//!
//! See docs/contributing/testing.md.

pub mod corpus;
#[path = "../../init/src/entries.rs"]
mod entries;
mod targets;

use rayos_sim::Heap;

pub use targets::TARGETS;

/// Separates the messages of an input. Unlike a length prefix, it survives insertions and deletions.
const SEPARATOR: &[u8] = b"\xfe|\xfd";

/// Feeds an input to the kernel, and returns `Some` if it was accepted. Panics if it finds a bug.
type Harness = fn(&[u8]) -> Option<()>;

/// A group of related harnesses that are fuzzed together. The first byte of an input selects the harness.
pub struct Target {
    pub name: &'static str,
    harnesses: &'static [(&'static str, Harness)],
    corpus: &'static str,
    heap_bytes_max: usize,
    /// The CPU time limit for one input in the instrumented build. Tests do not enforce the limit, because speed
    /// depends on the host.
    pub cpu_secs_max: f64,
}

impl Target {
    /// Runs an input and returns whether it was accepted. Aborts the process if the run exceeds the target's memory
    /// limit.
    pub fn run(&self, input: &[u8]) -> bool {
        thread_local!(static HEAP: Heap = Heap::default());
        let heap = HEAP.with(|heap| *heap);
        heap.set_free_bytes(self.heap_bytes_max);
        let ((_, harness), bytes) = self.select(input);
        heap.track_allocations(|| harness(bytes)).is_some()
    }

    fn select<'a>(&self, mut input: &'a [u8]) -> ((&'static str, Harness), &'a [u8]) {
        let index = input.split_off_first().map_or(0, |it| usize::from(*it));
        (self.harnesses[index % self.harnesses.len()], input)
    }
}

fn messages(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let bytes = rest?;
        let end = bytes
            .windows(SEPARATOR.len())
            .position(|it| it == SEPARATOR);
        rest = end.map(|end| &bytes[end + SEPARATOR.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    })
}

/// Truncates `bytes`, or pads them with zeros.
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    let length = bytes.len().min(N);
    array[..length].copy_from_slice(&bytes[..length]);
    array
}

fn text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok()
}

/// Turns a parser's `Option` or `Result` into the result of a harness, and keeps the optimiser from removing the call.
fn accepted(parsed: impl IntoIterator) -> Option<()> {
    std::hint::black_box(parsed).into_iter().next().map(drop)
}

//! The settings of the heap and of memory compression.

use crate::quantity::parse_size;

pub const OVERCOMMIT_PERCENT_MAX: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeapDebug {
    Off,
    Check,
    Trace,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompressionLevel {
    None,
    /// Uses LZ4.
    Fast,
    /// Uses LZ4, and falls back to Deflate for pages that LZ4 does not shrink by half.
    Balanced,
    /// Uses whichever of LZ4 and Deflate gives the smaller result.
    Best,
}

impl CompressionLevel {
    pub const ALL: [Self; 4] = [Self::None, Self::Fast, Self::Balanced, Self::Best];
    pub const NAMES: [&str; 4] = ["none", "fast", "balanced", "best"];

    pub fn parse(name: &str) -> Result<Self, &'static str> {
        let index = Self::NAMES.iter().position(|it| *it == name);
        Ok(Self::ALL[index.ok_or("must be none, fast, balanced or best")?])
    }
}

#[derive(Clone, Copy, Debug)]
pub struct MemorySettings {
    /// The heap size; if `None`, it is derived from the machine's memory.
    pub heap_bytes: Option<u64>,
    pub heap_debug: HeapDebug,
    pub compression: CompressionLevel,
    /// The memory overcommit limit for compiled containers while compression is on.
    pub overcommit_percent: u64,
}

impl MemorySettings {
    pub const DEFAULT: Self = Self {
        heap_bytes: None,
        heap_debug: HeapDebug::Off,
        compression: CompressionLevel::None,
        overcommit_percent: 200,
    };
}

pub fn parse_heap_size(value: &str) -> Result<u64, &'static str> {
    let bytes = parse_size(value).filter(|bytes| *bytes >= 20 << 20);
    bytes.ok_or("must be a size of at least 20M")
}

pub fn parse_heap_debug(value: &str) -> Result<HeapDebug, &'static str> {
    match value {
        "off" => Ok(HeapDebug::Off),
        "check" => Ok(HeapDebug::Check),
        "trace" => Ok(HeapDebug::Trace),
        _ => Err("must be off, check or trace"),
    }
}

pub fn parse_overcommit(value: &str) -> Result<u64, &'static str> {
    let percent = value
        .parse()
        .ok()
        .filter(|it| (100..=OVERCOMMIT_PERCENT_MAX).contains(it));
    percent.ok_or("must be a percentage from 100 to 1000")
}

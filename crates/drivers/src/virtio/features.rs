//! Feature bits common to all device types, and the status bits.

/// Indirect descriptor tables.
pub const INDIRECT: u64 = 1 << 28;
/// Event index: each side names the index at which it wants to be notified.
pub const EVENT_INDEX: u64 = 1 << 29;
/// Virtio 1.x; legacy devices are not supported.
pub const VERSION_1: u64 = 1 << 32;
/// A queue can be reset alone.
pub const RING_RESET: u64 = 1 << 40;

pub const STATUS_ACKNOWLEDGE: u8 = 1;
pub const STATUS_DRIVER: u8 = 2;
pub const STATUS_DRIVER_OK: u8 = 4;
pub const STATUS_FEATURES_OK: u8 = 8;
pub const STATUS_NEEDS_RESET: u8 = 64;
pub const STATUS_FAILED: u8 = 128;
/// The value read when the device is gone.
pub const STATUS_GONE: u8 = 0xff;

//! Feature bits common to all device types, and the status bits.

/// Event index: each side names the index at which it wants to be notified.
pub(crate) const EVENT_INDEX: u64 = 1 << 29;
/// Virtio 1.x; legacy devices are not supported.
pub(crate) const VERSION_1: u64 = 1 << 32;

pub(crate) const STATUS_ACKNOWLEDGE: u8 = 1;
pub(crate) const STATUS_DRIVER: u8 = 2;
pub(crate) const STATUS_DRIVER_OK: u8 = 4;
pub(crate) const STATUS_FEATURES_OK: u8 = 8;
pub(crate) const STATUS_NEEDS_RESET: u8 = 64;
/// The value read when the device is gone.
pub(crate) const STATUS_GONE: u8 = 0xff;

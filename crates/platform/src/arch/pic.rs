//! The legacy interrupt controllers (8259): remapped and masked.

use super::vectors::LEGACY_FIRST;
use pic8259::ChainedPics;

/// Spurious interrupts of masked controllers arrive on vectors of their own and are counted
/// there.
pub fn remap_and_mask() {
    // SAFETY: the vectors from `LEGACY_FIRST` on are reserved for these controllers.
    unsafe {
        let mut controllers = ChainedPics::new(LEGACY_FIRST, LEGACY_FIRST + 8);
        controllers.initialize();
        controllers.disable();
    }
}

//! The legacy interrupt controllers (8259): remapped and masked.

use super::vectors::LEGACY_FIRST;
use pic8259::ChainedPics;

/// Masks both controllers and remaps them, so that their spurious interrupts arrive on dedicated vectors.
pub fn remap_and_mask() {
    // SAFETY: the vectors from `LEGACY_FIRST` on are reserved for these controllers.
    unsafe {
        let mut controllers = ChainedPics::new(LEGACY_FIRST, LEGACY_FIRST + 8);
        controllers.initialize();
        controllers.disable();
    }
}

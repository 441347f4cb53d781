//! Where the running kernel has its compiler and its Linux runtime.

use alloc::string::String;
use core::fmt;
use rayos_block::region::DiskRegion;
use rayos_boot::{BundleEntry, BundleIndex, BundledFile};

#[derive(Default)]
pub(crate) struct Bundle {
    /// Set by `update`, which reads the boot state.
    pub source: BundleSource,
    /// By `BundledFile`: whether the last read found only copies with a wrong digest.
    pub is_damaged: [bool; BundledFile::ALL.len()],
}

#[derive(Default)]
pub(crate) enum BundleSource {
    #[default]
    Installation,
    /// It is not yet known whether the kernel is that of an update.
    Pending,
    Update(UpdateBundle),
    /// Why the update's files cannot be used. Those of the installation take their place.
    Refused(String),
}

/// The files of an update whose signature and index are verified.
pub(crate) struct UpdateBundle {
    pub slot: DiskRegion,
    pub kernel_bytes: u64,
    pub index: BundleIndex,
}

impl Bundle {
    /// Returns the running update's slot, and where it has the file.
    pub(crate) fn find_in_update(&self, file: BundledFile) -> Option<(DiskRegion, BundleEntry)> {
        let BundleSource::Update(update) = &self.source else {
            return None;
        };
        Some((update.slot, update.index.find(file, update.kernel_bytes)?))
    }

    pub(crate) fn is_intact(&self) -> bool {
        !matches!(self.source, BundleSource::Refused(_)) && !self.is_damaged.contains(&true)
    }

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if let BundleSource::Refused(why) = &self.source {
            let text = format_args!("the update's compiler and Linux runtime are not used: {why}");
            visit("update status", text);
        }
        for file in BundledFile::ALL {
            if self.is_damaged[file as usize] {
                let name = file.name();
                let text = format_args!("{name} is damaged; an update replaces it");
                visit("update status", text);
            }
        }
    }
}

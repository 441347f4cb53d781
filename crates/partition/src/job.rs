//! The progress of probing or formatting one disk.

use crate::content::OtherData;
use crate::gpt::PartitionTable;
use crate::install::{BootImage, ImageCopy};
use crate::outcome::FormatOutcome;
use crate::plan::DiskLayout;
use alloc::boxed::Box;
use rayos_base::disk::DiskInfo;
use rayos_base::oneshot::Sender;
use rayos_block::image::FormatImages;

pub(crate) struct LayoutJob {
    pub disk: usize,
    pub facts: DiskInfo,
    pub step: LayoutStep,
    /// Whether the disk was written to since the probe began.
    pub is_outdated: bool,
    pub other_data: OtherData,
    /// `None` if the disk is only probed.
    pub pending: Option<PendingFormat>,
    /// The boot image to install.
    pub image: Option<Box<BootImage>>,
}

pub(crate) struct PendingFormat {
    /// `None` if the caller has gone; formatting still runs to completion.
    pub reply: Option<Sender<FormatOutcome>>,
    pub code: Option<u32>,
}

pub(crate) enum LayoutStep {
    /// Reads the usual start of the first partition.
    ReadPartition,
    ReadPrimary,
    ReadBackup,
    /// Waits until the disk has no other requests.
    Quiesce(DiskLayout),
    Wipe {
        is_primary: bool,
        layout: DiskLayout,
    },
    FlushWiped(DiskLayout),
    Copy(ImageCopy, DiskLayout),
    WriteImages(FormatImages, DiskLayout),
    FlushImages(DiskLayout),
    WriteTable {
        is_primary: bool,
        layout: DiskLayout,
        table: PartitionTable,
    },
    FlushTable {
        is_primary: bool,
        layout: DiskLayout,
        table: PartitionTable,
    },
}

impl LayoutJob {
    /// Creates a job that only probes the disk.
    pub(crate) fn new(disk: usize, facts: DiskInfo) -> Self {
        Self {
            disk,
            facts,
            step: LayoutStep::ReadPartition,
            is_outdated: false,
            other_data: OtherData::default(),
            pending: None,
            image: None,
        }
    }

    /// The disk that the step's request goes to.
    pub(crate) fn request_disk(&self) -> usize {
        match &self.step {
            LayoutStep::Copy(copy, _) => copy.source().unwrap_or(self.disk),
            _ => self.disk,
        }
    }

    /// Restarts the probe.
    pub(crate) fn restart(&mut self) {
        self.step = LayoutStep::ReadPartition;
        self.is_outdated = false;
    }
}

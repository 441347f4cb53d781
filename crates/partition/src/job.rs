//! One disk in work: how far reading or formatting it has come.

use crate::content::OtherData;
use crate::gpt::PartitionTable;
use crate::install::{BootImage, ImageCopy};
use crate::outcome::FormatOutcome;
use crate::plan::DiskLayout;
use alloc::boxed::Box;
use rayos_base::disk::DiskInfo;
use rayos_base::oneshot::Sender;
use rayos_block::image::FormatImages;

pub struct LayoutJob {
    pub disk: usize,
    pub facts: DiskInfo,
    pub step: LayoutStep,
    /// Somebody has written to it since it is looked at.
    pub is_outdated: bool,
    pub other_data: OtherData,
    /// Of a wish; `None` when the disk is only looked at.
    pub pending: Option<PendingFormat>,
    /// What is installed on the disk.
    pub image: Option<Box<BootImage>>,
}

pub struct PendingFormat {
    /// `None` when nobody waits, and it is done to the end all the same.
    pub reply: Option<Sender<FormatOutcome>>,
    pub code: Option<u32>,
}

pub enum LayoutStep {
    /// Where a first partition would begin.
    ReadPartition,
    ReadPrimary,
    ReadBackup,
    /// Until nobody else has requests for the disk.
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
    /// Only looks at the disk.
    pub fn new(disk: usize, facts: DiskInfo) -> Self {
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
    pub fn request_disk(&self) -> usize {
        match &self.step {
            LayoutStep::Copy(copy, _) => copy.source().unwrap_or(self.disk),
            _ => self.disk,
        }
    }

    /// From the start, with what is on the disk now.
    pub fn restart(&mut self) {
        self.step = LayoutStep::ReadPartition;
        self.is_outdated = false;
    }
}

//! One disk in work: how far reading or formatting it has come.

use crate::answer::Answer;
use crate::content::Behind;
use crate::gpt::Table;
use crate::install::{BootImage, ImageCopy};
use crate::plan::Layout;
use alloc::boxed::Box;
use rayos_base::disk::DiskFacts;
use rayos_base::oneshot::Reply;
use rayos_block::draft::Drafts;

pub struct Job {
    pub disk: usize,
    pub facts: DiskFacts,
    pub step: Step,
    /// Somebody has written to it since it is looked at.
    pub is_outdated: bool,
    pub behind: Behind,
    /// Of a wish; `None` when the disk is only looked at.
    pub wanted: Option<Wanted>,
    /// What is installed on the disk.
    pub image: Option<Box<BootImage>>,
}

pub struct Wanted {
    /// `None` when nobody waits, and it is done to the end all the same.
    pub reply: Option<Reply<Answer>>,
    pub code: Option<u32>,
}

pub enum Step {
    /// Where a first partition would begin.
    ReadPartition,
    ReadFront,
    ReadBack,
    /// Until nobody else has requests for the disk.
    Settle(Layout),
    Wipe {
        is_front: bool,
        layout: Layout,
    },
    FlushWiped(Layout),
    Copy(ImageCopy, Layout),
    Draft(Drafts, Layout),
    FlushDrafts(Layout),
    WriteTable {
        is_front: bool,
        layout: Layout,
        table: Table,
    },
    FlushTable {
        is_front: bool,
        layout: Layout,
        table: Table,
    },
}

impl Job {
    /// Only looks at the disk.
    pub fn new(disk: usize, facts: DiskFacts) -> Self {
        Self {
            disk,
            facts,
            step: Step::ReadPartition,
            is_outdated: false,
            behind: Behind::default(),
            wanted: None,
            image: None,
        }
    }

    /// The disk that the step's request goes to.
    pub fn asked_disk(&self) -> usize {
        match &self.step {
            Step::Copy(copy, _) => copy.source().unwrap_or(self.disk),
            _ => self.disk,
        }
    }

    /// From the start, with what is on the disk now.
    pub fn begin(&mut self) {
        self.step = Step::ReadPartition;
        self.is_outdated = false;
    }
}

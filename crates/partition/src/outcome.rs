//! Decides whether a disk may be formatted, and reports the outcome.

use crate::content::{DiskContents, DiskState, PROBE_SECTORS};
use crate::gpt::BACKUP_SECTORS;
use crate::install::BootImage;
use crate::job::LayoutJob;
use crate::plan::DiskLayout;
use crate::request::LayoutError;
use alloc::boxed::Box;
use rayos_base::disk::{DiskInfo, SECTOR_BYTES};
use rayos_base::report::Report;

/// The outcome of `storage format` or `install`.
pub enum FormatOutcome {
    /// A dry run: the current contents, the new layout and the confirmation code.
    Plan {
        facts: DiskInfo,
        content: DiskContents,
        layout: DiskLayout,
        code: u32,
        image: Option<Box<BootImage>>,
    },
    Done {
        facts: DiskInfo,
        layout: DiskLayout,
        image: Option<Box<BootImage>>,
    },
    Failed {
        facts: DiskInfo,
        error: LayoutError,
    },
}

/// Returns the new layout of a disk that may be formatted.
#[expect(clippy::result_large_err, reason = "called once for each format")]
pub(crate) fn plan_format(
    job: &LayoutJob,
    content: DiskContents,
) -> Result<DiskLayout, LayoutError> {
    let (disk, facts) = (job.disk, job.facts);
    if job.image.is_none()
        && !matches!(
            content,
            DiskContents::Blank | DiskContents::Unpartitioned { .. } | DiskContents::Ours { .. }
        )
    {
        return Err(LayoutError::Foreign(content));
    }
    if facts.is_read_only {
        return Err(LayoutError::ReadOnly);
    }
    let layout = match &job.image {
        Some(image) => image.plan(disk, facts.sectors),
        None => DiskLayout::plan(disk, facts.sectors),
    };
    layout.map_err(LayoutError::TooSmall)
}

impl FormatOutcome {
    pub fn report(&self, report: &mut Report) {
        match self {
            Self::Plan {
                facts,
                content,
                layout,
                code,
                image,
            } => {
                let now = match content {
                    DiskContents::Unpartitioned { what } | DiskContents::Foreign { what } => what,
                    content => DiskState::Known(*content).name(),
                };
                let mut fields = report.fields("");
                fields.text("disk", facts.name).text("holds_now", now);
                if let Some(image) = image {
                    fields
                        .count("size_bytes", facts.sectors * SECTOR_BYTES as u64)
                        .text("source", image.name)
                        .text("firmware", image.firmware())
                        .count("image_bytes", image.region.sectors * SECTOR_BYTES as u64);
                }
                let command = image.as_ref().map_or("storage format", |_| "install");
                layout.report(report);
                let name = facts.name;
                report.text("").line(format_args!(
                    "this erases everything on {name}; to continue, run: {command} {name} {code:08x}"
                ));
            }
            Self::Done { facts, image: Some(image), .. } => {
                report.text("").line(format_args!(
                    "installed RayOS on {}; remove {} and reboot",
                    facts.name, image.name
                ));
            }
            Self::Done { facts, layout, .. } => {
                let name = facts.name;
                report.text("").line(format_args!("formatted {name}"));
                layout.report(report);
            }
            Self::Failed {
                facts: DiskInfo { name, sectors, .. },
                error: error @ LayoutError::Foreign(DiskContents::Foreign { .. } | DiskContents::Damaged(_)),
            } => report.fail(format_args!(
                "{name}: {error}; to erase it first, run: disk zero {name} 0 {PROBE_SECTORS} force; disk zero {name} {} {BACKUP_SECTORS} force",
                sectors.saturating_sub(BACKUP_SECTORS)
            )),
            Self::Failed { facts, error } => report.fail(format_args!("{}: {error}", facts.name)),
        }
    }
}

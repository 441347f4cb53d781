//! The home disk: the first formatted disk whose logs can be opened.
//!
//! It is taken into use when it is found, and given up when it goes or is formatted again.
//! `pool` uses the other formatted disks. If there was no memory for the logs, they are
//! opened again later.

use super::logs::{Logs, why_not_accepted};
use super::shelf::Shelf;
use rayos_base::limits::DISKS_MAX;
use rayos_base::time::Instant;
use rayos_block::Memory;
use rayos_block::retry::Retry;
use rayos_partition::{Layout, Layouts};
use rayos_wal::LogArea;
use rayos_wal::LogError;

#[derive(Default)]
pub enum Home {
    #[default]
    None,
    InUse {
        layout: Layout,
        logs: Logs,
    },
    /// No longer in use, but the disk still has requests of its logs.
    Closing(Logs),
    /// None of the formatted disks could be taken into use, and why.
    Failed {
        /// A bit for each disk that was tried.
        tried: u32,
        error: LogError,
        retry: Retry,
    },
}

/// The logs that subsystems ask for, and a random number for new ones.
type Wanted<'a> = (&'a [&'static LogArea], u64);

/// A disk came into use, or went out of use.
pub enum Change {
    Opened(Layout),
    Closed,
}

impl Home {
    /// Checks whether the disk in use is still there, or another one can be used.
    pub fn step(
        &mut self,
        now: Instant,
        layouts: &Layouts,
        wanted: Wanted<'_>,
        shelf: &mut Shelf,
        memory: &mut dyn Memory,
    ) -> Option<Change> {
        match core::mem::take(self) {
            Self::None if (0..DISKS_MAX).all(|disk| layouts.state(disk).layout().is_none()) => None,
            Self::None => {
                let retry = Retry::default();
                self.open_first(now, &formatted(layouts), wanted, retry, shelf, memory)
            }
            Self::InUse { layout, logs } => {
                if is_there(&layout, layouts) {
                    *self = Self::InUse { layout, logs };
                    return None;
                }
                *self = Self::Closing(logs);
                Some(Change::Closed)
            }
            Self::Closing(logs) => {
                match logs.are_idle() {
                    true => logs.close(&mut |buffer| shelf.put(buffer)),
                    false => *self = Self::Closing(logs),
                }
                None
            }
            Self::Failed {
                tried,
                error,
                mut retry,
            } => {
                let formatted = formatted(layouts);
                let has_changed = tried != bits(&formatted);
                if has_changed || error == LogError::NoMemory && retry.is_due(now) {
                    return self.open_first(now, &formatted, wanted, retry, shelf, memory);
                }
                *self = Self::Failed {
                    tried,
                    error,
                    retry,
                };
                None
            }
        }
    }

    fn open_first(
        &mut self,
        now: Instant,
        formatted: &Formatted,
        (areas, identity): Wanted<'_>,
        mut retry: Retry,
        shelf: &mut Shelf,
        memory: &mut dyn Memory,
    ) -> Option<Change> {
        let mut failed = None;
        for layout in formatted.iter().flatten().copied() {
            match Logs::open(&layout, areas, identity, &mut shelf.before(memory)) {
                Ok(logs) => {
                    *self = Self::InUse { layout, logs };
                    return Some(Change::Opened(layout));
                }
                // More memory may come, so that is what is remembered.
                Err(LogError::NoMemory) => failed = Some(LogError::NoMemory),
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }
        if let Some(error) = failed {
            retry.begin(now);
            retry.is_due(now);
            let tried = bits(formatted);
            *self = Self::Failed {
                tried,
                error,
                retry,
            };
        }
        None
    }

    /// When it wants to be called even if no disk answers.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::InUse { logs, .. } => logs.next_deadline(),
            // Memory may become free; other errors stay.
            Self::Failed { retry, error, .. } if *error == LogError::NoMemory => {
                retry.next_deadline()
            }
            Self::Closing(_) | Self::Failed { .. } | Self::None => None,
        }
    }

    /// Why the disk is not in use.
    pub const fn error(&self) -> Option<LogError> {
        match self {
            Self::Failed { error, .. } => Some(*error),
            _ => None,
        }
    }

    pub const fn layout(&self) -> Option<&Layout> {
        match self {
            Self::InUse { layout, .. } => Some(layout),
            _ => None,
        }
    }

    /// The logs of the disk in use.
    pub const fn logs(&self) -> Option<&Logs> {
        match self {
            Self::InUse { logs, .. } => Some(logs),
            _ => None,
        }
    }

    pub const fn logs_mut(&mut self) -> Option<&mut Logs> {
        match self {
            Self::InUse { logs, .. } => Some(logs),
            _ => None,
        }
    }

    /// A damaged log gives up what it has lost.
    pub fn accept_loss(&mut self, name: &str) -> Result<(), &'static str> {
        let logs = self.logs_mut().ok_or(Logs::NO_DISK)?;
        logs.accept_loss(name).map_err(why_not_accepted)
    }

    /// Also those that are being closed: they still get answers.
    pub const fn any_logs_mut(&mut self) -> Option<&mut Logs> {
        match self {
            Self::InUse { logs, .. } | Self::Closing(logs) => Some(logs),
            _ => None,
        }
    }
}

fn is_there(layout: &Layout, layouts: &Layouts) -> bool {
    layouts.state(layout.pool.disk).layout() == Some(layout)
}

/// The disks that are formatted for the kernel, by their places.
type Formatted = [Option<Layout>; DISKS_MAX];

fn formatted(layouts: &Layouts) -> Formatted {
    core::array::from_fn(|disk| layouts.state(disk).layout().copied())
}

fn bits(formatted: &Formatted) -> u32 {
    let disks = formatted.iter().enumerate();
    disks.fold(0, |bits, (disk, layout)| {
        bits | u32::from(layout.is_some()) << disk
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::disk::SECTOR_BYTES;
    use rayos_block::rig::Rig;
    use rayos_partition::setup;
    use rayos_wal::{Log, LogStateView, Lsn};

    const SECTORS: u64 = 24 << 11;
    const NOW: Instant = Instant::from_nanos(1);
    const AREAS: &[&LogArea] = &[&LogArea::AUDIT, &LogArea::MESSAGES];

    fn opened(layout: Layout, rig: &mut Rig) -> Home {
        opened_first(&[Some(layout)], rig)
    }

    fn opened_first(layouts: &[Option<Layout>], rig: &mut Rig) -> Home {
        let mut formatted = Formatted::default();
        formatted[..layouts.len()].copy_from_slice(layouts);
        let mut home = Home::None;
        let retry = Retry::default();
        let opened = home.open_first(
            NOW,
            &formatted,
            (AREAS, 1),
            retry,
            &mut Shelf::default(),
            rig,
        );
        assert_eq!(opened.is_some(), home.logs().is_some());
        home
    }

    /// A disk in use, whose audit log is open.
    fn in_use(rig: &mut Rig) -> (Layout, Logs) {
        let layout = Layout::plan(0, SECTORS).expect("it is large enough");
        rig.disks = std::vec![std::vec![0; SECTORS as usize * SECTOR_BYTES]];
        for area in AREAS {
            let disk = &mut rig.disks[0];
            Log::format(&setup(&layout, area), 7, &mut |sector, bytes| {
                disk[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(bytes);
            })
            .expect("there is room for it");
        }
        let Home::InUse { layout, mut logs } = opened(layout, rig) else {
            panic!("it is in use");
        };
        while !logs.get(&LogArea::AUDIT).is_open() {
            turn(&mut logs, rig);
        }
        (layout, logs)
    }

    fn turn(logs: &mut Logs, rig: &mut Rig) {
        if let Some(done) = rig.answer() {
            logs.on_done(NOW, done);
        }
        for area in AREAS {
            logs.step(area, NOW, rig, &mut |_, _| {});
        }
    }

    #[test]
    fn logs_that_are_given_up_wait_for_their_disk_and_for_no_time() {
        let mut rig = Rig::default();
        let (_, mut logs) = in_use(&mut rig);
        logs.get_mut(&LogArea::AUDIT)
            .append(b"on its way")
            .expect("it is open");
        logs.send(NOW, &mut rig);
        logs.get_mut(&LogArea::AUDIT)
            .append(b"not sent")
            .expect("it is open");
        assert!(!logs.are_idle());
        assert_eq!(Home::Closing(logs).next_deadline(), None);
    }

    #[test]
    fn a_log_that_fails_under_a_reader_is_read_anew_though_nothing_else_happens() {
        let mut rig = Rig::default();
        let (layout, mut logs) = in_use(&mut rig);
        let lsn = logs
            .get_mut(&LogArea::AUDIT)
            .append(b"to be read")
            .expect("it is open");
        (0..10).for_each(|_| turn(&mut logs, &mut rig));
        logs.get_mut(&LogArea::AUDIT)
            .read(lsn, lsn)
            .expect("it is safe");
        rig.bad_sectors = (0..SECTORS).collect();
        logs.get_mut(&LogArea::AUDIT)
            .append(b"lost")
            .expect("it is open");
        (0..10).for_each(|_| turn(&mut logs, &mut rig));
        assert!(logs.get(&LogArea::AUDIT).has_failed() && !logs.get(&LogArea::AUDIT).may_reopen());
        assert!(
            logs.get_mut(&LogArea::AUDIT)
                .take_read(&mut |_, _| {})
                .is_some()
        );
        let home = Home::InUse { layout, logs };
        assert!(home.next_deadline().is_some());
    }

    #[test]
    fn a_disk_whose_log_partition_is_too_small_is_not_tried_again() {
        let mut layout = Layout::plan(0, SECTORS).expect("it is large enough");
        layout.log.sectors = 64;
        let home = opened(layout, &mut Rig::new(&[SECTORS]));
        assert_eq!(home.error(), Some(LogError::RegionTooSmall));
        assert_eq!(home.next_deadline(), None);
        let home = opened(layout, &mut Rig::new(&[SECTORS]));
        let Home::Failed { tried, retry, .. } = home else {
            panic!("it has failed");
        };
        let error = LogError::NoMemory;
        let poor = Home::Failed {
            tried,
            error,
            retry,
        };
        assert!(poor.next_deadline().is_some_and(|at| at > NOW));
    }

    #[test]
    fn a_disk_of_no_use_does_not_keep_a_good_one_from_becoming_the_home() {
        let mut useless = Layout::plan(0, SECTORS).expect("it is large enough");
        useless.log.sectors = 64;
        let good = Layout::plan(1, SECTORS).expect("it is large enough");
        let mut rig = Rig::new(&[SECTORS, SECTORS]);
        let home = opened_first(&[Some(useless), Some(good)], &mut rig);
        assert_eq!(home.layout(), Some(&good));
    }

    /// Opens the log, appends to it, and returns what was in it; or why it cannot be opened.
    fn used(area: &'static LogArea, rig: &mut Rig) -> Result<usize, LogError> {
        let layout = Layout::plan(0, SECTORS).expect("it is large enough");
        let mut logs = Logs::open(&layout, &[area], 1, rig)?;
        let mut recovered = 0;
        while !logs.get(area).is_open() {
            logs.step(area, NOW, rig, &mut |_, _| recovered += 1);
            if let LogStateView::Failed(error) = logs.get(area).view().state {
                return Err(error);
            }
            if let Some(done) = rig.answer() {
                logs.on_done(NOW, done);
            }
        }
        logs.get_mut(area).append(b"a knock")?;
        while !logs.are_idle() || logs.get(area).durable().through() == Lsn(0) {
            logs.send(NOW, rig);
            if let Some(done) = rig.answer() {
                logs.on_done(NOW, done);
            }
        }
        Ok(recovered)
    }

    #[test]
    fn a_log_asked_for_is_made_where_none_was_and_never_over_a_damaged_one() {
        const NEW: &LogArea = &LogArea::small("new", LogArea::FREE_FIRST, 2);
        let mut rig = Rig::new(&[SECTORS]);
        assert_eq!(used(NEW, &mut rig), Ok(0));
        assert_eq!(used(NEW, &mut rig), Ok(1));
        // Another release that has the place for a longer log must not take it.
        const LONGER: &LogArea = &LogArea::small("longer", LogArea::FREE_FIRST, 4);
        assert_eq!(used(LONGER, &mut rig), Err(LogError::OtherSizes));
        let layout = Layout::plan(0, SECTORS).expect("it is large enough");
        for sector in 0..32 {
            let at = (setup(&layout, NEW).region.first + sector) as usize * SECTOR_BYTES;
            rig.disks[0][at + 100] ^= 1;
        }
        assert_eq!(used(NEW, &mut rig), Err(LogError::NotFormatted));
    }
}

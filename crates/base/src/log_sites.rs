//! How much each place in the code may write to the log.
//!
//! Limits: `LOG_SITE_RECORDS_MAX` in each span of `WINDOW`, so that one message that repeats
//! does not push out all others; of `LOG_SITES_MAX` places at the same time.

use crate::fixed::Vec;
use crate::limits::{LOG_SITE_RECORDS_MAX, LOG_SITES_MAX};
use crate::log::Level;
use crate::time::{Duration, Instant};
use core::fmt;
use core::panic::Location;

const WINDOW: Duration = Duration::from_secs(10);

/// A place in the code that has written something lately.
#[derive(Clone, Copy, Debug)]
pub struct Site {
    pub place: &'static Location<'static>,
    pub level: Level,
    pub source: &'static str,
    /// Records that it has written too much since `since`.
    pub left_out: u64,
    since: Instant,
    written: usize,
}

#[derive(Debug)]
pub struct Sites {
    sites: Vec<Site, LOG_SITES_MAX>,
    /// Places that have written too much.
    flooding: usize,
    left_out: u64,
}

impl Sites {
    pub const fn new() -> Self {
        Self {
            sites: Vec::new(),
            flooding: 0,
            left_out: 0,
        }
    }

    /// May this place write a record now?
    pub fn admit(
        &mut self,
        now: Instant,
        level: Level,
        source: &'static str,
        place: &'static Location<'static>,
    ) -> bool {
        let new = Site {
            place,
            level,
            source,
            left_out: 0,
            since: now,
            written: 1,
        };
        // Lines differ more often than files, and are compared faster.
        let is_same = |site: &Site| site.place.line() == place.line() && site.place == place;
        let Some(site) = self.sites.iter_mut().find(|site| is_same(site)) else {
            let is_old = |site: &&mut Site| site.left_out == 0 && site.is_over(now);
            match self.sites.iter_mut().find(is_old) {
                Some(old) => *old = new,
                // With so many places at once, no single one is to blame.
                None => {
                    let _ = self.sites.push(new);
                }
            }
            return true;
        };
        if site.left_out == 0 && site.is_over(now) {
            *site = new;
            return true;
        }
        if site.written < LOG_SITE_RECORDS_MAX {
            site.written += 1;
            return true;
        }
        self.flooding += usize::from(site.left_out == 0);
        site.left_out += 1;
        self.left_out += 1;
        false
    }

    /// A place that has written too much and may write again.
    pub fn take_over(&mut self, now: Instant) -> Option<Site> {
        if self.flooding == 0 {
            return None;
        }
        let is_due = |site: &Site| site.left_out > 0 && site.is_over(now);
        let index = self.sites.iter().position(is_due)?;
        self.flooding -= 1;
        self.sites.remove(index)
    }

    /// Places that write too much now.
    pub fn flooding(&self) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(|site| site.left_out > 0)
    }

    /// Records that were left out since boot.
    pub const fn left_out(&self) -> u64 {
        self.left_out
    }
}

impl Site {
    fn is_over(&self, now: Instant) -> bool {
        now >= self.since + WINDOW
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (left_out, file, line) = (self.left_out, self.place.file(), self.place.line());
        write!(f, "left out {left_out} more messages of {file}:{line}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[track_caller]
    fn write(sites: &mut Sites, now: Instant) -> bool {
        sites.admit(now, Level::Info, "test", Location::caller())
    }

    #[test]
    fn a_place_that_repeats_itself_is_cut_off_and_others_are_not() {
        let mut sites = Sites::new();
        let flood = |now, sites: &mut Sites| (0..200).filter(|_| write(sites, now)).count();
        assert_eq!(flood(at(0), &mut sites), LOG_SITE_RECORDS_MAX);
        assert!(write(&mut sites, at(0)));
        assert_eq!(flood(at(9), &mut sites), 0);
        assert!(sites.take_over(at(9)).is_none());
        let over = sites.take_over(at(10)).unwrap();
        assert_eq!(over.left_out, 400 - LOG_SITE_RECORDS_MAX as u64);
        assert!(sites.take_over(at(10)).is_none());
        assert_eq!(flood(at(10), &mut sites), LOG_SITE_RECORDS_MAX);
    }

    #[test]
    fn places_that_are_silent_make_room() {
        let mut sites = Sites::new();
        let place = Location::caller();
        for _ in 0..LOG_SITES_MAX {
            sites
                .sites
                .push(Site {
                    place,
                    level: Level::Info,
                    source: "test",
                    left_out: 0,
                    since: at(0),
                    written: 1,
                })
                .unwrap();
        }
        assert!((0..200).all(|_| write(&mut sites, at(1))));
        assert_eq!(
            (0..200).filter(|_| write(&mut sites, at(10))).count(),
            LOG_SITE_RECORDS_MAX
        );
    }
}

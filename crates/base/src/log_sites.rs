//! Rate limiting of the log per call site.
//!
//! Limits: `LOG_SITE_RECORDS_MAX` records per site and `WINDOW`, so that a repeating message does not evict all others;
//! `LOG_SITES_MAX` sites tracked at a time.

use crate::fixed::Vec;
use crate::limits::{LOG_SITE_RECORDS_MAX, LOG_SITES_MAX};
use crate::log::Level;
use crate::time::{Duration, Instant};
use core::fmt;
use core::panic::Location;

const WINDOW: Duration = Duration::from_secs(10);

/// A call site that has logged recently.
#[derive(Clone, Copy, Debug)]
pub struct LogSite {
    pub location: &'static Location<'static>,
    pub level: Level,
    pub source: &'static str,
    /// Records suppressed in the current window.
    pub suppressed: u64,
    window_start: Instant,
    written: usize,
}

#[derive(Debug)]
pub(crate) struct LogRateLimiter {
    sites: Vec<LogSite, LOG_SITES_MAX>,
    /// Number of sites over the limit.
    flooding: usize,
    suppressed: u64,
}

impl LogRateLimiter {
    pub(crate) const fn new() -> Self {
        Self {
            sites: Vec::new(),
            flooding: 0,
            suppressed: 0,
        }
    }

    /// Counts a record from this call site; returns whether it may be written.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        level: Level,
        source: &'static str,
        location: &'static Location<'static>,
    ) -> bool {
        let new = LogSite {
            location,
            level,
            source,
            suppressed: 0,
            window_start: now,
            written: 1,
        };
        // Compare line numbers first: they differ more often than file names and are cheaper to compare.
        let is_same =
            |site: &LogSite| site.location.line() == location.line() && site.location == location;
        let Some(site) = self.sites.iter_mut().find(|site| is_same(site)) else {
            let is_old = |site: &&mut LogSite| site.suppressed == 0 && site.is_expired(now);
            match self.sites.iter_mut().find(is_old) {
                Some(old) => *old = new,
                // If the table is full, no single site is flooding; leave this one untracked.
                None => {
                    let _ = self.sites.push(new);
                }
            }
            return true;
        };
        if site.suppressed == 0 && site.is_expired(now) {
            *site = new;
            return true;
        }
        if site.written < LOG_SITE_RECORDS_MAX {
            site.written += 1;
            return true;
        }
        self.flooding += usize::from(site.suppressed == 0);
        site.suppressed += 1;
        self.suppressed += 1;
        false
    }

    /// Removes a rate-limited site whose window has ended.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Option<LogSite> {
        if self.flooding == 0 {
            return None;
        }
        let is_due = |site: &LogSite| site.suppressed > 0 && site.is_expired(now);
        let index = self.sites.iter().position(is_due)?;
        self.flooding -= 1;
        self.sites.remove(index)
    }

    /// The sites that are currently over the limit.
    pub(crate) fn flooding(&self) -> impl Iterator<Item = &LogSite> {
        self.sites.iter().filter(|site| site.suppressed > 0)
    }

    /// Records suppressed since boot.
    pub(crate) const fn suppressed(&self) -> u64 {
        self.suppressed
    }
}

impl LogSite {
    fn is_expired(&self, now: Instant) -> bool {
        now >= self.window_start + WINDOW
    }
}

impl fmt::Display for LogSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (suppressed, file, line) =
            (self.suppressed, self.location.file(), self.location.line());
        write!(f, "left out {suppressed} more messages of {file}:{line}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[track_caller]
    fn write(sites: &mut LogRateLimiter, now: Instant) -> bool {
        sites.admit(now, Level::Info, "test", Location::caller())
    }

    #[test]
    fn only_the_flooding_site_is_suppressed() {
        let mut sites = LogRateLimiter::new();
        let flood =
            |now, sites: &mut LogRateLimiter| (0..200).filter(|_| write(sites, now)).count();
        assert_eq!(flood(at(0), &mut sites), LOG_SITE_RECORDS_MAX);
        assert!(write(&mut sites, at(0)));
        assert_eq!(flood(at(9), &mut sites), 0);
        assert!(sites.take_expired(at(9)).is_none());
        let expired = sites.take_expired(at(10)).unwrap();
        assert_eq!(expired.suppressed, 400 - LOG_SITE_RECORDS_MAX as u64);
        assert!(sites.take_expired(at(10)).is_none());
        assert_eq!(flood(at(10), &mut sites), LOG_SITE_RECORDS_MAX);
    }

    #[test]
    fn idle_sites_are_replaced() {
        let mut sites = LogRateLimiter::new();
        let location = Location::caller();
        for _ in 0..LOG_SITES_MAX {
            sites
                .sites
                .push(LogSite {
                    location,
                    level: Level::Info,
                    source: "test",
                    suppressed: 0,
                    window_start: at(0),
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

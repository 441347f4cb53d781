//! Returns free memory to the node, and keeps the caches within its allowance.
//!
//! Linux believes that it has all of the node's memory, so by itself it would never reclaim any. `memory.high` makes it:
//! it is kept above what a group cannot give back by the size of the allowance.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use rayos_init_protocol::{CacheAllowance, Event, INIT_CACHE_BYTES_MAX};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::retry_on_intr;

use crate::activity::{self, Activity};
use crate::cgroup::{self, CONTAINERS, INIT};
use crate::stream::NodeStream;
use crate::{container, sysctl};

/// Free blocks of 64 KiB are reported. The node allocates in the same unit, so none stays behind unreported.
const REPORTING_ORDER: &str = "4";
/// A little more than Linux's `PAGE_REPORTING_DELAY`.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(2200);
/// With less, programs would read their own code again and again.
const CACHE_BYTES_MIN: u64 = 16 << 20;
const JOURNAL_CACHE_BYTES_MAX: u64 = 8 << 20;
const PAGE_CACHE: &[&str] = &["active_file", "inactive_file"];
const RECLAIMABLE: &[&str] = &["active_file", "inactive_file", "slab_reclaimable"];
/// A group grows by at most its allowance between two adjustments.
const PAUSE: Duration = Duration::from_millis(50);
/// Other sandboxes need seconds to report what they have reclaimed, so growth must be slow until then.
const PAUSE_UNDER_PRESSURE: Duration = Duration::from_millis(500);

/// The last step of the boot.
pub fn set_up() -> Result<()> {
    // Loading the balloon's driver overwrites a value from the command line.
    fs::write(
        "/sys/module/page_reporting/parameters/page_reporting_order",
        REPORTING_ORDER,
    )
    .context("cannot set page_reporting_order")?;
    // These size each processor's list of free pages, which are never reported.
    sysctl("vm/min_free_kbytes", 2048)?;
    sysctl("vm/watermark_scale_factor", 1)?;
    sysctl("vm/compaction_proactiveness", 0)?;
    // Otherwise the template would keep all that the boot has used and freed.
    thread::sleep(FIRST_REPORT_DELAY);
    Ok(())
}

/// Follows the allowances that arrive on the stream.
pub fn limit_caches(stream: &NodeStream) -> Result<()> {
    let open = |group| cgroup::open(group, "memory.events.local", OFlags::RDONLY);
    let events = [open(INIT)?, open(CONTAINERS)?];
    let mut allowance: CacheAllowance = stream.receive()?;
    let mut activity = Activity::new()?;

    loop {
        for file in &events {
            // Reading makes `poll` wait for the next event.
            file.read_at(&mut [0; 128], 0)
                .context("cannot read memory.events.local")?;
        }
        let reclaimable_bytes = apply(allowance)?;
        stream.send(&Event::Reclaimable(reclaimable_bytes))?;

        thread::sleep(if allowance.cache_bytes == 0 {
            PAUSE_UNDER_PRESSURE
        } else {
            PAUSE
        });
        let mut fds = [
            PollFd::new(&stream.0, PollFlags::IN),
            PollFd::new(&events[0], PollFlags::PRI),
            PollFd::new(&events[1], PollFlags::PRI),
        ];
        // No event tells that a group has shrunk.
        loop {
            let timeout = activity.until_next_check().try_into()?;
            let ready_count = retry_on_intr(|| poll(&mut fds, Some(&timeout)))
                .context("cannot poll the cgroups")?;
            if ready_count > 0 {
                activity::on_change();
            }
            if !activity.check_asleep() {
                break;
            }
        }

        while poll(&mut fds[..1], Some(&Timespec::default())) == Ok(1) {
            let was_oom_victim = allowance.is_oom_victim;
            allowance = stream.receive()?;
            if allowance.is_oom_victim
                && !was_oom_victim
                && let Some(container) = container::largest_borrower()
            {
                container.setup.cgroup.shrink()?;
            }
        }
    }
}

/// Returns how much the smallest allowance would free.
fn apply(allowance: CacheAllowance) -> Result<u64> {
    let cache_bytes = allowance.cache_bytes.max(CACHE_BYTES_MIN);
    let grouped_bytes = sum_of(INIT, PAGE_CACHE)? + sum_of(CONTAINERS, PAGE_CACHE)?;
    if sum_of(".", PAGE_CACHE)? > grouped_bytes + JOURNAL_CACHE_BYTES_MAX {
        drop_journal_caches()?;
    }
    let mut excess_bytes = 0;
    for (group, reserved_bytes, cache_bytes) in [
        (INIT, 0, cache_bytes.min(INIT_CACHE_BYTES_MAX)),
        (CONTAINERS, allowance.reserved_bytes, cache_bytes),
    ] {
        let reclaimable = sum_of(group, RECLAIMABLE)?;
        let used = cgroup::read_number(group, "memory.current")?;
        let needed = used.saturating_sub(reclaimable).max(reserved_bytes);
        cgroup::write(group, "memory.high", needed + cache_bytes)?;
        excess_bytes += used.saturating_sub(needed + CACHE_BYTES_MIN);
    }
    Ok(excess_bytes)
}

pub fn sum_of(group: &str, keys: &[&str]) -> Result<u64> {
    let mut bytes = 0;
    for line in cgroup::read(group, "memory.stat")?.lines() {
        if let Some((key, value)) = line.split_once(' ')
            && keys.contains(&key)
        {
            bytes += value.parse::<u64>()?;
        }
    }
    Ok(bytes)
}

/// A thread of the kernel writes the journal, so no group is charged for its blocks, and nothing reclaims them.
fn drop_journal_caches() -> Result<()> {
    for entry in fs::read_dir("/dev").context("cannot list /dev")?.flatten() {
        // A disk may be unplugged at any time.
        if entry.file_type().is_ok_and(|it| it.is_block_device())
            && let Ok(disk) = File::open(entry.path())
        {
            let _ = fadvise(disk, 0, None, Advice::DontNeed);
        }
    }
    Ok(())
}

//! Lends the node's free memory to sandboxes, and takes it back.
//!
//! Linux fills all memory that it gets with caches, so the node must tell each sandbox how much cache it may keep. A
//! sandbox's *guarantee* is the memory that its containers have reserved, plus what Linux itself needs. Memory that the
//! sandbox uses beyond its guarantee is *borrowed*.
//!
//! The caches of each sandbox may be half as large as the memory that is still free on the node (the dynamic threshold
//! of Choudhury and Hahne). So all sandboxes get equal shares, never fill the node, and shrink their caches when
//! anything else grows. If memory runs out nevertheless, sandboxes that need more have to wait. If one of them
//! *starves* (waits too long), the sandbox that has borrowed the most becomes the *victim*. The victim must kill
//! processes to give memory back, or the node stops its VM.

use super::Guests;
use super::guest::Guest;
use super::settings::VmSettings;
use crate::workloads::name::Name;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::guest::{ELASTIC_WATERMARK_BYTES, GuestMemory, NO_MEMORY, free_bytes};
use rayos_vmm::SliceOutcome;

/// The free memory that the caches of sandboxes must leave. Linux reports freed pages late, and other workloads must be
/// able to grow meanwhile.
const HEADROOM_BYTES: usize = 3 * ELASTIC_WATERMARK_BYTES;
/// The free memory that the scheduler does not offer to containers. It exceeds the amount at which sandboxes must wait.
const UNAVAILABLE_BYTES: usize = ELASTIC_WATERMARK_BYTES + (16 << 20);
const STARVATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting VM waits for sandboxes to give back memory. Linux takes up to 30 s to report all free pages.
pub(super) const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// The victim has this long to give back 1/`VICTIM_DIVISOR` of the memory that it has borrowed.
const VICTIM_TIMEOUT: Duration = Duration::from_secs(10);
const VICTIM_DIVISOR: usize = 16;
const WARNING_DURATION: Duration = Duration::from_secs(3600);
pub(super) const RECLAIMING: &str = "not enough free memory on the node; containers are releasing their caches, so try again, or see mem";
const KILLED: &str = "the node ran out of memory; reserve some with --memory";

#[derive(Default)]
pub struct MemoryPressure {
    /// The memory that compiled WebAssembly programs have reserved, but not yet allocated.
    pub program_bytes: usize,
    /// Memory that is still free but already promised, and so must not be lent to sandboxes. It is the sum of
    /// `program_bytes` and of those parts of the sandboxes' guarantees that the node has not yet been able to reserve.
    promised_bytes: usize,
    /// The memory size of a VM that could not start because sandboxes have borrowed too much, and an expiry time. Until
    /// that time, the sandboxes must shrink their caches to leave that much memory free.
    wanted: Option<(usize, Instant)>,
    /// How much memory each sandbox may use for caches, beyond the memory that its containers have reserved.
    pub(super) cache_bytes: usize,
    pub(super) last_kill: Option<(Name, Instant)>,
    victim: Option<OomVictim>,
}

struct OomVictim {
    name: Name,
    deadline: Instant,
    /// The node stops the sandbox if it still has more borrowed memory than this at the deadline.
    target_bytes: usize,
}

impl Guest {
    /// The memory that a sandbox uses beyond its guaranteed amount. Zero for other VMs.
    fn borrowed_bytes(&self) -> usize {
        match self.running() {
            Some(running) if self.settings.is_sandbox => {
                let guaranteed_bytes = running.memory_quota.guaranteed_bytes;
                self.statistics.used_bytes.saturating_sub(guaranteed_bytes)
            }
            _ => 0,
        }
    }

    fn is_starved(&self, now: Instant) -> bool {
        let running = self.running().filter(|it| !it.is_suspended());
        let wait = running.and_then(|it| it.memory_wait.as_ref());
        wait.is_some_and(|it| now >= it.since + STARVATION_TIMEOUT)
    }
}

impl Guests {
    /// The number of VMs that hold memory, including sandboxes.
    pub fn running_count(&self) -> usize {
        self.all.iter().filter(|it| it.running().is_some()).count()
    }

    /// The memory that sandboxes can give back by dropping caches, without killing a process.
    pub fn reclaimable_bytes(&self) -> usize {
        let of_guest = |it: &Guest| it.statistics.reclaimable_bytes.min(it.borrowed_bytes());
        self.all.iter().map(of_guest).sum()
    }

    /// The memory that a sandbox cannot give back without killing a process. Whatever its guest reports, that is no
    /// more than it really holds or has been guaranteed.
    pub fn needed_bytes(&self, name: &str) -> usize {
        let Ok(guest) = self.get(name) else {
            return 0;
        };
        let Some(running) = guest.running() else {
            return 0;
        };
        let cache_bytes = guest.statistics.reclaimable_bytes;
        running.memory_quota.guaranteed_bytes + guest.borrowed_bytes().saturating_sub(cache_bytes)
    }

    /// The memory that sandboxes could take beyond what they need now, without any of them having to wait.
    pub fn available_bytes(&self) -> usize {
        let promised_bytes = if self.sandboxes.is_empty() {
            self.pressure.program_bytes
        } else {
            self.pressure.promised_bytes
        };
        let unused_bytes = free_bytes() + self.reclaimable_bytes();
        unused_bytes.saturating_sub(promised_bytes + UNAVAILABLE_BYTES)
    }

    fn borrowed_bytes(&self) -> usize {
        self.all.iter().map(Guest::borrowed_bytes).sum()
    }

    /// Checks that the node has `bytes` free for a new VM. If the memory is missing only because sandboxes have
    /// borrowed it, tells the sandboxes to shrink their caches, and fails with `RECLAIMING`. The caller can then try
    /// again later.
    pub(super) fn check_free_memory(
        &mut self,
        now: Instant,
        bytes: usize,
    ) -> Result<(), &'static str> {
        let needed = bytes + self.pressure.promised_bytes + ELASTIC_WATERMARK_BYTES;
        let free = free_bytes();
        if self.sandboxes.is_empty() || needed <= free {
            self.pressure.wanted.take_if(|(wanted, _)| *wanted == bytes);
            return Ok(());
        }
        if needed > free + self.borrowed_bytes() {
            return Err(NO_MEMORY);
        }
        self.pressure.wanted = Some((bytes, now + RECLAIM_TIMEOUT));
        Err(RECLAIMING)
    }

    pub(super) fn new_memory(
        &mut self,
        now: Instant,
        settings: &VmSettings,
    ) -> Result<GuestMemory, &'static str> {
        if settings.is_sandbox {
            return GuestMemory::elastic(settings.spec.memory_bytes);
        }
        self.check_free_memory(now, settings.spec.memory_bytes)?;
        GuestMemory::new(settings.spec.memory_bytes)
    }

    pub(super) fn step_pressure(&mut self, now: Instant) {
        let pressure = &mut self.pressure;
        pressure.wanted.take_if(|(_, until)| now >= *until);
        pressure
            .last_kill
            .take_if(|(_, at)| now >= *at + WARNING_DURATION);
        if self.sandboxes.is_empty() {
            return;
        }

        let mut promised_bytes = pressure.program_bytes;
        for guest in &mut self.all {
            let reserved_bytes = guest.statistics.reserved_bytes;
            let victim = pressure.victim.as_ref();
            let is_oom_victim = victim.is_some_and(|it| it.name == guest.settings.name);
            if let Ok(running) = guest.running_mut() {
                let quota = &mut running.memory_quota;
                promised_bytes += quota.guaranteed_bytes.saturating_sub(reserved_bytes);
                quota.promised_bytes = pressure.promised_bytes;
                quota.is_oom_victim = is_oom_victim;
            }
        }
        pressure.promised_bytes = promised_bytes;

        let wanted_bytes = pressure.wanted.map_or(0, |(bytes, _)| bytes);
        let kept_bytes = HEADROOM_BYTES + promised_bytes + wanted_bytes;
        pressure.cache_bytes = free_bytes().saturating_sub(kept_bytes) / 2;

        if let Some(victim) = pressure.victim.take_if(|it| now >= it.deadline) {
            self.on_victim_deadline(&victim);
        } else if free_bytes() >= HEADROOM_BYTES + promised_bytes {
            pressure.victim = None;
        } else if pressure.victim.is_none() && self.all.iter().any(|it| it.is_starved(now)) {
            self.choose_victim(now);
        }
    }

    fn choose_victim(&mut self, now: Instant) {
        let borrowers = self.all.iter().filter(|it| it.borrowed_bytes() > 0);
        let Some(guest) = borrowers.max_by_key(|it| it.borrowed_bytes()) else {
            return;
        };
        let bytes = guest.borrowed_bytes();
        self.pressure.victim = Some(OomVictim {
            name: guest.settings.name.clone(),
            deadline: now + VICTIM_TIMEOUT,
            target_bytes: bytes - bytes / VICTIM_DIVISOR,
        });
        self.pressure.last_kill = Some((guest.settings.name.clone(), now));
    }

    fn on_victim_deadline(&mut self, victim: &OomVictim) {
        // The victim's memory takes a while to come back. Restart the starvation timers of all sandboxes, so that no
        // second victim is chosen too early.
        for running in self.all.iter_mut().flat_map(Guest::running_mut) {
            running.memory_wait = None;
        }
        if let Ok(guest) = self.find(&victim.name)
            && guest.borrowed_bytes() > victim.target_bytes
            && let Ok(running) = guest.running_mut()
        {
            running.stop_reason = Some(SliceOutcome::Failed(KILLED));
        }
    }
}

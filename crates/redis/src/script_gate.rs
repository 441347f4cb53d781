//! Limits the share of the store's time that an account's scripts take.
//!
//! A script in the log cannot be stopped, so the limit applies before one is proposed. An account that has run a long
//! script, or used up its time, sends scripts one at a time and with pauses in which other requests run.
//!
//! The gate is local to a node, but charges for all scripts that the node applies, whichever node proposed them.
//!
//! The penalties in `state::scripts` are needed as well: only they can refuse scripts that are in the log already. They
//! cannot replace the gate, because replicas must decide alike, so they can neither measure time nor make a script wait.

use crate::acl::StoreUser;
use crate::clients::ClientId;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use rayos_base::digest::sha256;
use rayos_base::time::{Duration, Instant};

/// How long an account stays limited after it has paid for its scripts.
const HOLD: Duration = Duration::from_secs(5);
/// The debt at which an account has to wait.
const BURST: Duration = Duration::from_millis(200);
/// Scripts that are replayed after a boot are charged too, so the debt needs a bound.
const DEBT_MAX: Duration = Duration::from_secs(30);
/// How often clients in a queue look whether the account's running script has ended.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Stands for all users with the same rights, since only those enter the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ScriptAccount(pub(crate) u64);

impl ScriptAccount {
    pub(crate) fn of(user: Option<&StoreUser>) -> Self {
        let Some(user) = user.filter(|user| !user.is_admin()) else {
            return Self(0);
        };
        // Users choose their services' prefixes, and must not find some that share another's account.
        let digest = sha256(&[&user.rights()]);
        Self(digest.first_chunk().map_or(0, |it| u64::from_le_bytes(*it)))
    }
}

/// How a slice of a script has ended.
#[derive(Clone, Copy)]
pub(crate) struct ScriptSlice {
    /// Whether the script has used a quarter of its limit.
    pub is_long: bool,
    pub is_last: bool,
}

#[derive(Default)]
pub struct ScriptGate {
    /// The accounts that have recently run a script in slices.
    shares: BTreeMap<ScriptAccount, TimeShare>,
    /// The clients in all queues.
    queued: BTreeSet<ClientId>,
    advanced_at: Instant,
}

#[derive(Default)]
struct TimeShare {
    /// The latest slice, until it is charged.
    slice: Option<ScriptSlice>,
    /// When the latest slice was charged, if its script goes on.
    running_at: Option<Instant>,
    /// When the account will have paid for its scripts: the theoretical arrival time of GCRA (ITU-T I.371).
    paid_at: Instant,
    limited_until: Option<Instant>,
    admitted: Option<ClientId>,
    queue: VecDeque<ClientId>,
}

impl TimeShare {
    /// Charges `price` times the time since the script's previous slice.
    fn charge(&mut self, now: Instant, price: u64) {
        if let Some(slice) = self.slice.take() {
            let since = self.running_at.unwrap_or(now);
            let cost = Duration::from_nanos(now.since(since).as_nanos().saturating_mul(price));
            self.paid_at = (self.paid_at.max(since) + cost).min(now + DEBT_MAX);
            self.running_at = (!slice.is_last).then_some(now);
            if slice.is_long || self.paid_at > now + BURST {
                self.limited_until = Some(self.paid_at + HOLD);
            }
        }
        // A script does not end if its shard leaves this node.
        self.running_at.take_if(|at| *at + HOLD <= now);
        self.limited_until.take_if(|until| *until <= now);
    }

    /// When the next script may start, or `None` while one is under way.
    fn next_turn(&self) -> Option<Instant> {
        let is_idle = self.admitted.is_none() && self.running_at.is_none();
        is_idle.then(|| self.paid_at - BURST)
    }
}

impl ScriptGate {
    pub(crate) fn on_slice(&mut self, account: ScriptAccount, mut slice: ScriptSlice) {
        let share = self.shares.entry(account).or_default();
        slice.is_long |= share.slice.is_some_and(|earlier| earlier.is_long);
        share.slice = Some(slice);
    }

    /// Returns whether the client may submit its batch, and queues it if not. `account` is `None` if the batch has no
    /// script.
    pub fn admits(
        &mut self,
        id: ClientId,
        account: impl FnOnce() -> Option<ScriptAccount>,
    ) -> bool {
        if self.shares.is_empty() {
            return true;
        }
        let Some(share) = account().and_then(|account| self.shares.get_mut(&account)) else {
            return true;
        };
        if share.limited_until.is_none() || share.admitted == Some(id) {
            return true;
        }
        if self.queued.insert(id) {
            share.queue.push_back(id);
        }
        false
    }

    pub fn remove(&mut self, id: ClientId) {
        if self.queued.remove(&id) {
            for share in self.shares.values_mut() {
                share.queue.retain(|other| *other != id);
            }
        }
    }

    /// Empties the queue of `account`, or all queues. Returns their clients.
    pub(crate) fn take_queued(&mut self, account: Option<ScriptAccount>) -> Vec<ClientId> {
        let mut taken = Vec::new();
        for (owner, share) in &mut self.shares {
            if account.is_none_or(|account| account == *owner) {
                taken.extend(share.queue.drain(..));
            }
        }
        for id in &taken {
            self.queued.remove(id);
        }
        taken
    }

    /// Returns the clients to wake. `is_pending` says whether a client still waits for its reply.
    pub fn advance(
        &mut self,
        now: Instant,
        is_pending: impl Fn(ClientId) -> bool,
    ) -> Vec<ClientId> {
        self.advanced_at = now;
        // One account gets a quarter of the time, and any number of them less than half.
        let limited = self.shares.values().filter(|it| it.limited_until.is_some());
        let price = 2 * (limited.count().max(1) as u64 + 1);
        let mut woken = Vec::new();
        self.shares.retain(|_, share| {
            share.charge(now, price);
            share.admitted.take_if(|id| !is_pending(*id));
            if share.limited_until.is_none() {
                woken.extend(share.queue.drain(..));
            } else if share.next_turn().is_some_and(|at| at <= now) {
                share.admitted = share.queue.pop_front();
                woken.extend(share.admitted);
            }
            share.limited_until.is_some() || share.running_at.is_some() || share.paid_at > now
        });
        for id in &woken {
            self.queued.remove(id);
        }
        woken
    }

    /// When to call `advance` at the latest.
    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.shares.values().filter(|it| !it.queue.is_empty());
        let turns = waiting.map(|it| it.next_turn().unwrap_or(self.advanced_at + POLL_PERIOD));
        turns.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT_MS: u64 = 500;

    /// Lets one client of each account send long scripts for 100 s. Returns the percentage of the time that each got.
    fn percentages(accounts: u64) -> Vec<u64> {
        let mut gate = ScriptGate::default();
        let mut log = VecDeque::<ClientId>::new();
        let mut used_ms = vec![0_u64; accounts as usize];
        for millis in (0..100_000).step_by(10) {
            let now = Instant::ZERO + Duration::from_millis(millis);
            gate.advance(now, |id| log.contains(&id));
            for id in 0..accounts {
                if !log.contains(&id) && gate.admits(id, || Some(ScriptAccount(id))) {
                    log.push_back(id);
                }
            }
            if let Some(&id) = log.front() {
                used_ms[id as usize] += 10;
                let slice = ScriptSlice {
                    is_long: true,
                    is_last: used_ms[id as usize].is_multiple_of(SCRIPT_MS),
                };
                gate.on_slice(ScriptAccount(id), slice);
                if slice.is_last {
                    log.pop_front();
                }
            }
        }
        used_ms.iter().map(|millis| millis / 1000).collect()
    }

    #[test]
    fn an_account_gets_a_quarter_of_the_time_and_many_get_equal_parts_of_half() {
        for (accounts, expected) in [(1, 24..=27), (9, 4..=6)] {
            let percentages = percentages(accounts);
            assert!(
                percentages.iter().all(|it| expected.contains(it)),
                "{percentages:?}"
            );
        }
    }
}

//! Decides which node tells a receiver what, as Alertmanager's cluster does.
//!
//! While anything fires, nodes exchange their alerts and notification logs in each round. What is due is the difference
//! between the alerts of all nodes and a receiver's log. The first live node sends it; each further one waits longer,
//! and then finds nothing due unless those before it have failed. A node claims a receiver one round before it sends,
//! so that retries and slow servers cause no duplicates. Nothing needs a majority, or the wall clock.

use crate::ALERT_NOTIFICATIONS_MAX;
use crate::alert::{ActiveAlert, AlertChange, AlertKey, receiver_label};
use crate::error::{DeliveryError, DeliveryResult};
use crate::log::NotificationLog;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_monitoring::alert::rule::Severity;
use serde::{Deserialize, Serialize};

/// The receiver that stands for the cluster's timeline. It also gets muted alerts, and does not wait for a group.
pub const TIMELINE: &str = "";
/// How long a change waits for others.
const GROUP_WAIT_ROUNDS: usize = 2;
/// How much longer a node waits for each live node before it.
const PEER_WAIT_ROUNDS: usize = 3;
/// For so long after its boot, a node may not have found its problems again, nor the other nodes.
const SETTLE_ROUNDS: usize = 12;
/// For so long after its store has loaded and found a leader, a node may not know the problems of the cluster.
const CATCH_UP_ROUNDS: usize = 6;
/// One node may be unable to reach the server, and healthchecks.io takes only five requests a minute.
const HEARTBEAT_SENDERS: usize = 3;
/// A little more than two rounds.
const PEER_LIFETIME: Duration = Duration::from_secs(12);
const BACKOFF_MIN: Duration = Duration::from_secs(4);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How long a failure is shown once nothing is left to retry.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(3600);

type Logs = SortedMap<String, NotificationLog>;

#[derive(Serialize, Deserialize)]
pub enum AlertRequest {
    Exchange(NodeAlerts),
    List,
    /// Acknowledges the alerts of a rule, and then lists all.
    Acknowledge(String),
}

#[derive(Serialize, Deserialize)]
pub enum AlertAnswer {
    State(NodeAlerts),
    Alerts(Vec<ActiveAlert>),
}

/// What a node tells the others.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct NodeAlerts {
    node: u8,
    is_settled: bool,
    has_caught_up: bool,
    alerts: Vec<ActiveAlert>,
    /// The receivers to which it sends, or is about to.
    claims: Vec<String>,
    logs: Logs,
}

#[derive(Default)]
pub struct Roster {
    pub node: u8,
    /// The other nodes that answer.
    pub live: Vec<u8>,
    /// All nodes, also those that are down.
    pub members: Vec<u8>,
    /// Whether this node misses a leader, or did so a moment ago.
    pub is_leaderless: bool,
    pub is_loading_store: bool,
}

struct PeerAlerts {
    state: NodeAlerts,
    as_of: Instant,
}

#[derive(Default)]
enum SendPhase {
    #[default]
    Waiting,
    Claimed,
    Sending(Vec<AlertChange>),
}

#[derive(Default)]
struct ReceiverState {
    phase: SendPhase,
    /// For how many rounds something has been due.
    due_rounds: usize,
    backoff: Duration,
    retry_at: Instant,
    next_heartbeat: Instant,
    problem: Option<String>,
}

#[derive(Default)]
pub struct Dispatcher {
    roster: Roster,
    rounds: usize,
    /// Those with a leader since the store was loaded.
    rounds_with_store: usize,
    own: NodeAlerts,
    peers: SortedMap<u8, PeerAlerts>,
    receivers: SortedMap<String, ReceiverState>,
    is_unsaved: bool,
}

impl Dispatcher {
    /// Adds a receiver, or forgets the failures of one whose settings have changed.
    pub fn reset_receiver(&mut self, name: &str) {
        self.receivers.insert(name.into(), ReceiverState::default());
        self.own.logs.entry(name.into()).or_default();
    }

    pub fn remove_receiver(&mut self, name: &str) {
        self.receivers.remove(name);
        self.own.logs.remove(name);
        self.is_unsaved = true;
    }

    /// Call this after each evaluation of the rules, and then `poll` for each receiver.
    pub fn begin_round(&mut self, now: Instant, roster: Roster, alerts: Vec<ActiveAlert>) {
        self.rounds += 1;
        self.own.node = roster.node;
        self.own.is_settled = self.rounds > SETTLE_ROUNDS;
        if roster.is_loading_store {
            self.rounds_with_store = 0;
        } else if !roster.is_leaderless {
            self.rounds_with_store += 1;
        }
        self.own.has_caught_up = self.rounds_with_store > CATCH_UP_ROUNDS;
        self.own.alerts = alerts;
        self.roster = roster;
        self.peers
            .retain(|_, peer| now.since(peer.as_of) < PEER_LIFETIME);
    }

    /// Returns what this node must send now. Call `on_result` afterwards.
    pub fn poll(
        &mut self,
        now: Instant,
        name: &str,
        severity_min: Severity,
    ) -> Option<Vec<AlertChange>> {
        if name != TIMELINE {
            self.mark_owed(name, severity_min);
        }

        let changes = self.due_changes(name, severity_min);
        let group_wait = if name == TIMELINE {
            0
        } else {
            GROUP_WAIT_ROUNDS
        };
        let wait = group_wait + self.position() * PEER_WAIT_ROUNDS;
        let claimant = self.first_claimant(name);

        let receiver = self.receivers.get_mut(name)?;
        let has_claimed = match receiver.phase {
            SendPhase::Waiting => false,
            SendPhase::Claimed => true,
            SendPhase::Sending(_) => return None,
        };
        receiver.phase = SendPhase::Waiting;

        if changes.is_empty() {
            // If something was due, another node has sent it, and this node's failure no longer matters.
            let is_relieved = core::mem::take(&mut receiver.due_rounds) > 0;
            if is_relieved || now >= receiver.retry_at + PROBLEM_LIFETIME {
                *receiver = ReceiverState::default();
            }
            return None;
        }

        receiver.due_rounds += 1;
        let must_yield = claimant.is_some_and(|node| !has_claimed || node < self.roster.node);
        if must_yield || receiver.due_rounds <= wait || now < receiver.retry_at {
            return None;
        }

        if !has_claimed && !self.roster.live.is_empty() {
            receiver.phase = SendPhase::Claimed;
            return None;
        }
        receiver.phase = SendPhase::Sending(changes.clone());
        Some(changes)
    }

    /// Returns whether this node must send a heartbeat now. Call `on_result` afterwards.
    pub fn poll_heartbeat(&mut self, now: Instant, name: &str, interval: Duration) -> bool {
        if self.roster.is_leaderless || self.position() >= HEARTBEAT_SENDERS {
            self.reset_receiver(name);
            return false;
        }
        let Some(receiver) = self.receivers.get_mut(name) else {
            return false;
        };
        let is_retry = receiver.problem.is_some() && now >= receiver.retry_at;
        let is_due = is_retry || now >= receiver.next_heartbeat;
        if !is_due || !matches!(receiver.phase, SendPhase::Waiting) {
            return false;
        }
        receiver.next_heartbeat = now.next_multiple(interval);
        receiver.phase = SendPhase::Sending(Vec::new());
        true
    }

    pub fn on_result(&mut self, now: Instant, name: &str, result: &DeliveryResult) {
        self.on_test_result(now, name, result);
        let Some(receiver) = self.receivers.get_mut(name) else {
            return;
        };
        if let SendPhase::Sending(changes) = core::mem::take(&mut receiver.phase)
            && failure(result).is_none()
        {
            receiver.due_rounds = 0;
            self.is_unsaved |= !changes.is_empty();
            self.own
                .logs
                .entry(name.into())
                .or_default()
                .append(changes);
        }
    }

    /// Notes whether a receiver works.
    pub fn on_test_result(&mut self, now: Instant, name: &str, result: &DeliveryResult) {
        let Some(receiver) = self.receivers.get_mut(name) else {
            return;
        };
        receiver.problem = result.as_ref().err().map(|it| it.reason.clone());
        if let Some(error) = failure(result) {
            receiver.backoff = receiver.backoff.doubled(1).clamp(BACKOFF_MIN, BACKOFF_MAX);
            receiver.retry_at = now + error.retry_after.clamp(receiver.backoff, RETRY_AFTER_MAX);
        } else {
            receiver.backoff = Duration::ZERO;
            receiver.retry_at = now;
        }
    }

    /// Why this node's last attempt failed.
    pub fn problem(&self, name: &str) -> Option<&str> {
        self.receivers.get(name)?.problem.as_deref()
    }

    /// A healthy cluster exchanges nothing.
    pub fn needs_exchange(&self) -> bool {
        let is_firing = self
            .nodes()
            .flat_map(|it| &it.alerts)
            .any(|it| it.is_firing);
        let is_unresolved = self.own.logs.values().any(|it| it.open().next().is_some());
        !self.roster.live.is_empty() && (is_firing || is_unresolved)
    }

    pub fn state(&self) -> NodeAlerts {
        let mut state = self.own.clone();
        for (name, receiver) in &self.receivers {
            if !matches!(receiver.phase, SendPhase::Waiting) {
                state.claims.push(name.clone());
            }
        }
        state
    }

    /// Takes in a node's state, which is no older than `as_of`.
    pub fn merge(&mut self, as_of: Instant, mut state: NodeAlerts) {
        if state.node == self.own.node {
            return;
        }
        self.merge_logs(core::mem::take(&mut state.logs));
        if self
            .peers
            .get(&state.node)
            .is_none_or(|it| it.as_of <= as_of)
        {
            self.peers.insert(state.node, PeerAlerts { state, as_of });
        }
    }

    /// Returns whether the logs have changed since the last call.
    pub fn take_unsaved(&mut self) -> bool {
        core::mem::take(&mut self.is_unsaved)
    }

    /// Encodes the most important entries of the logs; `None` if there are none, or none fit.
    pub fn save(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let mut logs = self.own.logs.clone();
        let mut count = logs.values().map(NotificationLog::len).max()?;
        while count > 0 {
            let bytes = postcard::to_vec(&logs).ok()?;
            if bytes.len() <= bytes_max {
                return Some(bytes);
            }
            count /= 2;
            logs.values_mut().for_each(|log| log.truncate(count));
        }
        None
    }

    pub fn restore(&mut self, bytes: &[u8]) {
        // A disk may be unlocked long after the boot, and its rules and workloads start only then.
        self.rounds = 0;
        self.rounds_with_store = 0;
        self.merge_logs(postcard::from_bytes(bytes).unwrap_or_default());
        self.is_unsaved = false;
    }

    /// Notes this node's new alerts, so that the receiver learns of them even if they end first.
    fn mark_owed(&mut self, name: &str, severity_min: Severity) {
        let Some(log) = self.own.logs.get_mut(name) else {
            return;
        };
        // A node that is cut off takes all others for lost.
        let sees_cluster = self.own.is_settled && !self.roster.is_leaderless;
        let mut quota = AlertQuota::default();
        log.open().for_each(|(key, _)| quota.add(key));
        let own_failure = receiver_label(name);
        let mut owed = Vec::new();
        for alert in self
            .own
            .alerts
            .iter()
            .filter(|it| it.key.labels != own_failure)
        {
            let key = &alert.key;
            let is_wanted = alert.is_firing && !alert.is_muted && alert.severity >= severity_min;
            let is_credible = key.node.is_some() || sees_cluster;
            if is_wanted && is_credible && !log.is_open(key) && quota.has_room(key) {
                quota.add(key);
                owed.push(alert);
            }
        }
        self.is_unsaved |= !owed.is_empty();
        log.mark_owed(&owed);
    }

    fn merge_logs(&mut self, logs: Logs) {
        for (name, log) in logs {
            if let Some(own) = self.own.logs.get_mut(&name) {
                self.is_unsaved |= own.merge(log);
            }
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeAlerts> {
        core::iter::once(&self.own).chain(self.peers.values().map(|peer| &peer.state))
    }

    /// The number of live nodes before this one.
    fn position(&self) -> usize {
        self.roster
            .live
            .iter()
            .filter(|node| **node < self.roster.node)
            .count()
    }

    fn first_claimant(&self, name: &str) -> Option<u8> {
        let claimant = self
            .nodes()
            .find(|node| node.claims.iter().any(|claim| claim == name))?;
        Some(claimant.node)
    }

    /// Returns what a receiver has yet to learn, with firing alerts first.
    pub fn due_changes(&self, name: &str, severity_min: Severity) -> Vec<AlertChange> {
        let Some(log) = self.own.logs.get(name) else {
            return Vec::new();
        };

        let own_failure = receiver_label(name);
        let mut active = SortedSet::new();
        let mut firing = SortedMap::new();
        for node in self.nodes() {
            for alert in node.alerts.iter().filter(|it| it.key.labels != own_failure) {
                active.insert(&alert.key);
                let is_premature = alert.key.node.is_none() && !node.is_settled;
                let is_withheld = name != TIMELINE && (alert.is_muted || is_premature);
                if alert.is_firing && !is_withheld && alert.severity >= severity_min {
                    let worst = firing.entry(&alert.key).or_insert(alert);
                    if alert.severity > worst.severity {
                        *worst = alert;
                    }
                }
            }
        }

        let mut changes = untold(log, firing);
        for (key, entry) in log.open() {
            if !active.contains(&key) && self.is_watched(key) {
                let summary = if entry.is_owed {
                    "it ended before it could be sent"
                } else {
                    ""
                };
                changes.push(AlertChange {
                    key: key.clone(),
                    severity: entry.severity,
                    is_firing: false,
                    since_unix_secs: entry.since_unix_secs,
                    summary: summary.into(),
                });
            }
        }
        changes
    }

    /// Whether the absence of an alert means that it is over.
    fn is_watched(&self, key: &AlertKey) -> bool {
        let mut settled = self.nodes().filter(|it| it.is_settled);
        match key.node {
            Some(owner) if self.roster.members.contains(&owner) => {
                settled.any(|it| it.node == owner)
            }
            Some(_) => self.own.is_settled,
            // A node never sees itself as lost.
            None => settled.any(|it| it.has_caught_up && key.labels != format!("node={}", it.node)),
        }
    }
}

/// The error of a message that has reached nobody.
fn failure(result: &DeliveryResult) -> Option<&DeliveryError> {
    result.as_ref().err().filter(|it| !it.is_partial)
}

/// Counts a receiver's open alerts, so that a flood of one rule hides no other.
#[derive(Default)]
struct AlertQuota {
    total: usize,
    by_rule: SortedMap<String, usize>,
}

impl AlertQuota {
    fn add(&mut self, key: &AlertKey) {
        self.total += 1;
        *self.by_rule.entry(key.rule.clone()).or_default() += 1;
    }

    fn has_room(&self, key: &AlertKey) -> bool {
        let of_rule = self.by_rule.get(&key.rule).copied().unwrap_or(0);
        self.total < ALERT_NOTIFICATIONS_MAX && of_rule < ALERT_NOTIFICATIONS_MAX / 4
    }
}

/// Returns the alerts that are worse than the log says, and the new ones for which it has room.
fn untold(log: &NotificationLog, firing: SortedMap<&AlertKey, &ActiveAlert>) -> Vec<AlertChange> {
    let mut quota = AlertQuota::default();
    log.firing().for_each(|(key, _)| quota.add(key));
    let mut changes = Vec::new();
    for (key, alert) in firing {
        let since_unix_secs = match log.find_firing(key) {
            Some(told) if told.severity < alert.severity => told.since_unix_secs,
            None if quota.has_room(key) => {
                quota.add(key);
                alert.since_unix_secs
            }
            _ => continue,
        };
        changes.push(AlertChange {
            key: key.clone(),
            severity: alert.severity,
            is_firing: true,
            since_unix_secs,
            summary: alert.summary.clone(),
        });
    }
    changes
}

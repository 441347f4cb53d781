//! The webhook's delivery queue.
//!
//! Events are posted one at a time, in order. Temporary failures are retried with backoff; permanently rejected events
//! are dropped.
//!
//! Limits: `ALERT_NOTICES_MAX` queued events; on overflow the oldest is dropped.

use super::ALERT_NOTICES_MAX;
use super::watcher::AlertEvent;
use crate::clients::delivery::{DeliveryOutcome, HttpDelivery};
use crate::config::alert_rule::AlertRule;
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;

/// An event queued for the webhook, with a copy of its rule at the time of the event.
pub struct AlertNotice {
    pub event: AlertEvent,
    pub rule: AlertRule,
}

counters! {
    /// Webhook delivery statistics.
    pub struct WebhookCounters: "webhook" {
        /// Notifications accepted by the webhook receiver.
        delivered,
        /// Failed delivery attempts that were or will be retried.
        retried,
        /// Notifications permanently rejected by the webhook receiver.
        refused,
    }
}

#[derive(Default)]
pub struct Webhook {
    pub counters: WebhookCounters,
    waiting: Table<AlertNotice, ALERT_NOTICES_MAX>,
    /// Notices dropped on overflow.
    dropped: u64,
    /// The number of the event in flight.
    sending: Option<u64>,
    pub sender: HttpDelivery,
}

impl Webhook {
    pub fn push(&mut self, notice: AlertNotice) {
        self.dropped += u64::from(self.waiting.is_full());
        self.waiting
            .push_evicting(notice, |notice| notice.event.number);
    }

    /// The notice to post now.
    pub fn begin(&mut self, now: Instant) -> Option<&AlertNotice> {
        let is_free = self.sending.is_none() && self.sender.may_post(now);
        let first = self.waiting.first().filter(|_| is_free)?;
        self.sending = Some(first.event.number);
        Some(first)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let is_waiting = self.sending.is_none() && !self.waiting.is_empty();
        self.sender.next_deadline(is_waiting)
    }

    /// Handles the outcome of the notice in flight.
    pub fn on_outcome(&mut self, outcome: DeliveryOutcome) {
        let number = self.sending.take();
        match outcome {
            DeliveryOutcome::Accepted => self.counters.delivered += 1,
            DeliveryOutcome::Rejected => self.counters.refused += 1,
            DeliveryOutcome::Retry => {
                self.counters.retried += 1;
                return;
            }
        }
        self.waiting
            .retain(|notice| Some(notice.event.number) != number);
    }

    /// Resets delivery after the URL was changed or removed, cancelling any attempt in flight.
    pub fn reset(&mut self, is_enabled: bool) {
        if !is_enabled {
            self.waiting.clear();
        }
        self.sender = HttpDelivery::default();
        self.sending = None;
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub fn usage(&self) -> Usage {
        self.waiting
            .occupancy("ALERT_NOTICES_MAX")
            .refused(self.dropped)
    }
}

//! Sends alerts to people, once for a cluster.
//!
//! [`Dispatcher`] decides which node tells a receiver what, [`Notification`] words it, and [`smtp`] submits mail.
//! [`ProblemTracker`] turns the problems of `status` into alerts.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod alert;
mod dispatch;
mod error;
mod log;
mod message;
mod problems;
mod receiver;
pub mod smtp;
#[cfg(test)]
mod tests;

pub use alert::{ActiveAlert, AlertChange, AlertKey, receiver_label, report_alerts};
pub use dispatch::{AlertAnswer, AlertRequest, Dispatcher, NodeAlerts, Roster, TIMELINE};
pub use error::{DeliveryError, DeliveryResult};
pub use message::Notification;
pub use problems::{FoundProblem, PROBLEM_PREFIX, ProblemTracker};
pub use receiver::{
    AlertReceiver, ReceiverConfig, ReceiverKind, ReceiverSecrets, check_receivers, load_receivers,
};

limits! {
    /// The maximum number of receivers of alerts, including the heartbeat.
    ALERT_RECEIVERS_MAX = 8;
    /// Unresolved alerts that one receiver is told of; a quarter of them for one rule. Further ones wait.
    ALERT_NOTIFICATIONS_MAX = 256;
}

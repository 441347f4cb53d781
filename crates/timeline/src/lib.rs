//! The events of a cluster: their records, streams and queries.
//!
//! [`revision_events`], [`PlanObserver`] and [`MemberObserver`] derive events from changes of state. A
//! [`TimelineWriter`] puts them into a node's chunk streams, and a [`TimelineScan`] finds them there.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod event;
mod members;
mod plans;
mod problems;
mod query;
mod revisions;
#[cfg(test)]
mod tests;
mod writer;

pub use event::{EventKind, TimelineEvent, TimelineRecord};
pub use members::{MemberObserver, MemberView};
pub use plans::PlanObserver;
pub use problems::ProblemObserver;
pub use query::{QUERY_COUNT_MAX, TimelinePage, TimelineQuery, TimelineRequest, TimelineScan};
pub use revisions::{ContainerIdentity, lasting_name, revision_events};
pub use writer::TimelineWriter;

//! The simulation of everything: a cluster of whole kernels with clients, an admin and faults, from one seed.
//!
//! docs/contributing/simulation.md describes a run.
//!
//! Invariant: a run depends only on its seed and options. Nothing in it uses the host's time or random numbers.

mod admin;
mod backups;
mod cli;
mod client;
mod console;
mod executor;
mod health;
mod home;
mod jobs;
mod ledger;
mod levels;
mod machines;
mod nemesis;
mod objects;
mod outcome;
mod phases;
mod register;
mod services;
mod settings;
mod sim;
mod stepping;
mod store;
mod volumes;

pub use cli::{Options, Setting, command};
pub use outcome::Outcome;
pub use phases::run;

use crate::peer::Response;
use client::Stream;
use console::rows;
use executor::{Task, join_all};
use sim::Sim;
use std::fmt;

/// The admin's `token=` on every node.
const TOKEN: &str = "chaos-admin-token";

type NewWorkload = fn() -> Box<dyn Workload>;

/// The workloads, in the order in which they are set up.
const WORKLOADS: [(&str, NewWorkload); 10] = [
    ("store", store::workload),
    ("objects", objects::workload),
    ("settings", settings::workload),
    ("ledger", ledger::workload),
    ("volumes", volumes::workload),
    ("services", services::workload),
    ("jobs", jobs::workload),
    ("backups", backups::workload),
    ("admin", admin::workload),
    ("nemesis", nemesis::workload),
];

/// The only workload of `--home`. It calls the admin and the nemesis itself.
const HOME: [(&str, NewWorkload); 1] = [("home", home::workload)];

pub fn workload_names() -> [&'static str; WORKLOADS.len()] {
    WORKLOADS.map(|(name, _)| name)
}

/// A source of load or of faults, with its checks. Every error is a finding.
pub(crate) trait Workload {
    /// Runs alone and without faults. After an error, the run goes on without this workload.
    fn set_up<'a>(&'a self, _sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Works while `Sim::is_running`, and returns soon afterwards.
    fn run<'a>(&'a self, _sim: &'a Sim) -> Task<'a> {
        Box::pin(async {})
    }

    /// Runs on the healed cluster, beside the checks of the other workloads.
    fn check<'a>(&'a self, _sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Deletes all that the workload has created.
    fn clean_up<'a>(&'a self, _sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Checks a cheap invariant, many times a second from the start of `run` to the end of `check`.
    fn watch(&self, _sim: &Sim) {}
}

/// Why a request has failed. Under faults, it may have taken effect in either case.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The node answered with an error.
    Refused(String),
    /// The node is down, the connection has ended, or the time is up.
    NoAnswer(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(text) => write!(f, "refused: {text}"),
            Self::NoAnswer(text) => write!(f, "no answer: {text}"),
        }
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        failure.to_string()
    }
}

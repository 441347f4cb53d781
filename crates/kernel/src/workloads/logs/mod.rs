//! Reads the logs of containers, from any node.
//!
//! A service's replicas move between nodes, and each node keeps only the output that was written there. So a reader
//! must ask all nodes, merge their lines by time, and cope with nodes that do not answer. `LogClient` does that, and
//! `read` produces one node's answer. `Containers` writes the logs, and `rayos_monitoring::logs` has the format and the
//! search. Only its own node has the logs of a bound service.
//!
//! Terms:
//! - A *page* is as many log lines as fit into the output of one command, which has a limited size.
//! - A request that *follows* also gets new lines as they are written, as with `docker logs --follow`.

mod client;
mod commands;
mod server;

pub(crate) use client::{LogClient, delete};
pub(crate) use commands::{COMMANDS, OPTIONS, show};
pub(crate) use server::{LogRead, listen, read};

use super::containers::Containers;
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::subsystem::uses;

uses!(Containers: Storage, Chunks);

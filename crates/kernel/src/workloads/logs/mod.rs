//! Reads the logs of containers, from any node.
//!
//! `Containers` writes them, and `rayos_monitoring::logs` has the format and the search.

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

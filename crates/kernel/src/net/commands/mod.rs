//! The command table of the network subsystem.

pub mod dhcp;
pub mod firewall;
pub mod interfaces;
pub mod mdns;
pub mod quic;
pub mod services;
pub mod sockets;

use crate::subsystem::CommandTable;
use core::fmt::{self, Display};

pub const ROWS: &[CommandTable] = &[
    interfaces::ROWS,
    dhcp::ROWS,
    firewall::ROWS,
    services::ROWS,
    sockets::ROWS,
    quic::ROWS,
    mdns::ROWS,
    super::fabric::commands::network::ROWS,
    super::fabric::commands::netio::ROWS,
];

/// Displays the value, or `placeholder` if there is none.
fn display_or(value: Option<impl Display>, placeholder: &'static str) -> impl Display {
    fmt::from_fn(move |f| match &value {
        Some(value) => value.fmt(f),
        None => f.write_str(placeholder),
    })
}

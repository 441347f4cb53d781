//! The command table of the network subsystem.

pub(crate) mod dhcp;
pub(crate) mod firewall;
pub(crate) mod interfaces;
pub(crate) mod mdns;
pub(crate) mod ping;
pub(crate) mod quic;
pub(crate) mod services;
pub(crate) mod sockets;

use crate::subsystem::CommandTable;
use core::fmt::{self, Display};

pub(super) const COMMANDS: &[CommandTable] = &[
    interfaces::COMMANDS,
    dhcp::COMMANDS,
    firewall::COMMANDS,
    services::COMMANDS,
    sockets::COMMANDS,
    quic::COMMANDS,
    mdns::COMMANDS,
    super::fabric::commands::network::COMMANDS,
    super::fabric::commands::netio::COMMANDS,
];

/// Displays the value, or `placeholder` if there is none.
fn display_or(value: Option<impl Display>, placeholder: &'static str) -> impl Display {
    fmt::from_fn(move |f| match &value {
        Some(value) => value.fmt(f),
        None => f.write_str(placeholder),
    })
}

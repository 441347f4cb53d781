//! The command table of the network subsystem.

pub mod dhcp;
pub mod firewall;
pub mod interfaces;
pub mod mdns;
pub mod quic;
pub mod services;
pub mod sockets;

use crate::subsystem::CommandTable;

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

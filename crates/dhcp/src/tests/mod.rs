//! Tests of the DHCP client and its wire format.

mod hostile;
mod lease;
mod unconfirmed;
mod wire;

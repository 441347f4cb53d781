//! Tests of the DHCP client and its wire format.

mod hostile;
mod lease;
mod wire;

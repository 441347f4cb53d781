//! The shell commands of the security subsystem.

pub mod audit;
pub mod cap;
pub mod change;
pub mod check;
pub mod compliance;
pub mod policy;
pub mod tamper;
pub mod tpm;

use crate::subsystem::CommandTable;

pub const COMMANDS: &[CommandTable] = &[
    policy::COMMANDS,
    check::COMMANDS,
    change::COMMANDS,
    cap::COMMANDS,
    tpm::COMMANDS,
    audit::COMMANDS,
    compliance::COMMANDS,
    tamper::COMMANDS,
];

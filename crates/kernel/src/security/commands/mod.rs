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

pub const ROWS: &[CommandTable] = &[
    policy::ROWS,
    check::ROWS,
    change::ROWS,
    cap::ROWS,
    tpm::ROWS,
    audit::ROWS,
    compliance::ROWS,
    tamper::ROWS,
];

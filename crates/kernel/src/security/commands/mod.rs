//! The shell commands of the security subsystem.

mod accounts;
pub(crate) mod audit;
pub(crate) mod cap;
pub(crate) mod change;
pub(crate) mod check;
pub(crate) mod compliance;
pub(crate) mod policy;
pub(crate) mod tamper;
pub(crate) mod tpm;
pub(crate) mod user;

use crate::subsystem::CommandTable;

pub(super) const COMMANDS: &[CommandTable] = &[
    policy::COMMANDS,
    check::COMMANDS,
    change::COMMANDS,
    cap::COMMANDS,
    user::COMMANDS,
    accounts::COMMANDS,
    tpm::COMMANDS,
    audit::COMMANDS,
    compliance::COMMANDS,
    tamper::COMMANDS,
];

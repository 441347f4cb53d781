//! Named users: their roles, credentials and limits.

pub(crate) mod commands;
mod user;

pub use user::{Role, SecretHash, User};

use crate::subsystem::Controller;
use alloc::vec::Vec;
use rayos_config::Schema;

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<User>()],
    check: user::check,
    apply: |_, _| Vec::new(),
    import: None,
};

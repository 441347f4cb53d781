//! Imports the SSH keys that kernels without users have saved.

use super::{Role, SshKey, User};
use crate::subsystem::SavedSettings;
use alloc::format;
use alloc::string::ToString;
use rayos_config::Configuration;
use rayos_ssh::Fingerprint;

/// Each node's keys get a user of their own, so that the imports of several nodes do not collide.
pub(crate) fn import(saved: &SavedSettings, config: &mut Configuration) {
    for (digest, comment) in saved.list("ssh keys") {
        let key = SshKey {
            fingerprint: Fingerprint(digest),
            comment,
        };
        config.update(&format!("admin-{}", config.node()), |user: &mut User| {
            user.role = Role::Admin;
            user.ssh_keys.push(key.to_string());
        });
    }
}

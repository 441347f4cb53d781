//! The list of revoked credentials, which outlasts older configurations.
//!
//! A rollback, an older file and a backup all hold credentials that may have been revoked since. The list is an
//! internal resource, so they do not replace it. Only commands that name a user or a credential add to it: undoing a
//! file that has removed all users must let them in again.
//!
//! Limits: the latest `REVOCATIONS_MAX` credentials.

use super::{S3Key, SshKey, User, own_user_name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_base::sorted::SortedSet;
use rayos_config::{Configuration, Kind, Resource};
use serde::{Deserialize, Serialize};

const REVOCATIONS_MAX: usize = 256;
/// The number of credentials that a warning names.
const NAMES_PER_WARNING: usize = 3;

/// A revoked credential, named by its ID. It is smaller than any credential, so a full configuration has room for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Revocation {
    /// Later revocations have higher numbers.
    number: u64,
}

impl Resource for Revocation {
    const KIND: Kind = Kind::named("revoked").internal();
}

struct Credential {
    id: String,
    description: String,
}

impl Credential {
    fn new(identity: &[u8], description: String) -> Self {
        let id = Hex(&sha256(&[identity])[..6]).to_string();
        Self { id, description }
    }
}

/// Removes the credentials for which `keep` returns `false`.
fn retain(config: &mut Configuration, keep: &mut dyn FnMut(Credential) -> bool) {
    let before = config.clone();
    let mut removed_s3_keys = Vec::new();
    for (name, key) in before.all::<S3Key>() {
        if !keep(Credential::new(
            key.secret.as_bytes(),
            format!("S3 key {name}"),
        )) {
            config.remove::<S3Key>(name);
            removed_s3_keys.push(name);
        }
    }

    for (name, old) in before.all::<User>() {
        let mut user = old.clone();
        user.s3_keys
            .retain(|key| !removed_s3_keys.contains(&key.as_str()));
        user.tokens.retain(|hash, _| {
            keep(Credential::new(
                &hash.0,
                format!("token {} of {name}", hash.id()),
            ))
        });
        user.certificates.retain(|hash, _| {
            keep(Credential::new(
                &hash.0,
                format!("certificate {} of {name}", hash.id()),
            ))
        });
        user.ssh_keys.retain(|line| match SshKey::parse(line) {
            Ok(SshKey { fingerprint, .. }) => keep(Credential::new(
                &fingerprint.0,
                format!("SSH key {fingerprint} of {name}"),
            )),
            // The check of the configuration reports it.
            Err(_) => true,
        });
        user.store_password = user.store_password.filter(|hash| {
            keep(Credential::new(
                &hash.0,
                format!("store password of {name}"),
            ))
        });
        user.sockets.retain(|project| {
            let grant = format!("Docker socket of {project} for {name}");
            // A project's own user comes and goes with the project, so its socket is no grant.
            name == own_user_name(project) || keep(Credential::new(grant.as_bytes(), grant.clone()))
        });

        if user != old {
            config.put(name, &user);
        }
    }
}

fn credential_ids(config: &Configuration) -> SortedSet<String> {
    let mut ids = SortedSet::new();
    retain(&mut config.clone(), &mut |credential| {
        ids.insert(credential.id);
        true
    });
    ids
}

/// Revokes the credentials that `draft` has lost since `before`, and reinstates those that it has gained.
pub(crate) fn record_revocations(before: &Configuration, draft: &mut Configuration) {
    let old = credential_ids(before);
    let new = credential_ids(draft);
    for id in new.iter().filter(|id| !old.contains(*id)) {
        draft.remove::<Revocation>(id);
    }
    let latest = draft.all::<Revocation>().map(|(_, it)| it.number).max();
    let removed = old.iter().filter(|id| !new.contains(*id));
    for (id, number) in removed.zip(latest.unwrap_or(0) + 1..) {
        draft.put(id, &Revocation { number });
    }
    while draft.of_kind(Revocation::KIND).len() > REVOCATIONS_MAX {
        let oldest = draft.all::<Revocation>().min_by_key(|(_, it)| it.number);
        let Some(id) = oldest.map(|(id, _)| String::from(id)) else {
            break;
        };
        draft.remove::<Revocation>(&id);
    }
}

/// Removes the revoked credentials that `draft` would bring back. Returns a line that names them, or nothing.
pub fn exclude_revoked(current: &Configuration, draft: &mut Configuration) -> String {
    let wanted = draft.clone();
    let mut excluded = Vec::new();
    retain(draft, &mut |credential| {
        let is_revoked = current.contains::<Revocation>(&credential.id);
        if is_revoked {
            excluded.push(credential.description);
        }
        !is_revoked
    });
    keep_successors(current, &wanted, draft);
    warning("still revoked", &excluded)
}

/// Keeps the credentials that have replaced revoked ones. Otherwise going back to before a rotation, as in `wanted`,
/// would leave a user with neither the old nor the new credential.
fn keep_successors(current: &Configuration, wanted: &Configuration, draft: &mut Configuration) {
    for (name, _) in wanted.all::<S3Key>() {
        if !draft.contains::<S3Key>(name)
            && let Some(successor) = current.get::<S3Key>(name)
        {
            draft.put(name, &successor);
        }
    }

    for (name, old) in wanted.all::<User>() {
        let (Some(now), Some(kept)) = (current.get::<User>(name), draft.get::<User>(name)) else {
            continue;
        };

        let mut user = kept.clone();
        if user.tokens.is_empty() && !old.tokens.is_empty() {
            user.tokens = now.tokens;
        }
        if user.certificates.is_empty() && !old.certificates.is_empty() {
            user.certificates = now.certificates;
        }
        if user.ssh_keys.is_empty() && !old.ssh_keys.is_empty() {
            user.ssh_keys = now.ssh_keys;
        }
        if user.store_password.is_none() && old.store_password.is_some() {
            user.store_password = now.store_password;
        }
        for key in old.s3_keys {
            if now.s3_keys.contains(&key) && !user.s3_keys.contains(&key) {
                user.s3_keys.push(key);
            }
        }

        if user != kept {
            draft.put(name, &user);
        }
    }
}

/// Returns a line that names the credentials which only `draft` has, or nothing.
///
/// They may have been revoked by a file, by the cluster that wrote a backup, or too long ago for the list.
pub fn describe_revived(current: &Configuration, draft: &Configuration) -> String {
    let known = credential_ids(current);
    let mut revived = Vec::new();
    retain(&mut draft.clone(), &mut |credential| {
        if !known.contains(&credential.id) {
            revived.push(credential.description);
        }
        true
    });
    warning("valid again", &revived)
}

fn warning(state: &str, credentials: &[String]) -> String {
    if credentials.is_empty() {
        return String::new();
    }
    let (named, others) = credentials.split_at(credentials.len().min(NAMES_PER_WARNING));
    let named = named.join(", ");
    match others.len() {
        0 => format!("warning: {state}: {named}\n"),
        count => format!("warning: {state}: {named} and {count} more; see user list\n"),
    }
}

//! Who may use the store and S3: users, and the containers on this node.

use super::users::{Revocation, Role, S3Key, User};
use super::{Lookup, Security};
use crate::subsystem::{Controller, KernelContext};
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_config::{Configuration, Schema};
use rayos_diststore::s3::{AccessKey, AccessKeys};
use rayos_redis::acl::{StoreUser, StoreUsers};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<User>(),
        Schema::of::<S3Key>(),
        Schema::of::<Revocation>(),
    ],
    check: |_| Ok(()),
    apply: |config, cx| {
        cx.get_mut::<Security>().accounts.follow(config);
        Vec::new()
    },
};

impl S3Key {
    /// Returns `None` unless the key's user lists it, so a new user does not inherit the keys of a removed namesake.
    pub(crate) fn resolve(&self, name: &str, config: &Configuration) -> Option<AccessKey> {
        let mut key = AccessKey {
            name: name.into(),
            secret: self.secret.clone(),
            can_write: true,
            has_quota: false,
            buckets: None,
        };
        if let Some(user) = &self.user {
            let user = config
                .get::<User>(user)
                .filter(|it| it.s3_keys.contains(&key.name))?;
            key.can_write = user.role != Role::Reader;
            key.has_quota = user.has_quota();
            key.buckets = user.is_limited().then_some(user.buckets);
        }
        Some(key)
    }
}

/// The credential of a running container, for both services. It is valid on this node until the container drops it.
pub struct WorkloadCredential {
    pub name: String,
    pub secret: String,
    pub key_prefixes: Vec<String>,
    pub buckets: Vec<String>,
}

/// The servers share these tables. A change copies a table, so they detect it by comparing pointers.
#[derive(Default)]
pub(crate) struct DataAccounts {
    pub store: Arc<StoreUsers>,
    pub s3: Rc<AccessKeys>,
    workloads: Vec<Rc<WorkloadCredential>>,
    /// Those of all users who can write. Without a store password, they still have the shell and their services.
    user_prefixes: Vec<String>,
}

impl DataAccounts {
    fn follow(&mut self, config: &Configuration) {
        let writers = config.all::<User>().map(|(_, user)| user);
        let writers = writers.filter(|user| user.role != Role::Reader);
        self.user_prefixes = writers.flat_map(|user| user.key_prefixes).collect();
        let users = config.all::<User>().filter_map(|(name, user)| {
            let user = StoreUser {
                name: name.into(),
                password_sha256: user.store_password?.0,
                can_write: user.role != Role::Reader,
                account: account_of(&user.key_prefixes, &self.user_prefixes),
                prefixes: user.is_limited().then_some(user.key_prefixes),
            };
            Some((name.into(), Arc::new(user)))
        });
        let keys = config
            .all::<S3Key>()
            .filter_map(|(name, key)| key.resolve(name, config));
        self.store = Arc::new(users.collect());
        self.s3 = Rc::new(keys.map(|it| (it.name.clone(), Rc::new(it))).collect());
        for credential in core::mem::take(&mut self.workloads) {
            self.register(credential);
        }
    }

    pub(crate) fn register(&mut self, credential: Rc<WorkloadCredential>) {
        let WorkloadCredential {
            name,
            secret,
            key_prefixes,
            buckets,
        } = &*credential;
        if !key_prefixes.is_empty() {
            let user = StoreUser {
                name: name.clone(),
                password_sha256: sha256(&[secret.as_bytes()]),
                can_write: true,
                prefixes: Some(key_prefixes.clone()),
                account: account_of(key_prefixes, &self.user_prefixes),
            };
            Arc::make_mut(&mut self.store).insert(name.clone(), user.into());
        }
        if !buckets.is_empty() {
            let key = AccessKey {
                name: name.clone(),
                secret: secret.clone(),
                can_write: true,
                has_quota: true,
                buckets: Some(buckets.clone()),
            };
            Rc::make_mut(&mut self.s3).insert(name.clone(), key.into());
        }
        self.workloads.push(credential);
    }

    /// The key prefixes to which accounts on this node can write.
    pub(crate) fn key_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let workloads = self.workloads.iter().flat_map(|it| &it.key_prefixes);
        let all = self.user_prefixes.iter().chain(workloads);
        all.map(String::as_bytes)
    }

    pub(crate) fn revoke_unused(&mut self) {
        for credential in self
            .workloads
            .extract_if(.., |it| Rc::strong_count(it) == 1)
        {
            Arc::make_mut(&mut self.store).remove(&credential.name);
            Rc::make_mut(&mut self.s3).remove(&credential.name);
        }
    }
}

/// Names an account after the outermost prefix that contains one of `prefixes`. Users choose the prefixes of their
/// services, and must not get a share for each.
fn account_of(prefixes: &[String], user_prefixes: &[String]) -> String {
    let contains_one = |outer: &&String| prefixes.iter().any(|it| it.starts_with(outer.as_str()));
    let outer = user_prefixes.iter().filter(contains_one);
    outer.chain(prefixes).min().cloned().unwrap_or_default()
}

/// Generates a password or a secret key. It has 40 characters, like those of AWS.
pub(crate) fn generate_secret(cx: &mut KernelContext) -> String {
    Hex(&cx.random_bytes::<20>()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_services_of_a_user_have_that_users_account() {
        let users = ["ann:", "bob:"].map(String::from);
        let account = |prefix: &str| account_of(&[prefix.into()], &users);
        assert_eq!(account("bob:1"), account("bob:"));
        assert_eq!(account("bob:1"), account("bob:2"));
        assert_ne!(account("bob:1"), account("ann:1"));
        assert_ne!(account("web:"), account("db:"));
    }
}

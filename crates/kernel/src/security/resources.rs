//! The resources that decide who may do what, and their controller.
//!
//! Invariant: no change is accepted after which no console, and not the API either, would have an administrator.

use super::parse::{parse_capabilities, parse_subject};
use super::users::{ClosedSocket, ConsoleSettings, User, UserTable};
use super::{Lookup, Security};
use crate::subsystem::{Controller, Failure, KernelContext};
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilitySet, GrantError, Grants};
use rayos_base::evidence::{Suspect, SuspectAction, fingerprint};
use rayos_base::sort::IndirectSort;
use rayos_base::subject::Subject;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_policy::Policy;
use serde::{Deserialize, Serialize};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<User>(),
        Schema::of::<ClosedSocket>(),
        Schema::of::<ConsoleSettings>(),
        Schema::of::<PolicyResource>(),
        Schema::of::<StandingCapabilities>(),
    ],
    check,
    apply: |config, cx| cx.with(|security, cx| apply(security, config, cx)),
};

const NO_CONSOLE_ADMIN: &str =
    "the console login needs an admin with a token that never expires; see user token create";

/// The tables of the policy. One that is absent has its built-in entries.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PolicyResource {
    rules: Option<Vec<String>>,
    contexts: Option<Vec<String>>,
    labels: Option<Vec<String>>,
    transitions: Option<Vec<String>>,
}

impl Resource for PolicyResource {
    const KIND: Kind = Kind::singleton("policy");
}

impl PolicyResource {
    const fn tables(&mut self) -> [&mut Option<Vec<String>>; 4] {
        [
            &mut self.rules,
            &mut self.contexts,
            &mut self.labels,
            &mut self.transitions,
        ]
    }

    pub(super) fn load(config: &Configuration) -> Result<Policy, ResourceError> {
        let mut text = Policy::builtin().to_text();
        for (lines, table) in text.iter_mut().zip(config.singleton::<Self>().tables()) {
            *lines = table.take().unwrap_or(core::mem::take(lines));
        }
        Policy::from_text(&text).map_err(|it| {
            config
                .error::<Self>("", it.failure)
                .at(it.table)
                .at(it.index)
        })
    }

    pub(super) fn store(policy: &Policy, config: &mut Configuration) {
        let pairs = core::iter::zip(policy.to_text(), Policy::builtin().to_text());
        config.update("", |it: &mut Self| {
            for ((lines, builtin), table) in pairs.zip(it.tables()) {
                *table = (lines != builtin).then_some(lines);
            }
        });
    }
}

/// Replaces the default capabilities of the subject after which it is named.
#[derive(Serialize, Deserialize)]
pub(super) struct StandingCapabilities {
    pub standing: String,
}

impl Resource for StandingCapabilities {
    const KIND: Kind = Kind::named("cap");
}

impl StandingCapabilities {
    pub(super) fn default_for(config: &Configuration, subject: Subject) -> CapabilitySet {
        match subject {
            Subject::User(id) => config
                .get::<User>(id.name())
                .unwrap_or_default()
                .capabilities(),
            _ => Grants::default_standing(subject),
        }
    }

    fn of(config: &Configuration, subject: Subject) -> CapabilitySet {
        match config.get::<Self>(&subject.to_string()) {
            Some(it) => parse_capabilities(&it.standing).unwrap_or_default(),
            None => Self::default_for(config, subject),
        }
    }

    fn check(&self, name: &str, config: &Configuration) -> Result<(), Failure> {
        parse_capabilities(&self.standing)?;
        match parse_subject(name)? {
            Subject::User(id) => User::find(config, id.name()).map(drop),
            it if is_temporary(it) => {
                Err("that tenant's capabilities come from its workload".into())
            }
            it if it.to_string() != name => Err(format_args!("write {it}").into()),
            _ => Ok(()),
        }
    }
}

pub(super) const fn is_temporary(subject: Subject) -> bool {
    matches!(subject, Subject::Tenant(tenant) if tenant.is_temporary())
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    let (users, errors) = UserTable::default().updated(config);
    errors.into_iter().next().map_or(Ok(()), Err)?;
    if let Some((_, why)) = users.refused_sockets(config).into_iter().next() {
        return Err(config.error::<User>("", why));
    }
    let mut policy = PolicyResource::load(config)?;
    policy.set_users(users.subjects().collect());
    let cap_error = |name, failure| config.error::<StandingCapabilities>(name, failure);
    for (name, it) in config.all::<StandingCapabilities>() {
        it.check(name, config).map_err(|it| cap_error(name, it))?;
    }
    let is_admin = |it| StandingCapabilities::of(config, it).contains(Capability::Administer);
    if !Subject::all().any(|it| matches!(it, Subject::Console(_) | Subject::Api) && is_admin(it)) {
        return Err(cap_error("serial", GrantError::LastAdministrator.into()));
    }
    let can_repair = |it| is_admin(it) && policy.can_be_repaired_by(it);
    if users.has_console_login && !users.with_permanent_token().any(can_repair) {
        return Err(config.error::<ConsoleSettings>("", NO_CONSOLE_ADMIN));
    }
    Ok(())
}

fn apply(
    security: &mut Security,
    config: &Configuration,
    cx: &mut KernelContext,
) -> Vec<ResourceError> {
    let now = cx.now();
    let grants = cx.handlers.grants_mut();
    let (users, mut errors) = security.users.updated(config);
    let old = core::mem::replace(&mut security.users, Rc::new(users));
    let users = &security.users;
    let policy = &mut security.policy;

    for removed in old.subjects().filter(|it| users.user(*it).is_none()) {
        grants.remove_user(now, removed);
    }
    for key in old.ssh_keys().filter(|it| users.by_key(it).is_none()) {
        let action = SuspectAction::RemovedKey(fingerprint(&[&key.0]));
        cx.evidence.push(now, Suspect::Node, action);
    }

    policy.set_users(users.subjects().collect());
    let replaced = PolicyResource::load(config).and_then(|new| {
        policy
            .replace(new)
            .map_err(|it| config.error::<PolicyResource>("", it))
    });
    errors.extend(replaced.err());

    let subjects = Subject::all()
        .filter(|it| !is_temporary(*it))
        .chain(users.subjects());
    let mut wanted = Vec::from_iter(subjects.map(|it| (it, StandingCapabilities::of(config, it))));
    // Users are always set, which makes them known to the grants and thus subject to the policy's masks.
    wanted.retain(|(it, set)| {
        matches!(it, Subject::User(_)) || grants.standing_capabilities(*it) != *set
    });
    // ADMIN is given before it is taken, so that somebody holds it at all times.
    wanted.sort_indirect_by_key(|(_, set)| !set.contains(Capability::Administer));
    for (subject, set) in wanted {
        if let Err(error) = grants.set_standing_capabilities(now, Subject::KERNEL, subject, set) {
            errors.push(config.error::<StandingCapabilities>(&subject.to_string(), error));
        }
    }

    security.sync_capability_masks(&mut cx.handlers);
    errors
}

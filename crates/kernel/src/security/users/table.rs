//! The users that are in force on this node, and their credentials.
//!
//! A session holds the serial number of its credential, and ends when that number is no longer valid.
//! Invariant: numbers are never reused, and a change of role or limits gives all of a user's credentials new ones.

use super::user::parse_expiry;
use super::{
    ClosedSocket, ConsoleSettings, Role, SecretHash, SshKey, User, is_limited_operator,
    own_user_name,
};
use crate::security::limits::USER_CREDENTIALS_MAX;
use crate::security::{Lookup, Security};
use crate::subsystem::{Failure, KernelContext};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::caller::Caller;
use rayos_base::limits::{SUBJECTS_MAX, USERS_MAX};
use rayos_base::metric::Usage;
use rayos_base::share::has_share_left;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::subject::{Subject, UserId};
use rayos_base::wall_time::WallTime;
use rayos_config::{Configuration, ResourceError};
use rayos_service_spec::name::NAME_BYTES_MAX;
use rayos_ssh::Fingerprint;

const INVALID_NAME: &str =
    "a user name has up to 16 lower-case letters, digits, - or _, and starts with a letter";

/// What a client must present. The kinds are distinct, because the preimage of a fingerprint is public.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verifier {
    SshKey(Fingerprint),
    Token(SecretHash),
    Certificate(SecretHash),
    /// The hash of the name of a project, whose container is the client.
    Socket(SecretHash),
}

struct Credential {
    verifier: Verifier,
    expires: Option<WallTime>,
    caller: Caller,
}

#[derive(Default)]
pub struct UserTable {
    users: SortedMap<Subject, User>,
    credentials: Vec<Credential>,
    last_serial: u64,
    pub has_console_login: bool,
}

impl UserTable {
    /// Returns the table for `config`, without the users that are invalid.
    pub(crate) fn updated(&self, config: &Configuration) -> (Self, Vec<ResourceError>) {
        let mut table = Self {
            last_serial: self.last_serial,
            has_console_login: config.singleton::<ConsoleSettings>().login,
            ..Self::default()
        };
        let slot_of = |name| self.resolve(Subject::User(UserId::named(name)?));
        let mut users = Vec::from_iter(config.all().map(|(name, it)| (slot_of(name), name, it)));
        // Existing users come first, so that they keep their slots.
        users.sort_indirect_by_key(|it| it.0.is_none());
        let errors = Vec::from_iter(users.into_iter().filter_map(|(subject, name, user)| {
            let subject = subject.map_or_else(|| table.free_slot(name), Ok);
            let failure = subject.and_then(|it| table.add(it, user, self)).err()?;
            Some(config.error::<User>(name, failure))
        }));

        // A change that grants such a socket is refused, but changes of two nodes can merge into one.
        for (project, _) in table.refused_sockets(config) {
            let refused = Verifier::Socket(SecretHash::of(project.as_bytes()));
            table.credentials.retain(|it| it.verifier != refused);
        }
        (table, errors)
    }

    fn free_slot(&self, name: &str) -> Result<Subject, Failure> {
        if name == "default" {
            return Err("that name is reserved for Redis clients without a user".into());
        }
        let mut slots = UserId::named(name).ok_or(INVALID_NAME)?.in_each_slot();
        let mut is_taken = [false; SUBJECTS_MAX];
        self.subjects().for_each(|it| is_taken[it.index()] = true);
        let free = slots.find(|slot| !is_taken[slot.index()]);
        Ok(free.ok_or("too many users; remove one first")?)
    }

    fn add(&mut self, subject: Subject, user: User, old: &Self) -> Result<(), Failure> {
        if user.role == Role::Admin && user.is_limited() {
            return Err("an admin cannot have limits; use the role operator".into());
        }
        if !user
            .projects
            .iter()
            .chain(&user.sockets)
            .all(|it| is_project_name(it))
        {
            return Err("a project name has up to 32 lower-case letters, digits, - or _".into());
        }
        if user.limits().into_iter().flatten().any(|it| it.is_empty()) {
            return Err("a key prefix or bucket cannot be empty".into());
        }
        let count =
            user.ssh_keys.len() + user.tokens.len() + user.certificates.len() + user.sockets.len();
        if self.credentials.len() + count > USER_CREDENTIALS_MAX {
            return Err(format_args!(
                "too many keys and tokens (at most {USER_CREDENTIALS_MAX}); remove one first"
            )
            .into());
        }

        let mut verifiers = Vec::new();
        for line in &user.ssh_keys {
            verifiers.push((Verifier::SshKey(SshKey::parse(line)?.fingerprint), None));
        }
        for (hash, expires) in &user.tokens {
            verifiers.push((Verifier::Token(*hash), parse_expiry(expires)?));
        }
        for (hash, expires) in &user.certificates {
            verifiers.push((Verifier::Certificate(*hash), parse_expiry(expires)?));
        }
        for project in &user.sockets {
            verifiers.push((Verifier::Socket(SecretHash::of(project.as_bytes())), None));
        }

        let is_unchanged = old.user(subject).is_some_and(|it| {
            it.role == user.role
                && it.limits() == user.limits()
                && it.is_limited() == user.is_limited()
        });
        for (verifier, expires) in verifiers {
            let mut own = old
                .credentials
                .iter()
                .filter(|it| is_unchanged && it.caller.subject == subject);
            self.last_serial += 1;
            let fresh = Caller {
                credential: Some(self.last_serial),
                ..Caller::new(subject)
            };
            let caller = own
                .find(|it| it.verifier == verifier)
                .map_or(fresh, |it| it.caller);
            self.credentials.push(Credential {
                verifier,
                expires,
                caller,
            });
        }

        self.users.insert(subject, user);
        Ok(())
    }

    pub fn subjects(&self) -> impl Iterator<Item = Subject> {
        self.users.keys().copied()
    }

    pub fn user(&self, subject: Subject) -> Option<&User> {
        self.users.get(&subject)
    }

    /// Whether the subject is a named user who is limited to shares.
    pub fn has_quota(&self, subject: Subject) -> bool {
        self.user(subject).is_some_and(User::has_quota)
    }

    /// Whether the subject may take another entry of a table. The entries of those without a quota do not count.
    pub fn may_take(
        &self,
        subject: Subject,
        capacity: usize,
        holders: impl Iterator<Item = Subject>,
    ) -> bool {
        let users = holders.filter(|it| self.has_quota(*it));
        !self.has_quota(subject) || has_share_left(capacity, users, &subject)
    }

    /// Gives a parsed subject its slot. Returns `None` for a user who does not exist.
    pub fn resolve(&self, subject: Subject) -> Option<Subject> {
        match subject {
            Subject::User(_) => self.subjects().find(|it| it.without_slot() == subject),
            _ => Some(subject),
        }
    }

    /// A credential that several users share logs in as the one with the lowest role.
    fn find(&self, verifier: Verifier) -> Option<Caller> {
        let all = self.credentials.iter().filter(|it| it.verifier == verifier);
        let rank = |it: &User| (it.role, !it.is_limited());
        all.map(|it| it.caller)
            .min_by_key(|it| (self.user(it.subject).map(rank), it.subject))
    }

    pub fn by_key(&self, key: &Fingerprint) -> Option<Caller> {
        self.find(Verifier::SshKey(*key))
    }

    pub(crate) fn by_socket(&self, project: &str) -> Option<Caller> {
        self.find(Verifier::Socket(SecretHash::of(project.as_bytes())))
    }

    /// Whether the containers of `project` that have the Docker socket see those of `other` there.
    pub(crate) fn is_seen_by_socket(&self, project: &str, other: Option<&str>) -> bool {
        let user = self.by_socket(project).and_then(|it| self.user(it.subject));
        user.is_some_and(|user| !user.is_limited() || other.is_some_and(|it| user.has_project(it)))
    }

    /// Returns each project whose socket must not be used, with the reason.
    pub(crate) fn refused_sockets(&self, config: &Configuration) -> Vec<(String, String)> {
        let mut refused = Vec::new();
        for (holder, rights) in &self.users {
            for project in &rights.sockets {
                if let Err(why) = self.check_socket(config, project, *holder, rights) {
                    refused.push((project.clone(), why));
                }
            }
        }
        refused
    }

    fn check_socket(
        &self,
        config: &Configuration,
        project: &str,
        holder: Subject,
        rights: &User,
    ) -> Result<(), String> {
        if rights.role == Role::Admin {
            return Err(format!(
                "{holder} is an admin, whose rights no container gets; name an operator"
            ));
        }
        if let Some(closed) = config.get::<ClosedSocket>(project) {
            return Err(closed.reason(project));
        }

        let is_own_user = holder.user() == UserId::named(&own_user_name(project));
        for (subject, user) in &self.users {
            if let Subject::User(id) = subject
                && *subject != holder
                && is_limited_operator(id.name(), user, project)
                && (is_own_user || !user.has_rights_of(rights))
            {
                return Err(format!(
                    "{subject} could use the Docker socket of {project} to act as {holder}; take that project from the user, or see user socket revoke"
                ));
            }
        }
        Ok(())
    }

    pub fn ssh_keys(&self) -> impl Iterator<Item = Fingerprint> {
        self.credentials.iter().filter_map(|it| match it.verifier {
            Verifier::SshKey(key) => Some(key),
            _ => None,
        })
    }

    pub(crate) fn has_certificates(&self) -> bool {
        let mut all = self.credentials.iter();
        all.any(|it| matches!(it.verifier, Verifier::Certificate(_)))
    }

    fn tokens(&self) -> impl Iterator<Item = &Credential> {
        let all = self.credentials.iter();
        all.filter(|it| matches!(it.verifier, Verifier::Token(_)))
    }

    /// The users who can log in whatever the clock says.
    pub(crate) fn with_permanent_token(&self) -> impl Iterator<Item = Subject> {
        let permanent = self.tokens().filter(|it| it.expires.is_none());
        permanent.filter_map(|it| Some(self.find(it.verifier)?.subject))
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(USERS_MAX, used: self.users.len()));
        visit(&usage!(USER_CREDENTIALS_MAX, used: self.credentials.len()));
    }
}

fn is_project_name(name: &str) -> bool {
    let is_valid = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_valid)
}

/// The users and the time at one moment. Servers take a new one in each step.
#[derive(Default)]
pub struct Authenticator {
    pub users: Rc<UserTable>,
    time: Option<WallTime>,
}

impl Authenticator {
    pub fn new(cx: &KernelContext) -> Self {
        Self {
            users: cx.get::<Security>().users.clone(),
            time: cx
                .clock
                .at(cx.now())
                .filter(|it| *it >= WallTime::EARLIEST_PLAUSIBLE),
        }
    }

    pub fn has_tokens(&self) -> bool {
        self.users.tokens().next().is_some()
    }

    pub fn by_token(&self, token: &[u8]) -> Option<Caller> {
        let caller = self.users.find(Verifier::Token(SecretHash::of(token)));
        caller.filter(|it| self.is_valid(it))
    }

    pub(crate) fn by_certificate(&self, fingerprint: SecretHash) -> Option<Caller> {
        let caller = self.users.find(Verifier::Certificate(fingerprint));
        caller.filter(|it| self.is_valid(it))
    }

    /// Whether a session may continue. Without a clock, a token that can expire counts as expired.
    pub fn is_valid(&self, caller: &Caller) -> bool {
        match caller.subject {
            Subject::Console(_) => !self.users.has_console_login,
            Subject::User(_) => self.users.credentials.iter().any(|it| {
                let is_ahead = |end| self.time.is_some_and(|now| now < end);
                it.caller.credential == caller.credential && it.expires.is_none_or(is_ahead)
            }),
            _ => true,
        }
    }
}

//! Named users, and the commands and keys that each may use.
//!
//! A session checks a command before it is queued, routed or written to the log, so no later stage knows about users.
//! Only a script takes the rights of its user into the log.

use crate::arguments::{Arguments, push_arg};
use crate::commands::{KeySpec, RedisCommand, RedisHandler, is, sort_pattern_option};
use crate::error::{RedisError, RedisResult};
use crate::notify::notified_prefix;
use crate::sharding::keys_of;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;

/// The user of clients that send only a password, or none.
pub const DEFAULT_USER: &str = "default";

pub type StoreUsers = SortedMap<String, Arc<StoreUser>>;

#[derive(PartialEq, Eq)]
pub struct StoreUser {
    pub name: String,
    pub password_sha256: Digest,
    pub can_write: bool,
    /// Keys and channels must start with one of these. `None` allows all.
    pub prefixes: Option<Vec<String>>,
    /// Writers with the same account have one share of the buffers.
    pub account: String,
}

/// All that a pattern matches starts with the bytes before its first special character.
fn literal_start(pattern: &[u8]) -> &[u8] {
    pattern
        .split(|it| b"*?[\\".contains(it))
        .next()
        .unwrap_or_default()
}

impl StoreUser {
    /// Whether the user may see and affect other clients and users.
    pub(crate) const fn is_admin(&self) -> bool {
        self.can_write && self.prefixes.is_none()
    }

    /// Encodes the arguments of a `RAYOS.AS` that runs a script with this user's rights.
    pub(crate) fn wrap_script(&self, args: Arguments<'_>) -> Vec<u8> {
        let mut encoded = Vec::new();
        push_arg(&mut encoded, b"rayos.as");
        push_arg(&mut encoded, &self.rights());
        args.for_each(|arg| push_arg(&mut encoded, arg));
        encoded
    }

    pub(crate) fn rights(&self) -> Vec<u8> {
        // Writing to a vector does not fail.
        postcard::to_vec(&(self.can_write, &self.prefixes)).unwrap_or_default()
    }

    pub(crate) fn from_rights(rights: &[u8]) -> RedisResult<Self> {
        let (can_write, prefixes) = postcard::from_bytes(rights).or(Err(RedisError::Syntax))?;
        Ok(Self {
            name: String::new(),
            password_sha256: Digest::default(),
            can_write,
            prefixes,
            account: String::new(),
        })
    }

    /// Returns the error for a command that this user may not run.
    pub(crate) fn check(&self, command: &RedisCommand, args: Arguments<'_>) -> Result<(), String> {
        let denied = || {
            format!(
                "NOPERM this user has no permissions to run the '{}' command",
                command.name
            )
        };

        // It reaches only the user's own scripts.
        if command.kills_scripts(args) {
            return Ok(());
        }

        // A script's commands are checked when it runs them.
        let is_script = command.runs_script || command.name == "script";
        if !self.can_write
            && !is_script
            && (matches!(command.run, RedisHandler::Write(_)) || command.name == "dtxn")
        {
            return Err(denied());
        }

        let needs_admin = match command.name {
            "acl" => !is(args.at(1), "whoami") && !is(args.at(1), "cat"),
            "config" => !is(args.at(1), "get"),
            "script" => is(args.at(1), "flush"),
            name => name == "slowlog" || name == "function",
        };
        if needs_admin && !self.is_admin() {
            return Err(denied());
        }

        let Some(prefixes) = &self.prefixes else {
            return Ok(());
        };
        if let Some(option) = sort_pattern_option(args) {
            return Err(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            ));
        }

        let allows = |name: &[u8]| prefixes.iter().any(|it| name.starts_with(it.as_bytes()));
        let allows_pattern = |pattern: &[u8]| allows(literal_start(pattern));
        let allows_channel = |start: &[u8]| allows(notified_prefix(start).unwrap_or(start));
        let (is_allowed, what) = match command.name {
            _ if !matches!(command.keys, KeySpec::None) => (keys_of(args).all(allows), "keys"),
            "keys" => (allows_pattern(args.at(1)), "keys"),
            "scan" => {
                let options = args.after(2).zip(args.after(3)).step_by(2);
                let pattern = options.filter(|it| is(it.0, "match")).last();
                (pattern.is_some_and(|it| allows_pattern(it.1)), "keys")
            }
            "publish" | "spublish" => (allows(args.at(1)), "channels"),
            "subscribe" | "ssubscribe" => (args.after(1).all(allows_channel), "channels"),
            "psubscribe" => (
                args.after(1).map(literal_start).all(allows_channel),
                "channels",
            ),
            // These neither show nor change keys, channels or other connections.
            "acl" | "auth" | "client" | "cluster" | "command" | "discard" | "echo" | "exec"
            | "hello" | "info" | "multi" | "ping" | "punsubscribe" | "quit" | "readonly"
            | "readwrite" | "reset" | "role" | "select" | "time" | "unsubscribe" | "unwatch"
            | "sunsubscribe" | "script" | "wait" => return Ok(()),
            _ => return Err(denied()),
        };

        if !is_allowed {
            return Err({
                format!(
                    "NOPERM this user has no permissions to access one of the {what} used as arguments"
                )
            });
        }
        Ok(())
    }
}

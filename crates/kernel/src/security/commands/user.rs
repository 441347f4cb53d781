//! `user`: manages users, their SSH keys and their tokens.

use crate::security::resources::StandingCapabilities;
use crate::security::users::{
    ConsoleSettings, NEVER, Role, S3Key, SecretHash, SshKey, User, record_revocations,
};
use crate::security::{Lookup, Security};
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::capability::Capability;
use rayos_base::digest::Hex;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_config::Configuration;

const NAME: Argument = required("NAME", ArgumentKind::Text);
pub(crate) const KEY: Argument = required("KEY", ArgumentKind::Text);
pub(crate) const COMMENT: Argument = any_number_of("COMMENT", ArgumentKind::Text);
pub(crate) const TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const OPTION: Argument = options_of!(OPTIONS);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "user",
    "manage users, their roles and their credentials",
    "A reader sees the state, logs and stored data. An operator also changes workloads, virtual networks, data and the files in apps/. All else needs an admin. KEY is the line of a .pub file, or a fingerprint. A user with limits can reach only what they list; set replaces all of them.",
    actions! {
        "list" [] "list the users", AUDIT, read_only(list);
        "whoami" [] "show your name and role", READ_ONLY, read_only(whoami);
        "create" [NAME, OPTION] "create a user, by default a reader", ADMINISTER, mutating(create);
        "set" [NAME, OPTION] "change a user's role or limits", ADMINISTER, mutating(set);
        "delete" [NAME] "delete a user and end their sessions", ADMINISTER, mutating(remove);
        "key add" [NAME, KEY, COMMENT] "let an SSH key log in as a user", ADMINISTER, mutating(key_add);
        "key remove" [NAME, KEY, COMMENT] "remove an SSH key and end its sessions", ADMINISTER, mutating(key_remove);
        "token list" [] "list the tokens and when they expire", AUDIT, read_only(token_list);
        "token create" [NAME, options_of!(LIFETIME)]
            "create a token for the API and the console, and show it once", ADMINISTER, mutating(token_create);
        "token delete" [NAME, required("ID", ArgumentKind::Text)] "delete a token and end its sessions",
            ADMINISTER, mutating(token_revoke);
        "console-login" [required("STATE", ArgumentKind::Keyword(&["on", "off"]))]
            "choose whether the consoles ask for a token", ADMINISTER, mutating(console_login);
    },
).with_examples(&["user create alice --role operator --project shop", "user token create alice --expires 7d", "user delete alice"])];

#[derive(Default)]
struct UserOptions {
    role: Option<Role>,
    /// A user of which only the limits are set.
    limits: Option<User>,
    unlimited_share: Option<bool>,
}

const OPTIONS: &[OptionSpec<UserOptions>] = choices! { it, word;
    "--role admin|operator|reader" "what the user may do",
        "admin, operator or reader" => it.role = Some(Role::parse(word)?);
    "--key-prefix PREFIX" "limit the user to these keys of the store; repeatable",
        "a key prefix" => it.limits.get_or_insert_default().key_prefixes.push(word.into());
    "--bucket BUCKET" "limit the user to this bucket; repeatable",
        "a bucket" => it.limits.get_or_insert_default().buckets.push(word.into());
    "--project PROJECT" "limit the user to this Compose project; repeatable",
        "a project" => it.limits.get_or_insert_default().projects.push(word.into());
    "--no-limits" "remove all limits",
        "" => it.limits = Some(User::default());
    "--share default|unlimited" "unlimited lets the user take as much as an admin",
        "default or unlimited" => it.unlimited_share = Some(match word {
        "default" => false,
        "unlimited" => true,
        _ => return None,
    });
};

impl UserOptions {
    fn parse(call: &Call) -> Result<Self, Failure> {
        let mut options = Self::default();
        parse_options(call.rest(), &[OPTIONS], &mut options)?;
        Ok(options)
    }

    fn apply_to(&self, user: &mut User) {
        user.role = self.role.unwrap_or(user.role);
        user.unlimited_share = self.unlimited_share.unwrap_or(user.unlimited_share);
        if let Some(it) = self.limits.clone() {
            user.key_prefixes = it.key_prefixes;
            user.buckets = it.buckets;
            user.projects = it.projects;
            user.obsolete_limit = None;
        }
    }
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "users",
        columns![name role ssh_keys tokens key_prefixes buckets projects],
    );
    for (name, user) in cx.config.current().all::<User>() {
        let [prefixes, buckets, projects] = user.limits().map(|list| {
            if !list.is_empty() {
                list.join(",")
            } else if user.is_limited() {
                "-".into()
            } else {
                "all".into()
            }
        });
        table.row(cells! {
            name, user.role.name(), user.ssh_keys.len(), user.tokens.len(), &*prefixes, &*buckets, &*projects
        });
    }
    Ok(())
}

fn whoami(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let name = match call.subject {
        Subject::User(id) => id.name().to_string(),
        other => other.to_string(),
    };
    let user = cx.get::<Security>().users.user(call.subject);
    let held = cx.handlers.grants().held_capabilities(call.subject);
    // Consoles and the credentials of the boot settings are not users; they get the role nearest to their capabilities.
    let role = match user {
        Some(user) => user.role.name(),
        None if held.contains(Capability::Administer) => Role::Admin.name(),
        None if held.contains(Capability::Audit) => Role::Reader.name(),
        None => "none",
    };
    let mut fields = report.fields("user");
    fields.text("name", &name).text("role", role);
    if let Some(user) = user.filter(|it| it.is_limited()) {
        fields.text("projects", &user.projects.join(","));
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    let mut user = User::default();
    UserOptions::parse(call)?.apply_to(&mut user);
    configure(call, cx, move |config, _| {
        if config.contains::<User>(&name) {
            return Err(format_args!("user {name} already exists").into());
        }
        config.put(&name, &user);
        Ok(format!("created {} {name}", user.role))
    })
}

/// Runs a command that changes the user whom its first argument names.
pub(crate) fn edit_user(
    call: &Call,
    cx: &KernelContext,
    edit: impl Fn(&mut User) -> Result<String, Failure> + 'static,
) -> CommandResult {
    let name = String::from(call.arguments[0]);
    configure(call, cx, move |config, cx| {
        let mut user = User::find(config, &name)?;
        let answer = edit(&mut user)?;
        config.put(&name, &user);
        record_revocations(cx.config.current(), config);
        Ok(answer)
    })
}

fn set(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    if call.rest().is_empty() {
        return Err(call.missing_argument(OPTION));
    }
    let name = call.excerpt(0);
    let options = UserOptions::parse(call)?;
    edit_user(call, cx, move |user| {
        options.apply_to(user);
        Ok(format!("changed user {name} ({})", user.role))
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    configure(call, cx, move |config, cx| {
        User::find(config, &name)?;
        config.remove::<User>(&name);
        for (id, key) in config.clone().all::<S3Key>() {
            if key.user.as_ref() == Some(&name) {
                config.remove::<S3Key>(id);
            }
        }
        config.remove::<StandingCapabilities>(&format!("user-{name}"));
        record_revocations(cx.config.current(), config);
        Ok(format!("removed {name}"))
    })
}

/// Gives a key to a user, unless somebody has it.
pub(crate) fn add_key(
    config: &mut Configuration,
    name: &str,
    key: &SshKey,
) -> Result<String, Failure> {
    let mut user = User::find(config, name)?;
    let fingerprint = key.fingerprint;
    let has_key = |user: &User| user.ssh_keys.iter().any(|it| key.matches(it));
    if has_key(&user) {
        return Ok(format!("{fingerprint} is already authorised"));
    }
    if let Some((other, _)) = config.all().find(|it| has_key(&it.1)) {
        return Err(format_args!("that key belongs to {other}; remove it first").into());
    }
    let before = config.clone();
    user.ssh_keys.push(key.to_string());
    config.put(name, &user);
    record_revocations(&before, config);
    Ok(format!("added {fingerprint} to user {name}"))
}

/// Removes a key from all users.
pub(crate) fn remove_key(
    config: &mut Configuration,
    key: &SshKey,
    cx: &KernelContext,
) -> Result<String, Failure> {
    let old = config.clone();
    let fingerprint = key.fingerprint;
    for (name, mut user) in old.all::<User>() {
        if user.ssh_keys.extract_if(.., |it| key.matches(it)).count() > 0 {
            config.put(name, &user);
        }
    }
    record_revocations(&old, config);
    if *config == old {
        Err("no such key; see ssh keys".into())
    } else if cx.boot_view().config.ssh_keys.contains(&fingerprint) {
        Ok(format!(
            "removed {fingerprint}; remove its ssh-key setting, too"
        ))
    } else {
        Ok(format!("removed {fingerprint}"))
    }
}

fn key_add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.excerpt(0);
    let key = SshKey::parse(&call.arguments[1..].join(" "))?;
    configure(call, cx, move |config, _| add_key(config, &name, &key))
}

fn key_remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.excerpt(0);
    let key = SshKey::parse(&call.arguments[1..].join(" "))?;
    configure(call, cx, move |config, cx| {
        let keys = User::find(config, &name)?.ssh_keys;
        if keys.iter().any(|it| key.matches(it)) {
            remove_key(config, &key, cx)
        } else {
            Err(format_args!("{name} has no such key; see ssh keys").into())
        }
    })
}

fn token_list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("tokens", columns![user id expires]);
    for (name, user) in cx.config.current().all::<User>() {
        for (hash, expires) in &user.tokens {
            table.row(cells! { name, &*hash.id(), expires.as_str() });
        }
    }
    Ok(())
}

const LIFETIME: &[OptionSpec<Option<Duration>>] = choices! { it, word;
    "--expires TIME" "how long the token lasts, or never; by default 30d",
        "a time such as 30d, or never" =>
        *it = if word == NEVER { None } else { Some(parse_duration(word)?) };
};

pub(crate) fn expiry_after(
    lifetime: Option<Duration>,
    cx: &KernelContext,
) -> Result<String, Failure> {
    match (lifetime, cx.clock.at(cx.now())) {
        (None, _) => Ok(NEVER.into()),
        (Some(lifetime), Some(now)) => Ok((now + lifetime).to_string()),
        (Some(_), None) => Err("the time is unknown; see date, or use --expires never".into()),
    }
}

fn token_create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut lifetime = Some(TOKEN_LIFETIME);
    parse_options(call.rest(), &[LIFETIME], &mut lifetime)?;
    let expires = expiry_after(lifetime, cx)?;
    let token = Hex(&cx.random_bytes::<16>()).to_string();
    let hash = SecretHash::of(token.as_bytes());
    let id = hash.id();
    edit_user(call, cx, move |user| {
        user.tokens.insert(hash, expires.clone());
        Ok(format!(
            "{token}\nthis token is shown only once; id {id}, expires {expires}"
        ))
    })
}

fn token_revoke(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let id = call.excerpt(1);
    edit_user(call, cx, move |user| {
        let hash = user.tokens.keys().find(|it| id == *it.id().as_str());
        let hash = *hash.ok_or("no such token; see user token list")?;
        user.tokens.remove(&hash);
        Ok(format!("revoked {id}"))
    })
}

fn console_login(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let state = call.excerpt(0);
    configure(call, cx, move |config, _| {
        config.update("", |it: &mut ConsoleSettings| it.login = state == *"on");
        Ok(format!("the console login is {state}"))
    })
}

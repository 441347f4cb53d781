//! `user`: manages users, their SSH keys and their tokens.

use super::{Role, User};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::options::{OptionSpec, complete_options, parse_options};
use rayos_base::report::Report;

const NAME: Argument = required("NAME", ArgumentKind::Text);
const OPTION: Argument = any_number_of(
    "OPTION",
    ArgumentKind::Phrase(|words, offer| complete_options(words, &[OPTIONS], offer)),
);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "user",
    "manage users, their roles and their credentials",
    "OPTION is --role admin|operator|reader, or a limit: --key-prefix PREFIX, --bucket BUCKET or --service SERVICE. Limits can be repeated. A user with limits can reach only what they list. With set, new limits replace all old ones, and --no-limits removes them. Example: user create alice --role operator --service web --key-prefix web/",
    actions! {
        "list" [] "list the users", AUDIT, read_only(list);
        "create" [NAME, OPTION] "create a user, by default a reader", ADMINISTER, mutating(create);
        "set" [NAME, OPTION] "change a user's role or limits", ADMINISTER, mutating(set);
        "remove" [NAME] "remove a user and end their sessions", ADMINISTER, mutating(remove);
    },
)];

#[derive(Default)]
struct UserOptions {
    role: Option<Role>,
    /// A user of which only the limits are set.
    limits: Option<User>,
}

const OPTIONS: &[OptionSpec<UserOptions>] = choices! { it, word;
    "--role" "admin, operator or reader" => it.role = Some(Role::parse(word)?);
    "--key-prefix" "the start of a key" => it.limits.get_or_insert_default().key_prefixes.push(word.into());
    "--bucket" "a bucket" => it.limits.get_or_insert_default().buckets.push(word.into());
    "--service" "a service" => it.limits.get_or_insert_default().services.push(word.into());
    "--no-limits" "" => it.limits = Some(User::default());
};

impl UserOptions {
    fn parse(call: &Call) -> Result<Self, Failure> {
        let mut options = Self::default();
        parse_options(&call.arguments[1..], &[OPTIONS], &mut options)?;
        Ok(options)
    }

    fn apply_to(&self, user: &mut User) {
        user.role = self.role.unwrap_or(user.role);
        if let Some(it) = self.limits.clone() {
            (user.key_prefixes, user.buckets, user.services) =
                (it.key_prefixes, it.buckets, it.services);
        }
    }
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "users",
        columns![name role ssh_keys tokens key_prefixes buckets services],
    );
    for (name, user) in cx.config.current().all::<User>() {
        let [prefixes, buckets, services] = [&user.key_prefixes, &user.buckets, &user.services]
            .map(|list| match list.is_empty() {
                true if user.is_limited() => "-".into(),
                true => "all".into(),
                false => list.join(","),
            });
        table.row(cells! {
            name, user.role.name(), user.ssh_keys.len(), user.tokens.len(), &*prefixes, &*buckets, &*services
        });
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let (name, mut user) = (String::from(call.arguments[0]), User::default());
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
    configure(call, cx, move |config, _| {
        let mut user = User::find(config, &name)?;
        let answer = edit(&mut user)?;
        config.put(&name, &user);
        Ok(answer)
    })
}

fn set(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    call.text(1).ok_or_else(|| call.missing_argument(1))?;
    let (name, options) = (call.excerpt(0), UserOptions::parse(call)?);
    edit_user(call, cx, move |user| {
        options.apply_to(user);
        Ok(format!("changed {} {name}", user.role))
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    configure(call, cx, move |config, _| {
        User::find(config, &name)?;
        config.remove::<User>(&name);
        Ok(format!("removed {name}"))
    })
}

//! The table of Redis commands.
//!
//! Argument checks, `COMMAND` and `docs/guide/store.md` are derived from it.

/// A handler that calls `$run` with additional arguments.
macro_rules! with {
    ($run:ident, $($extra:expr),+) => {
        |context, args, reply| $run(context, args, reply, $($extra),+)
    };
}

mod backups;
mod bitmaps;
mod blocking;
mod databases;
mod dump;
mod expiry;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lcs;
mod lists;
mod merge;
mod messages;
mod ranges;
mod scan;
mod scripts;
mod sets;
mod sort;
mod sorted;
mod streams;
mod strings;

use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::entry::FIRST_VERSION;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::session::{self, RedisSession, SessionCall};
use crate::state::value::ValueVariant;
use crate::state::{Keyspace, ReadContext, WriteContext};

pub use blocking::Blocking;
pub(crate) use databases::database;
pub(crate) use expiry::timeout;
pub(crate) use sort::sort_pattern_option;

/// The handler of a read command. Every handler gets all arguments, starting with the command's name.
type Read = fn(&ReadContext, Arguments, &mut RespWriter) -> RedisResult;
type Write = fn(&mut WriteContext, Arguments, &mut RespWriter) -> RedisResult;
type SessionFn = fn(&mut RedisSession, SessionCall) -> RedisResult;

#[derive(Clone, Copy)]
pub enum RedisHandler {
    Read(Read),
    /// A write, which goes through the replicated log.
    Write(Write),
    /// Runs locally, in the client's session.
    Session(SessionFn),
}

/// Which arguments are keys.
#[derive(Clone, Copy, Debug)]
pub enum KeySpec {
    None,
    /// The index of the first key, the index of the last, and the step. A negative index counts from the end.
    At(i8, i8, i8),
    /// The index of the `numkeys` argument. The keys come directly after that argument.
    Counted(u8),
    /// The keys depend on the options. The function returns the index of the first key, their number, and the step.
    Parsed(fn(Arguments) -> (usize, usize, usize)),
}

/// How a command's cost grows with the number of elements in its keys.
///
/// This estimate determines where pipelines are split, including when existing logs are replayed. The actual limit on
/// work is enforced by `Budget`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Work {
    /// The cost is nearly independent of the value's size. The reply is charged separately.
    Constant,
    /// Shifts elements, which is cheap.
    Moves,
    /// Visits every element.
    Visits,
}

pub struct RedisCommand {
    pub name: &'static str,
    /// The number of arguments, including the command's name. A negative value specifies a minimum.
    pub arity: i8,
    pub keys: KeySpec,
    pub run: RedisHandler,
    /// Whether the command may add data. Such commands are refused when memory is full.
    pub may_grow: bool,
    /// Whether the command starts a script, which may use keys that it does not declare.
    pub runs_script: bool,
    pub blocking: Option<Blocking>,
    work: Work,
    /// The entry version in which the command was added or last changed its effect.
    pub(crate) version: u8,
    /// How the command differs from Redis.
    pub note: &'static str,
}

const NO_KEY: KeySpec = KeySpec::None;
const KEY: KeySpec = KeySpec::At(1, 1, 1);
const TWO_KEYS: KeySpec = KeySpec::At(1, 2, 1);
const KEYS_AND_TIMEOUT: KeySpec = KeySpec::At(1, -2, 1);
const ALL_KEYS: KeySpec = KeySpec::At(1, -1, 1);

const fn command(name: &'static str, arity: i8, keys: KeySpec, run: RedisHandler) -> RedisCommand {
    RedisCommand {
        name,
        arity,
        keys,
        run,
        may_grow: false,
        runs_script: false,
        blocking: None,
        work: Work::Constant,
        version: FIRST_VERSION,
        note: "",
    }
}

const fn read(name: &'static str, arity: i8, keys: KeySpec, run: Read) -> RedisCommand {
    command(name, arity, keys, RedisHandler::Read(run))
}

/// A write that is allowed even when memory is full.
const fn write(name: &'static str, arity: i8, keys: KeySpec, run: Write) -> RedisCommand {
    command(name, arity, keys, RedisHandler::Write(run))
}

const fn grow(name: &'static str, arity: i8, keys: KeySpec, run: Write) -> RedisCommand {
    RedisCommand {
        may_grow: true,
        ..write(name, arity, keys, run)
    }
}

pub(crate) const fn local(name: &'static str, arity: i8, run: SessionFn) -> RedisCommand {
    command(name, arity, NO_KEY, RedisHandler::Session(run))
}

/// Sets the entry version of all `commands`.
const fn since<const N: usize>(version: u8, mut commands: [RedisCommand; N]) -> [RedisCommand; N] {
    let mut row = 0;
    while row < N {
        commands[row].version = version;
        row += 1;
    }
    commands
}

impl RedisCommand {
    pub(crate) const fn since(self, version: u8) -> Self {
        Self { version, ..self }
    }

    pub(crate) const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    pub(crate) const fn with_keys(self, keys: KeySpec) -> Self {
        Self { keys, ..self }
    }

    const fn moves(self) -> Self {
        Self {
            work: Work::Moves,
            ..self
        }
    }

    const fn visits(self) -> Self {
        Self {
            work: Work::Visits,
            ..self
        }
    }

    /// Whether this is `SCRIPT KILL` or `FUNCTION KILL`.
    pub(crate) fn kills_scripts(&self, args: Arguments) -> bool {
        args.len() == 2 && matches!(self.name, "script" | "function") && is(args.at(1), "kill")
    }

    /// Estimates the number of elements that the command will visit.
    pub(crate) fn work(&self, keys: &Keyspace, args: Arguments) -> usize {
        /// Number of moves that cost as much as one visit.
        const MOVES_PER_VISIT: usize = 128;
        let length = |key| keys.items().get(key).map_or(0, |item| item.value.len());
        let elements = || {
            self.keys_of(args)
                .map(length)
                .fold(0, usize::saturating_add)
        };
        match (self.work, self.keys) {
            (Work::Constant, _) => 0,
            (Work::Moves, _) => elements() / MOVES_PER_VISIT,
            (Work::Visits, KeySpec::None) => keys.len(),
            (Work::Visits, _) => elements(),
        }
    }

    const fn blocking(self, syntax: Blocking) -> Self {
        Self {
            blocking: Some(syntax),
            ..self
        }
    }

    pub const fn check_arity(&self, count: usize) -> RedisResult {
        let min = self.arity.unsigned_abs() as usize;
        if count == min || (self.arity < 0 && count > min) {
            Ok(())
        } else {
            Err(RedisError::Arity(self.name))
        }
    }

    /// The keys among a command's arguments.
    pub(crate) fn keys_of<'a>(&self, args: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> {
        let (first, count, step) = match self.keys {
            KeySpec::None => (0, 0, 1),
            KeySpec::At(first, last, step) => {
                let first = first.max(0) as usize;
                let from_end = args.len().saturating_sub(last.unsigned_abs().into());
                let last = usize::try_from(last).unwrap_or(from_end);
                (
                    first,
                    (last + 1).saturating_sub(first),
                    step.max(1) as usize,
                )
            }
            KeySpec::Counted(at) => {
                let count = integer(args.at(at.into())).unwrap_or(0);
                (usize::from(at) + 1, count.max(0) as usize, 1)
            }
            KeySpec::Parsed(parse) => {
                let (first, keys, step) = parse(args);
                (first, keys * step, step)
            }
        };
        args.after(first).first(count).step_by(step)
    }
}

/// A section of the command table, with its title in `docs/guide/store.md`.
pub struct RedisCommandGroup {
    pub title: &'static str,
    pub commands: &'static [RedisCommand],
}

pub static COMMAND_GROUPS: &[RedisCommandGroup] = GROUP_ROWS;

const GROUP_ROWS: &[RedisCommandGroup] = &[
    group("Strings", strings::COMMANDS),
    group("Bitmaps", bitmaps::COMMANDS),
    group("HyperLogLogs", hyperloglog::COMMANDS),
    group("Keys", keys::COMMANDS),
    group("Databases", databases::COMMANDS),
    group("Expiry", expiry::COMMANDS),
    group("Hashes", hashes::COMMANDS),
    group("Lists", lists::COMMANDS),
    group("Sets", sets::COMMANDS),
    group("Sorted sets", sorted::COMMANDS),
    group("Ranges of sorted sets", ranges::COMMANDS),
    group("Combinations of sorted sets", merge::COMMANDS),
    group("Geospatial indexes", geo::COMMANDS),
    group("Sorting", sort::COMMANDS),
    group("Streams", streams::COMMANDS),
    group("Transactions", session::TRANSACTIONS),
    group("Scripts", scripts::COMMANDS),
    group("Messages", messages::COMMANDS),
    group("Subscriptions", session::SUBSCRIPTIONS),
    group("Connection", session::CONNECTION),
    group("Shards", session::SHARDS),
    group("Moving in", dump::COMMANDS),
    group("Backups", backups::COMMANDS),
];

const fn group(title: &'static str, commands: &'static [RedisCommand]) -> RedisCommandGroup {
    RedisCommandGroup { title, commands }
}

const SLOTS: usize = 1024;
const NAME_BYTES_MAX: usize = 24;

/// Hash table from a command's name to its group and row, with linear probing.
static INDEX: [Option<(u8, u8)>; SLOTS] = {
    let mut index = [None; SLOTS];
    let mut group = 0;
    while group < GROUP_ROWS.len() {
        let commands = GROUP_ROWS[group].commands;
        let mut row = 0;
        while row < commands.len() {
            let mut slot = slot(commands[row].name.as_bytes());
            while index[slot].is_some() {
                slot = (slot + 1) % SLOTS;
            }
            index[slot] = Some((group as u8, row as u8));
            row += 1;
        }
        group += 1;
    }
    index
};

const fn slot(name: &[u8]) -> usize {
    let mut hash = 0_usize;
    let mut at = 0;
    while at < name.len() {
        hash = hash
            .wrapping_mul(31)
            .wrapping_add(name[at].to_ascii_lowercase() as usize);
        at += 1;
    }
    (hash ^ hash >> 10) % SLOTS
}

/// Looks a command up by name, ignoring case.
pub fn find_command(name: &[u8]) -> Option<&'static RedisCommand> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let mut at = slot(name);
    while let Some((group, row)) = INDEX[at] {
        let command = &COMMAND_GROUPS[usize::from(group)].commands[usize::from(row)];
        if command.name.len() == name.len()
            && command
                .name
                .bytes()
                .zip(name)
                .all(|(a, b)| a == b.to_ascii_lowercase())
        {
            return Some(command);
        }
        at = (at + 1) % SLOTS;
    }
    None
}

/// Parses a count of at least `min`; fails with `error` otherwise.
fn at_least(min: i64, arg: &[u8], error: &'static str) -> RedisResult<usize> {
    let count = integer(arg).ok().filter(|count| *count >= min);
    Ok(count.ok_or(RedisError::Other(error))? as usize)
}

fn positive(arg: &[u8]) -> RedisResult<usize> {
    at_least(0, arg, "ERR value is out of range, must be positive")
}

/// Handles `HLEN`, `LLEN`, `SCARD` and `ZCARD`.
fn len<T: ValueVariant>(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult {
    let value = from.item(args.at(1)).map(|item| &item.value);
    let length = value.map_or(Some(0), |it| T::of(it).map(|_| it.len()));
    reply.unsigned_integer(length.ok_or(RedisError::WrongType)?);
    Ok(())
}

/// Calls `change` for each argument after the key, and replies with the number of calls that returned `true`.
fn change_each<T: ValueVariant>(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    (class, event): (EventClass, &str),
    change: fn(&mut T, &[u8]) -> bool,
) -> RedisResult {
    let count = |value: &mut T| Ok(args.after(2).filter(|it| change(value, it)).count());
    let count = to.change(args.at(1), count)?;
    if count > 0 {
        to.notify(class, event, args.at(1));
    }
    reply.unsigned_integer(count);
    Ok(())
}

/// The number of `elements` that fit in a reply. Pop commands remove no more than that, so none is lost.
fn count_fitting<'a>(elements: impl Iterator<Item = &'a [u8]>) -> usize {
    /// Upper bound on the reply overhead of an element and its score.
    const ELEMENT_OVERHEAD: usize = 64;
    let mut bytes = 0;
    let fitting = elements.take_while(|element| {
        bytes += ELEMENT_OVERHEAD + element.len();
        bytes <= STORE_REPLY_BYTES_MAX
    });
    fitting.count()
}

/// For `KeySpec::Parsed`: the first argument, and the one at the index `target`.
fn key_and_target(target: Option<usize>) -> (usize, usize, usize) {
    target.map_or((1, 1, 1), |target| (1, 2, target - 1))
}

/// Splits `numkeys key... arg...` into keys and other arguments.
fn counted_keys(args: Arguments<'_>) -> RedisResult<(Arguments<'_>, Arguments<'_>)> {
    let count = at_least(1, args.at(0), "ERR numkeys should be greater than 0")?;
    let rest = args.after(1);
    if count > rest.len() {
        return Err(RedisError::Syntax);
    }
    Ok((rest.first(count), rest.after(count)))
}

/// Parses the `COUNT` option of `LMPOP` and `ZMPOP`.
fn pop_count(mut options: Arguments) -> RedisResult<usize> {
    match (options.next(), options.next(), options.next()) {
        (None, ..) => Ok(1),
        (Some(option), Some(count), None) if is(option, "count") => {
            at_least(1, count, "ERR count should be greater than 0")
        }
        _ => Err(RedisError::Syntax),
    }
}

/// Parses the `LIMIT` option of `SINTERCARD` and `ZINTERCARD`; 0 means no limit.
fn length_limit(mut options: Arguments) -> RedisResult<usize> {
    match (options.next(), options.next(), options.next()) {
        (None, ..) => Ok(usize::MAX),
        (Some(option), Some(limit), None) if is(option, "limit") => {
            let limit = at_least(0, limit, "ERR LIMIT can't be negative")?;
            Ok(if limit == 0 { usize::MAX } else { limit })
        }
        _ => Err(RedisError::Syntax),
    }
}

/// Whether `arg` equals `option`, ignoring case.
pub(crate) fn is(arg: &[u8], option: &str) -> bool {
    arg.eq_ignore_ascii_case(option.as_bytes())
}

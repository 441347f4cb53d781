//! The one table of commands.
//!
//! Checks, `COMMAND` and `docs/store.md` follow from it.

mod backups;
mod expiry;
mod hashes;
mod keys;
mod lists;
mod merge;
mod messages;
mod ranges;
mod scan;
mod sets;
mod sorted;
mod strings;

use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::clients::Clients;
use crate::number::integer;
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::session::{self, Node, Session};
use crate::state::{Keyspace, Reading, Writing};

pub use expiry::timeout;

/// Handlers get all words, the command's name as the first.
type Read = fn(&Reading<'_>, Arguments<'_>, &mut Reply<'_>) -> Result<(), Refusal>;
type Write = fn(&mut Writing<'_>, Arguments<'_>, &mut Reply<'_>) -> Result<(), Refusal>;
type Talk = fn(&mut Session, Arguments<'_>, &Node<'_>, &mut Clients) -> Result<(), Refusal>;

#[derive(Clone, Copy)]
pub enum Run {
    Read(Read),
    /// Goes through the log.
    Write(Write),
    /// Is the business of the client's own connection.
    Session(Talk),
}

/// Which words are keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    None,
    /// The first and the last one (negative: from the end), and the step between them.
    At(i8, i8, i8),
    /// Their number stands at this place, and they behind it.
    Counted(u8),
}

/// How a command waits for elements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// Whether its time limit is the first argument; else it is the last one.
    pub has_timeout_first: bool,
    /// Of its keys, so many are waited for.
    pub keys: usize,
}

/// How long a command takes, by the elements of its keys.
///
/// This estimate decides where pipelines are cut, also in existing logs. It is not a bound; `Budget` is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Work {
    /// Hardly longer for long values; what is replied counts anyway.
    Constant,
    /// Elements make room for others, which is quick.
    Moves,
    /// It looks at each of them.
    Visits,
}

pub struct Command {
    pub name: &'static str,
    /// Number of words; negative if there may be more.
    pub arity: i8,
    pub keys: Keys,
    pub run: Run,
    /// Refused when the memory is full.
    pub may_grow: bool,
    pub waits: Option<Waiting>,
    work: Work,
    /// How it differs from Redis.
    pub note: &'static str,
}

const NO_KEY: Keys = Keys::None;
const KEY: Keys = Keys::At(1, 1, 1);
const TWO_KEYS: Keys = Keys::At(1, 2, 1);
const ALL_KEYS: Keys = Keys::At(1, -1, 1);

const fn command(name: &'static str, arity: i8, keys: Keys, run: Run) -> Command {
    Command {
        name,
        arity,
        keys,
        run,
        may_grow: false,
        waits: None,
        work: Work::Constant,
        note: "",
    }
}

const fn read(name: &'static str, arity: i8, keys: Keys, run: Read) -> Command {
    command(name, arity, keys, Run::Read(run))
}

/// A write that is possible when the memory is full.
const fn write(name: &'static str, arity: i8, keys: Keys, run: Write) -> Command {
    command(name, arity, keys, Run::Write(run))
}

const fn grow(name: &'static str, arity: i8, keys: Keys, run: Write) -> Command {
    Command {
        may_grow: true,
        ..write(name, arity, keys, run)
    }
}

pub(crate) const fn talk(name: &'static str, arity: i8, run: Talk) -> Command {
    command(name, arity, NO_KEY, Run::Session(run))
}

impl Command {
    pub(crate) const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    pub(crate) const fn on(self, keys: Keys) -> Self {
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

    /// The elements that the command will look at.
    pub fn work(&self, keys: &Keyspace, words: Arguments<'_>) -> usize {
        /// So many elements are moved while one is looked at.
        const MOVES: usize = 128;
        let length = |key| keys.items().get(key).map_or(0, |item| item.value.len());
        let elements = || {
            self.keys_of(words)
                .map(length)
                .fold(0, usize::saturating_add)
        };
        match (self.work, self.keys) {
            (Work::Constant, _) => 0,
            (Work::Moves, _) => elements() / MOVES,
            (Work::Visits, Keys::None) => keys.len(),
            (Work::Visits, _) => elements(),
        }
    }

    const fn waits(self, has_timeout_first: bool, keys: usize) -> Self {
        Self {
            waits: Some(Waiting {
                has_timeout_first,
                keys,
            }),
            ..self
        }
    }

    pub const fn check(&self, words: usize) -> Result<(), Refusal> {
        let least = self.arity.unsigned_abs() as usize;
        if words == least || (self.arity < 0 && words > least) {
            Ok(())
        } else {
            Err(Refusal::Arity(self.name))
        }
    }

    /// The keys among the words of a command.
    pub fn keys_of<'a>(&self, words: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> {
        let (first, count, step) = match self.keys {
            Keys::None => (0, 0, 1),
            Keys::At(first, last, step) => {
                let first = first.max(0) as usize;
                let last = usize::try_from(last).ok();
                let last = last.unwrap_or_else(|| words.len().saturating_sub(self.keys_end()));
                (
                    first,
                    (last + 1).saturating_sub(first),
                    step.max(1) as usize,
                )
            }
            Keys::Counted(at) => {
                let count = integer(words.at(at.into())).unwrap_or(0);
                (usize::from(at) + 1, count.max(0) as usize, 1)
            }
        };
        words.after(first).first(count).step_by(step)
    }

    /// How far from the end the last key stands.
    const fn keys_end(&self) -> usize {
        match self.keys {
            Keys::At(_, last, _) => last.unsigned_abs() as usize,
            _ => 0,
        }
    }
}

/// A part of the table, with its title in `docs/store.md`.
pub struct Group {
    pub title: &'static str,
    pub commands: &'static [Command],
}

pub static GROUPS: &[Group] = GROUP_ROWS;

const GROUP_ROWS: &[Group] = &[
    group("Strings", strings::ROWS),
    group("Keys", keys::ROWS),
    group("Expiry", expiry::ROWS),
    group("Hashes", hashes::ROWS),
    group("Lists", lists::ROWS),
    group("Sets", sets::ROWS),
    group("Sorted sets", sorted::ROWS),
    group("Ranges of sorted sets", ranges::ROWS),
    group("Combinations of sorted sets", merge::ROWS),
    group("Transactions", session::TRANSACTIONS),
    group("Messages", messages::ROWS),
    group("Subscriptions", session::SUBSCRIPTIONS),
    group("Connection", session::CONNECTION),
    group("Shards", session::SHARDS),
    group("Backups", backups::ROWS),
];

const fn group(title: &'static str, commands: &'static [Command]) -> Group {
    Group { title, commands }
}

const SLOTS: usize = 1024;
const NAME_BYTES_MAX: usize = 24;

/// Group and row of each command, at the hash of its name or behind that.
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
        hash = hash.wrapping_mul(31) + name[at].to_ascii_lowercase() as usize;
        at += 1;
    }
    (hash ^ hash >> 10) % SLOTS
}

/// Upper and lower case are the same.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let mut at = slot(name);
    while let Some((group, row)) = INDEX[at] {
        let command = &GROUPS[usize::from(group)].commands[usize::from(row)];
        if command.name.as_bytes().eq_ignore_ascii_case(name) {
            return Some(command);
        }
        at = (at + 1) % SLOTS;
    }
    None
}

/// A number of elements to take.
fn positive(word: &[u8]) -> Result<usize, Refusal> {
    let count = integer(word)
        .ok()
        .and_then(|count| usize::try_from(count).ok());
    count.ok_or(Refusal::Other(
        "ERR value is out of range, must be positive",
    ))
}

/// How many of these elements a reply can hold: a command that removes them takes no more, so that none is lost.
fn fitting<'a>(elements: impl Iterator<Item = &'a [u8]>) -> usize {
    /// More than a reply has for an element and its score.
    const ELEMENT: usize = 64;
    let mut bytes = 0;
    let fitting = elements.take_while(|element| {
        bytes += ELEMENT + element.len();
        bytes <= STORE_REPLY_BYTES_MAX
    });
    fitting.count()
}

/// The keys behind their number, and the words behind them.
fn counted_keys(words: Arguments<'_>) -> Result<(Arguments<'_>, Arguments<'_>), Refusal> {
    let count = integer(words.at(0))
        .ok()
        .and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count = count.ok_or(Refusal::Other("ERR numkeys should be greater than 0"))?;
    let rest = words.after(1);
    if count > rest.len() {
        return Err(Refusal::Syntax);
    }
    Ok((rest.first(count), rest.after(count)))
}

/// The option `COUNT` of `LMPOP` and `ZMPOP`.
fn pop_count(mut options: Arguments<'_>) -> Result<usize, Refusal> {
    match (options.next(), options.next(), options.next()) {
        (None, ..) => Ok(1),
        (Some(option), Some(count), None) if is(option, "count") => {
            let count = integer(count)
                .ok()
                .and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| *count > 0);
            count.ok_or(Refusal::Other("ERR count should be greater than 0"))
        }
        _ => Err(Refusal::Syntax),
    }
}

/// The option `LIMIT` of `SINTERCARD` and `ZINTERCARD`; 0 is none.
fn length_limit(mut options: Arguments<'_>) -> Result<usize, Refusal> {
    match (options.next(), options.next(), options.next()) {
        (None, ..) => Ok(usize::MAX),
        (Some(option), Some(limit), None) if is(option, "limit") => {
            let limit = integer(limit)
                .ok()
                .and_then(|limit| usize::try_from(limit).ok());
            let limit = limit.ok_or(Refusal::Other("ERR LIMIT can't be negative"))?;
            Ok(if limit == 0 { usize::MAX } else { limit })
        }
        _ => Err(Refusal::Syntax),
    }
}

/// Is the word this option, in upper or lower case?
fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

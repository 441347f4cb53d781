//! When keys expire: `EXPIRE` and its like, and the options of `SET`.

use super::{Command, KEY, is, read, write};
use crate::arguments::Arguments;
use crate::number::{float, integer};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::value::Item;
use crate::state::{Reading, Writing};

pub const ROWS: &[Command] = &[
    write("expire", -3, KEY, |to, words, reply| {
        expire(to, words, reply, "expire", SECONDS)
    }),
    write("expireat", -3, KEY, |to, words, reply| {
        expire(to, words, reply, "expireat", SECONDS.at())
    }),
    write("pexpire", -3, KEY, |to, words, reply| {
        expire(to, words, reply, "pexpire", MILLISECONDS)
    }),
    write("pexpireat", -3, KEY, |to, words, reply| {
        expire(to, words, reply, "pexpireat", MILLISECONDS.at())
    }),
    write("persist", 2, KEY, persist),
    read("ttl", 2, KEY, |from, words, reply| {
        remaining(from, words, reply, SECONDS)
    }),
    read("pttl", 2, KEY, |from, words, reply| {
        remaining(from, words, reply, MILLISECONDS)
    }),
    read("expiretime", 2, KEY, |from, words, reply| {
        remaining(from, words, reply, SECONDS.at())
    }),
    read("pexpiretime", 2, KEY, |from, words, reply| {
        remaining(from, words, reply, MILLISECONDS.at())
    }),
];

/// How a command names a moment.
#[derive(Clone, Copy)]
pub struct Unit {
    milliseconds: i64,
    /// Counts from 1970, not from now.
    is_absolute: bool,
}

pub const SECONDS: Unit = Unit {
    milliseconds: 1000,
    is_absolute: false,
};
pub const MILLISECONDS: Unit = Unit {
    milliseconds: 1,
    is_absolute: false,
};

impl Unit {
    pub const fn at(self) -> Self {
        Self {
            is_absolute: true,
            ..self
        }
    }

    /// The unit that an option such as `PX` stands for.
    pub fn of_option(word: &[u8]) -> Option<Self> {
        let options = [
            ("ex", SECONDS),
            ("px", MILLISECONDS),
            ("exat", SECONDS.at()),
            ("pxat", MILLISECONDS.at()),
        ];
        options
            .iter()
            .find(|(name, _)| is(word, name))
            .map(|(_, unit)| *unit)
    }

    /// Milliseconds since 1970; `None` if they do not fit.
    fn moment(self, value: i64, now: u64) -> Option<i64> {
        let start = if self.is_absolute { 0 } else { now as i64 };
        value.checked_mul(self.milliseconds)?.checked_add(start)
    }

    /// The moment of a value that is being set, which must be positive.
    pub fn of_value(self, word: &[u8], now: u64, command: &'static str) -> Result<u64, Refusal> {
        let value = integer(word)?;
        let moment = self.moment(value, now).filter(|_| value > 0);
        moment
            .map(|moment| moment as u64)
            .ok_or(Refusal::ExpireTime(command))
    }
}

/// Milliseconds that a command waits for elements; 0 is for ever.
pub fn timeout(word: &[u8]) -> Result<u64, Refusal> {
    let invalid = Refusal::Other("ERR timeout is not a float or out of range");
    let seconds = float(word).map_err(|_| invalid)?;
    if seconds < 0.0 {
        return Err(Refusal::Other("ERR timeout is negative"));
    }
    if seconds * 1000.0 > i64::MAX as f64 {
        return Err(Refusal::Other("ERR timeout is out of range"));
    }
    // Rounded up, so that a tiny limit is not none.
    let milliseconds = (seconds * 1000.0) as u64;
    Ok(milliseconds + u64::from((milliseconds as f64) < seconds * 1000.0))
}

#[derive(Default)]
struct Conditions {
    has_none: bool,
    has_one: bool,
    is_later: bool,
    is_earlier: bool,
}

impl Conditions {
    fn parse(words: Arguments<'_>) -> Result<Self, Refusal> {
        let mut conditions = Self::default();
        for word in words {
            let condition = match () {
                () if is(word, "nx") => &mut conditions.has_none,
                () if is(word, "xx") => &mut conditions.has_one,
                () if is(word, "gt") => &mut conditions.is_later,
                () if is(word, "lt") => &mut conditions.is_earlier,
                () => return Err(Refusal::Other("ERR Unsupported option")),
            };
            *condition = true;
        }
        let Self {
            has_none,
            has_one,
            is_later,
            is_earlier,
        } = conditions;
        if has_none && (has_one || is_later || is_earlier) {
            let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(Refusal::Other(text));
        }
        if is_later && is_earlier {
            return Err(Refusal::Other(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }
        Ok(conditions)
    }

    const fn allow(&self, old: u64, new: i64) -> bool {
        let is_never = old == Item::NEVER;
        !(self.has_none && !is_never
            || self.has_one && is_never
            || self.is_later && (is_never || new <= old as i64)
            || self.is_earlier && !is_never && new >= old as i64)
    }
}

fn expire(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    name: &'static str,
    unit: Unit,
) -> Result<(), Refusal> {
    let conditions = Conditions::parse(words.after(3))?;
    let moment = unit.moment(integer(words.at(2))?, to.now);
    let moment = moment.ok_or(Refusal::ExpireTime(name))?;
    let key = words.at(1);
    let old = to.reading().item(key).map(|item| item.expires);
    let is_allowed = old.is_some_and(|old| conditions.allow(old, moment));
    if is_allowed && moment <= to.now as i64 {
        to.remove(key);
    } else if is_allowed {
        to.set_expiry(key, moment as u64);
    }
    reply.truth(is_allowed);
    Ok(())
}

fn persist(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let key = words.at(1);
    let item = to.reading().item(key);
    let has_expiry = item.is_some_and(|item| item.expires != Item::NEVER);
    if has_expiry {
        to.set_expiry(key, Item::NEVER);
    }
    reply.truth(has_expiry);
    Ok(())
}

fn remaining(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    unit: Unit,
) -> Result<(), Refusal> {
    reply.integer(match from.item(words.at(1)) {
        None => -2,
        Some(item) if item.expires == Item::NEVER => -1,
        Some(item) => {
            let start = if unit.is_absolute { 0 } else { from.now };
            let milliseconds = (item.expires - start) as i64;
            milliseconds.saturating_add(unit.milliseconds / 2) / unit.milliseconds
        }
    });
    Ok(())
}

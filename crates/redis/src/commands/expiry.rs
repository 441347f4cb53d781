//! Key expiry: the `EXPIRE` family, and the expiry options of `SET`.

use super::{KEY, RedisCommand, is, read, write};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{float, integer};
use crate::resp::RespWriter;
use crate::state::value::Item;
use crate::state::{ReadContext, WriteContext};

pub(crate) const COMMANDS: &[RedisCommand] = &[
    write("expire", -3, KEY, with!(expire, "expire", SECONDS)),
    write(
        "expireat",
        -3,
        KEY,
        with!(expire, "expireat", SECONDS.absolute()),
    ),
    write("pexpire", -3, KEY, with!(expire, "pexpire", MILLISECONDS)),
    write("pexpireat", -3, KEY, |to, args, reply| {
        expire(to, args, reply, "pexpireat", MILLISECONDS.absolute())
    }),
    write("persist", 2, KEY, persist),
    read("ttl", 2, KEY, with!(remaining, SECONDS)),
    read("pttl", 2, KEY, with!(remaining, MILLISECONDS)),
    read("expiretime", 2, KEY, with!(remaining, SECONDS.absolute())),
    read(
        "pexpiretime",
        2,
        KEY,
        with!(remaining, MILLISECONDS.absolute()),
    ),
];

/// The unit of an expiry argument, and whether the time is absolute or relative.
#[derive(Clone, Copy)]
pub(crate) struct ExpiryUnit {
    milliseconds: i64,
    /// Whether the time counts from 1970 instead of from now.
    is_absolute: bool,
}

pub(crate) const SECONDS: ExpiryUnit = ExpiryUnit {
    milliseconds: 1000,
    is_absolute: false,
};
pub(crate) const MILLISECONDS: ExpiryUnit = ExpiryUnit {
    milliseconds: 1,
    is_absolute: false,
};

impl ExpiryUnit {
    pub(crate) const fn absolute(self) -> Self {
        Self {
            is_absolute: true,
            ..self
        }
    }

    /// The unit that an option such as `PX` stands for.
    pub(crate) fn from_option(arg: &[u8]) -> Option<Self> {
        match arg {
            _ if is(arg, "ex") => Some(SECONDS),
            _ if is(arg, "px") => Some(MILLISECONDS),
            _ if is(arg, "exat") => Some(SECONDS.absolute()),
            _ if is(arg, "pxat") => Some(MILLISECONDS.absolute()),
            _ => None,
        }
    }

    /// Converts `value` to milliseconds since 1970; `None` on overflow.
    fn expiry_ms(self, value: i64, now: u64) -> Option<i64> {
        let start = if self.is_absolute { 0 } else { now as i64 };
        value.checked_mul(self.milliseconds)?.checked_add(start)
    }

    /// Parses the expiry time of a value that is being set. The argument must be positive.
    pub(crate) fn parse_expiry(
        self,
        arg: &[u8],
        now: u64,
        command: &'static str,
    ) -> RedisResult<u64> {
        let value = integer(arg)?;
        let expiry_ms = self.expiry_ms(value, now).filter(|_| value > 0);
        expiry_ms
            .map(|expiry_ms| expiry_ms as u64)
            .ok_or(RedisError::ExpireTime(command))
    }
}

/// Parses a blocking command's timeout into milliseconds; 0 means no timeout.
pub(crate) fn timeout(arg: &[u8]) -> RedisResult<u64> {
    let invalid = RedisError::Other("ERR timeout is not a float or out of range");
    let seconds = float(arg).map_err(|_| invalid)?;
    if seconds < 0.0 {
        return Err(RedisError::Other("ERR timeout is negative"));
    }
    if seconds * 1000.0 > i64::MAX as f64 {
        return Err(RedisError::Other("ERR timeout is out of range"));
    }
    // Round up, so that a tiny timeout does not become 0.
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
    fn parse(args: Arguments) -> RedisResult<Self> {
        let mut conditions = Self::default();
        for arg in args {
            let condition = match () {
                () if is(arg, "nx") => &mut conditions.has_none,
                () if is(arg, "xx") => &mut conditions.has_one,
                () if is(arg, "gt") => &mut conditions.is_later,
                () if is(arg, "lt") => &mut conditions.is_earlier,
                () => {
                    return Err(RedisError::format(format_args!(
                        "ERR Unsupported option {}",
                        arg.escape_ascii()
                    )));
                }
            };
            *condition = true;
        }
        let is_later = conditions.is_later;
        let is_earlier = conditions.is_earlier;
        if conditions.has_none && (conditions.has_one || is_later || is_earlier) {
            let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(RedisError::Other(text));
        }
        if is_later && is_earlier {
            return Err(RedisError::Other(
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
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    name: &'static str,
    unit: ExpiryUnit,
) -> RedisResult {
    let conditions = Conditions::parse(args.after(3))?;
    let expiry_ms = unit.expiry_ms(integer(args.at(2))?, to.now);
    let expiry_ms = expiry_ms.ok_or(RedisError::ExpireTime(name))?;
    let key = args.at(1);
    let old = to.as_read().item(key).map(|item| item.expires);
    let is_allowed = old.is_some_and(|old| conditions.allow(old, expiry_ms));
    if is_allowed && expiry_ms <= to.now as i64 {
        to.delete(key);
    } else if is_allowed {
        to.set_expiry(key, expiry_ms as u64);
        to.notify(EventClass::Generic, "expire", key);
    }
    reply.boolean(is_allowed);
    Ok(())
}

fn persist(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let item = to.as_read().item(key);
    let has_expiry = item.is_some_and(|item| item.expires != Item::NEVER);
    if has_expiry {
        to.set_expiry(key, Item::NEVER);
        to.notify(EventClass::Generic, "persist", key);
    }
    reply.boolean(has_expiry);
    Ok(())
}

fn remaining(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    unit: ExpiryUnit,
) -> RedisResult {
    reply.integer(match from.item(args.at(1)) {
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

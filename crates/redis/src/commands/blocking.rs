//! The arguments of blocking commands: what they wait for, and how long.

use super::streams::ReadOptions;
use super::{counted_keys, is, lists, pop_count, timeout};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use core::ops::Range;

/// The syntax of a blocking command. Pops name the type that they wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blocking {
    /// `key... timeout`
    Pop(&'static str),
    /// `timeout numkeys key... end [COUNT n]`
    MultiPop(&'static str),
    /// `source destination [end end] timeout`
    Move,
    /// `option... STREAMS key... id...`
    Stream,
}

/// The timeout in milliseconds, the indexes of the awaited keys, and the consumer group.
type Awaited<'a> = (u64, Range<usize>, Option<&'a [u8]>);

impl Blocking {
    /// Whether the command may block with these arguments.
    pub(crate) fn applies_to(self, args: Arguments) -> bool {
        self != Self::Stream || ReadOptions::parse(args).is_ok_and(|it| it.timeout_ms.is_some())
    }

    pub(crate) const fn type_name(self) -> &'static str {
        match self {
            Self::Pop(name) | Self::MultiPop(name) => name,
            Self::Move => "list",
            Self::Stream => "stream",
        }
    }

    /// Also checks the other arguments, since the handler does not run until there is data.
    pub(crate) fn parse(self, args: Arguments<'_>) -> RedisResult<Awaited<'_>> {
        let last = args.len() - 1;
        Ok(match self {
            Self::Pop(_) => (timeout(args.at(last))?, 1..last, None),
            Self::MultiPop(type_name) => {
                let (keys, options) = counted_keys(args.after(2))?;
                let ends = if type_name == "list" {
                    ["left", "right"]
                } else {
                    ["min", "max"]
                };
                if !ends.iter().any(|end| is(options.at(0), end)) {
                    return Err(RedisError::Syntax);
                }
                pop_count(options.after(1))?;
                (timeout(args.at(1))?, 3..3 + keys.len(), None)
            }
            Self::Move => {
                for end in args.first(last).after(3) {
                    lists::end(end)?;
                }
                (timeout(args.at(last))?, 1..2, None)
            }
            Self::Stream => {
                let options = ReadOptions::parse(args)?;
                let ids = args.len() - options.keys.len();
                let keys = ids - options.keys.len()..ids;
                (options.timeout_ms.unwrap_or(0), keys, options.group)
            }
        })
    }
}

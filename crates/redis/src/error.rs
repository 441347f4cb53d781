//! Command errors. The texts are those of Redis, since clients match on them.

use crate::state::RestoreError;
use core::fmt;

pub type RedisResult<T = ()> = Result<T, RedisError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisError {
    Syntax,
    WrongType,
    NotInteger,
    NotFloat,
    NoSuchKey,
    /// The named command got the wrong number of arguments.
    Arity(&'static str),
    /// The named command got an invalid expiry time.
    ExpireTime(&'static str),
    /// The data quota is exhausted.
    Full,
    /// The reply would be longer than `STORE_REPLY_BYTES_MAX`.
    LongReply,
    /// There is no memory for the reply, because clients have not fetched theirs.
    NoReplyMemory,
    LongString,
    /// Earlier commands of this transaction have already taken too long.
    LongTransaction,
    /// The entry's `Budget` does not cover the command.
    TooMuchWork,
    /// The command was executed, but this node cannot buffer its reply.
    ReplyDropped,
    /// The buffered parts of a long command were evicted to make room for other commands.
    Interrupted,
    /// The command is not allowed between `MULTI` and `EXEC`.
    NotInTransaction,
    Backup(RestoreError),
    /// A command-specific message, starting with its error code.
    Other(&'static str),
}

impl RedisError {
    const fn text(self) -> &'static str {
        match self {
            Self::Syntax => "ERR syntax error",
            Self::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::NotInteger => "ERR value is not an integer or out of range",
            Self::NotFloat => "ERR value is not a valid float",
            Self::NoSuchKey => "ERR no such key",
            Self::Arity(_) => "ERR wrong number of arguments for",
            Self::ExpireTime(_) => "ERR invalid expire time in",
            Self::Full => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::LongReply => {
                "ERR the reply is too long; ask for less at once, for example with SCAN"
            }
            Self::NoReplyMemory => {
                "OOM clients hold the memory for replies; try again, or ask for less at once"
            }
            Self::LongString => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            Self::LongTransaction => {
                "ERR the transaction takes too long; this command was not executed"
            }
            Self::TooMuchWork => {
                "ERR too much work for one command or transaction; this command was not executed"
            }
            Self::ReplyDropped => {
                "UNKNOWN The command was executed, but there is no memory for its reply"
            }
            Self::Interrupted => "ERR too many long commands at once; try again",
            Self::NotInTransaction => "ERR Command not allowed inside a transaction",
            Self::Backup(_) => "ERR ",
            Self::Other(text) => text,
        }
    }
}

impl fmt::Display for RedisError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())?;
        match self {
            Self::Arity(command) | Self::ExpireTime(command) => write!(f, " '{command}' command"),
            Self::Backup(error) => error.fmt(f),
            _ => Ok(()),
        }
    }
}

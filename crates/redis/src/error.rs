//! Why a command is refused, in the words of Redis, which clients compare.

use crate::state::RestoreError;
use core::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisError {
    Syntax,
    WrongType,
    NotInteger,
    NotFloat,
    NoSuchKey,
    /// Wrong number of arguments of this command.
    Arity(&'static str),
    /// This command got a time that is not possible.
    ExpireTime(&'static str),
    /// The data takes all the memory that it may.
    Full,
    /// The reply would be longer than `STORE_REPLY_BYTES_MAX`.
    LongReply,
    /// There is no memory for the reply, because clients have not fetched theirs.
    NoReplyMemory,
    LongString,
    /// What came before in this transaction took too long already.
    LongTransaction,
    /// The entry's `Budget` does not cover the command.
    TooMuchWork,
    /// The command was executed, but this node cannot buffer its reply.
    ReplyDropped,
    /// Parts of a long command had to make room for others.
    Interrupted,
    /// It cannot stand between `MULTI` and `EXEC`.
    NotInTransaction,
    Backup(RestoreError),
    /// What only one command says, with its code in front.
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

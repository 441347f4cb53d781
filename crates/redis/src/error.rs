//! Command errors. The texts are those of Redis, since clients match on them.

use crate::state::RestoreError;
use alloc::boxed::Box;
use core::fmt;

pub type RedisResult<T = ()> = Result<T, RedisError>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RedisError {
    #[error("ERR syntax error")]
    Syntax,
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR value is not a valid float")]
    NotFloat,
    #[error("ERR no such key")]
    NoSuchKey,
    /// The named command got the wrong number of arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    /// The named command got an invalid expiry time.
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    /// The data quota is exhausted.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    Full,
    /// A collection has reached `STORE_COLLECTION_BYTES`.
    #[error("OOM the key has reached its maximum size; remove elements, or use several keys")]
    LargeKey,
    /// The reply would be longer than `STORE_REPLY_BYTES_MAX`.
    #[error("ERR the reply is too long; ask for less at once, for example with SCAN")]
    LongReply,
    /// There is no memory for the reply, because clients have not read their earlier replies.
    #[error("OOM clients hold the memory for replies; try again, or ask for less at once")]
    NoReplyMemory,
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    LongString,
    /// Earlier commands of this transaction have already taken too long.
    #[error("ERR the transaction takes too long; this command was not executed")]
    LongTransaction,
    /// The command needs more work than is left in the entry's `WorkBudget`.
    #[error("ERR too much work for one command or transaction; this command was not executed")]
    TooMuchWork,
    /// The command was executed, but this node cannot buffer its reply.
    #[error("UNKNOWN The command was executed, but there is no memory for its reply")]
    ReplyDropped,
    /// The buffered parts of a long command were evicted to make room for other commands.
    #[error("ERR too many long commands at once; try again")]
    Interrupted,
    /// The command is not allowed between `MULTI` and `EXEC`.
    #[error("ERR Command not allowed inside a transaction")]
    NotInTransaction,
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot,
    #[error("ERR Write commands are not allowed from read-only scripts.")]
    ReadOnlyScript,
    #[error("ERR {0}")]
    Backup(RestoreError),
    /// A command-specific message, starting with its error code.
    #[error("{0}")]
    Other(&'static str),
    /// Like `Other`, for a message that quotes the request. See `RedisError::format`.
    #[error("{0}")]
    Message(Box<str>),
}

impl RedisError {
    /// Formats a message that may quote outside input. Line breaks would end the reply, so they become spaces.
    pub(crate) fn format(message: fmt::Arguments<'_>) -> Self {
        const BYTES_MAX: usize = 1024;
        let text = alloc::fmt::format(message);
        let text = &text[..text.floor_char_boundary(BYTES_MAX)];
        Self::Message(text.replace(['\r', '\n'], " ").into())
    }
}

//! `RAYOS.RESTORE`: receives a backup in chunks, then replaces all data.

use super::{NO_KEY, RedisCommand, write};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::WriteContext;

pub(crate) const COMMANDS: &[RedisCommand] = &[write("rayos.restore", -3, NO_KEY, restore)
    .since(6)
    .note("is what a restore sends")];

/// Handles `RAYOS.RESTORE name offset [chunk]`. A call without a chunk completes the restore.
fn restore(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let name = integer(args.at(1))?;
    let at = usize::try_from(integer(args.at(2))?).map_err(|_| RedisError::NotInteger)?;
    match args.len() {
        3 => {
            let keys = to.restore(name, at).map_err(RedisError::Backup)?;
            reply.unsigned_integer(keys);
        }
        4 => {
            to.receive(name, at, args.at(3))
                .map_err(RedisError::Backup)?;
            reply.ok();
        }
        _ => return Err(RedisError::Syntax),
    }
    Ok(())
}

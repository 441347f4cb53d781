//! `RAYOS.RESTORE`: a backup comes in pieces, then replaces all data.

use super::{Command, NO_KEY, write};
use crate::arguments::Arguments;
use crate::number::integer;
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::Writing;

pub const ROWS: &[Command] =
    &[write("rayos.restore", -3, NO_KEY, restore).note("is what `kv restore` sends")];

/// Name of the backup, where the piece begins, and the piece; without one, that was all.
fn restore(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let name = integer(words.at(1))?;
    let at = usize::try_from(integer(words.at(2))?).map_err(|_| Refusal::NotInteger)?;
    match words.len() {
        3 => {
            let keys = to.restore(name, at).map_err(Refusal::Backup)?;
            reply.count(keys);
        }
        4 => {
            to.receive(name, at, words.at(3)).map_err(Refusal::Backup)?;
            reply.ok();
        }
        _ => return Err(Refusal::Syntax),
    }
    Ok(())
}

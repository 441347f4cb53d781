//! `PUBLISH`: a message to clients of all nodes, in the order of the log.

use super::{Command, NO_KEY, write};
use crate::glob;

pub const ROWS: &[Command] = &[write("publish", 3, NO_KEY, |to, words, reply| {
    glob::check(words.at(1))?;
    let receivers = to.clients.publish(words.at(1), words.at(2));
    reply.count(receivers);
    Ok(())
})
.note("returns the number of clients of this node")];

//! `PUBLISH` and `SPUBLISH`: messages for all nodes, in log order.

use super::{NO_KEY, RedisCommand, write};
use crate::glob;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    write("publish", 3, NO_KEY, |to, args, reply| {
        glob::check_length(args.at(1))?;
        let receivers = to.clients.publish(args.at(1), args.at(2));
        reply.unsigned_integer(receivers);
        Ok(())
    })
    .note("returns the number of clients of this node"),
    write("spublish", 3, NO_KEY, |to, args, reply| {
        glob::check_length(args.at(1))?;
        reply.unsigned_integer(to.clients.publish_sharded(args.at(1), args.at(2)));
        Ok(())
    })
    .since(6)
    .note("like `PUBLISH`, it reaches the clients of all nodes"),
];

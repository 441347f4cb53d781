//! `COPY`, `MOVE` and `SWAPDB`, which can involve a second database.

use super::{KEY, NO_KEY, RedisCommand, TWO_KEYS, grow, is, since, write};
use crate::STORE_DATABASES;
use crate::arguments::Arguments;
use crate::entry::TREE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass::Generic;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::WriteContext;
use crate::state::table::QuotaSize;
use crate::state::value::Item;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("copy", -3, TWO_KEYS, copy).note("only within a database while the store is split"),
        write("move", 3, KEY, move_key).note(UNSPLIT),
        write("swapdb", 3, NO_KEY, swap).note(UNSPLIT),
    ],
);

const UNSPLIT: &str = "refused while the store is split";
const SAME: RedisError = RedisError::Other("ERR source and destination objects are the same");

pub(crate) fn database(number: i64) -> RedisResult<u8> {
    let number = u8::try_from(number)
        .ok()
        .filter(|it| usize::from(*it) < STORE_DATABASES);
    number.ok_or(RedisError::Other("ERR DB index is out of range"))
}

fn in_database<R>(
    to: &mut WriteContext,
    number: u8,
    act: impl FnOnce(&mut WriteContext) -> R,
) -> R {
    let own = core::mem::replace(&mut to.database, number);
    let result = act(to);
    to.database = own;
    result
}

fn copy(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let source = args.at(1);
    let name = args.at(2);
    let mut options = args.after(3);
    let mut target = to.database;
    let mut replaces = false;
    while let Some(option) = options.next() {
        if is(option, "replace") {
            replaces = true;
        } else {
            let number = options.next().filter(|_| is(option, "db"));
            target = database(integer(number.ok_or(RedisError::Syntax)?)?)?;
        }
    }

    if target != to.database && to.has_other_shards() {
        return Err(RedisError::Other(
            "ERR Copying to another database is not allowed in cluster mode",
        ));
    }
    if target == to.database && source == name {
        return Err(SAME);
    }

    let is_free = replaces || !in_database(to, target, |to| to.contains(name));
    let Some(item) = to.as_read().item(source).filter(|_| is_free) else {
        reply.integer(0);
        return Ok(());
    };
    to.check_quota(Item::ENTRY + name.len() + item.weight())?;
    to.budget.charge(TREE_WORK * item.weight())?;

    let value = item.value.clone();
    let expires = item.expires;
    in_database(to, target, |to| {
        to.remove(name);
        to.put(name, value, expires);
        to.notify(Generic, "copy_to", name);
    });
    reply.integer(1);
    Ok(())
}

fn move_key(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    if to.has_other_shards() {
        return Err(RedisError::Other("ERR MOVE is not allowed in cluster mode"));
    }
    let key = args.at(1);
    let target = database(integer(args.at(2))?)?;
    if target == to.database {
        return Err(SAME);
    }
    let is_free = !in_database(to, target, |to| to.contains(key));
    let item = is_free.then(|| to.remove(key)).flatten();
    reply.boolean(item.is_some());
    if let Some(item) = item {
        in_database(to, target, |to| to.put_item(key, item));
        to.notify(Generic, "move_from", key);
        in_database(to, target, |to| to.notify(Generic, "move_to", key));
    }
    Ok(())
}

fn swap(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let first = integer(args.at(1)).or(Err(RedisError::Other("ERR invalid first DB index")))?;
    let second = integer(args.at(2)).or(Err(RedisError::Other("ERR invalid second DB index")))?;
    to.swap_databases([database(first)?, database(second)?]);
    reply.ok();
    Ok(())
}

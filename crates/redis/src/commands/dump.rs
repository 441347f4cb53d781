//! `DUMP` and `RESTORE`, which exchange values with Redis.

use super::expiry::MILLISECONDS;
use super::{KEY, RedisCommand, grow, is, read, since};
use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::entry::BYTE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::eviction::AccessStamp;
use crate::state::table::QuotaSize;
use crate::state::value::Item;
use crate::state::{ReadContext, WriteContext, rdb};

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        read("dump", 2, KEY, dump)
            .visits()
            .note("does not compress"),
        grow("restore", -4, KEY, restore).note("see [Moving in](#moving-in)"),
        // `MIGRATE` sends this from a Redis Cluster.
        grow("restore-asking", -4, KEY, restore),
    ],
);

fn dump(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let Some(item) = from.item(args.at(1)) else {
        reply.null();
        return Ok(());
    };
    let bytes = item.weight().min(STORE_REPLY_BYTES_MAX);
    from.budget.charge(BYTE_WORK * bytes)?;
    reply.bulk(&rdb::encode_payload(&item.value)?);
    Ok(())
}

fn restore(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    const BAD_IDLE: RedisError = RedisError::Other("ERR Invalid IDLETIME value, must be >= 0");
    const BAD_FREQ: RedisError =
        RedisError::Other("ERR Invalid FREQ value, must be >= 0 and <= 255");

    let key = args.at(1);
    let mut options = args.after(4);
    let mut replaces = false;
    let mut unit = MILLISECONDS;
    let mut idle = None;
    let mut frequency = None;
    while let Some(option) = options.next() {
        let mut number = || integer(options.next().ok_or(RedisError::Syntax)?);
        match option {
            _ if is(option, "replace") => replaces = true,
            _ if is(option, "absttl") => unit = unit.absolute(),
            _ if is(option, "idletime") && frequency.is_none() => {
                idle = Some(u64::try_from(number()?).or(Err(BAD_IDLE))?);
            }
            _ if is(option, "freq") && idle.is_none() => {
                frequency = Some(u8::try_from(number()?).or(Err(BAD_FREQ))?);
            }
            _ => return Err(RedisError::Syntax),
        }
    }

    if !replaces && to.contains(key) {
        return Err(RedisError::Other("BUSYKEY Target key name already exists."));
    }
    let ttl = integer(args.at(2))?;
    if ttl < 0 {
        return Err(RedisError::Other("ERR Invalid TTL value, must be >= 0"));
    }

    let value = rdb::decode_payload(args.at(3), to)?;
    to.check_quota(Item::ENTRY + key.len() + value.bytes())?;
    let expires = match ttl {
        0 => Item::NEVER,
        _ => unit.parse_expiry(args.at(2), to.now, "restore")?,
    };

    if expires > to.now {
        let used_ms = to
            .now
            .saturating_sub(idle.unwrap_or(0).saturating_mul(1000));
        let count = frequency.unwrap_or(AccessStamp::FIRST_COUNT);
        // A replaced key counts as a new one.
        to.remove(key);
        to.put(key, value, expires);
        to.set_access(key, AccessStamp::new(used_ms, count));
        to.notify(EventClass::Generic, "restore", key);
    } else {
        to.delete(key);
    }
    reply.ok();
    Ok(())
}

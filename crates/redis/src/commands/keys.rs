//! Commands on keys of any type.

use super::scan::Scan;
use super::{ALL_KEYS, KEY, KeySpec, NO_KEY, RedisCommand, TWO_KEYS, is, read, write};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::glob;
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::table::QuotaSize;
use crate::state::value::{Item, Value};
use crate::state::{ReadContext, WriteContext, config, eviction, prefixes};
use rayos_base::prng::Prng;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    write("del", -2, ALL_KEYS, delete),
    write("unlink", -2, ALL_KEYS, delete),
    read("exists", -2, ALL_KEYS, exists),
    read("touch", -2, ALL_KEYS, exists),
    read("type", 2, KEY, kind),
    write("rename", 3, TWO_KEYS, |to, args, reply| {
        rename(to, args.at(1), args.at(2))?;
        reply.ok();
        Ok(())
    }),
    write("renamenx", 3, TWO_KEYS, |to, args, reply| {
        let is_free = !to.contains(args.at(2));
        if is_free || !to.contains(args.at(1)) {
            rename(to, args.at(1), args.at(2))?;
        }
        reply.boolean(is_free);
        Ok(())
    }),
    read("keys", 2, NO_KEY, keys).visits(),
    read("scan", -2, NO_KEY, scan),
    read("randomkey", 1, NO_KEY, random),
    read("dbsize", 1, NO_KEY, |from, _, reply| {
        reply.unsigned_integer(from.keys.len());
        Ok(())
    }),
    write("flushdb", -1, NO_KEY, with!(flush, false)),
    write("flushall", -1, NO_KEY, with!(flush, true)),
    read("object", -2, KeySpec::At(2, 2, 1), object)
        .note("`IDLETIME` and `FREQ` count uses only under an LRU or LFU policy"),
    read("memory", -2, KeySpec::At(2, 2, 1), memory).note("only `USAGE`"),
    write("rayos.config", -4, NO_KEY, config::apply)
        .since(7)
        .note("is what `CONFIG SET` writes to the log"),
    write("rayos.prefixes", -2, NO_KEY, prefixes::apply)
        .since(7)
        .note("is how nodes report their accounts' key prefixes, for [shares](#shares)"),
    write("rayos.touch", 2, NO_KEY, eviction::touch)
        .since(6)
        .note("is how nodes report reads, for eviction"),
];

fn delete(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.unsigned_integer(args.after(1).filter(|key| to.delete(key)).count());
    Ok(())
}

fn exists(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.unsigned_integer(args.after(1).filter(|key| from.item(key).is_some()).count());
    Ok(())
}

fn kind(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.status(
        from.item(args.at(1))
            .map_or("none", |item| item.value.type_name()),
    );
    Ok(())
}

fn rename(to: &mut WriteContext, from: &[u8], name: &[u8]) -> RedisResult {
    to.check_rename(from, name)?;
    if name.len() > from.len() && to.contains(from) {
        to.check_hard_quota((name.len() - from.len()) as u64)?;
    }
    if from == name && to.contains(from) {
        return Ok(());
    }
    let item = to.remove(from).ok_or(RedisError::NoSuchKey)?;
    to.put_item(name, item);
    to.notify(EventClass::Generic, "rename_from", from);
    to.notify(EventClass::Generic, "rename_to", name);
    Ok(())
}

fn keys(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let items = from.keys.items().iter();
    let live = items.filter(|(_, item)| from.is_listed(item));
    let names = glob::filter(args.at(1), live.map(|(name, _)| name), from.budget)?;
    reply.begin_array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(())
}

fn scan(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let scan = Scan::parse(args.after(1), false, true)?;
    scan.run(from, Some(from.keys.items()), reply, |name, item, reply| {
        let is_wanted = scan
            .kind
            .is_none_or(|kind| is(kind, item.value.type_name()));
        if !from.is_listed(item) || !is_wanted {
            return 0;
        }
        reply.bulk(name);
        1
    })
}

fn random(from: &ReadContext, _: Arguments, reply: &mut RespWriter) -> RedisResult {
    /// Maximum attempts to find a live key. Expired keys are deleted promptly, so far fewer usually suffice.
    const TRIES: usize = 100;
    let mut prng = Prng::new(from.seed);
    let mut picks = (0..TRIES).filter_map(|_| {
        from.budget.record(from.keys.items().pick_work());
        from.keys.items().pick(&mut prng)
    });
    let live = picks.find(|(_, item)| from.is_listed(item));
    reply.bulk_or_null(live.map(|(name, _)| name));
    Ok(())
}

fn flush(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter, all: bool) -> RedisResult {
    if args.len() > 2 || !args.after(1).all(|arg| is(arg, "async") || is(arg, "sync")) {
        return Err(RedisError::Syntax);
    }
    if all {
        (0..crate::STORE_DATABASES).for_each(|number| to.clear_database(number));
    } else {
        to.clear_database(to.database.into());
    }
    reply.ok();
    Ok(())
}

fn object(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let Some(item) = from.item(args.at(2)) else {
        reply.null();
        return Ok(());
    };
    match args.at(1) {
        arg if is(arg, "encoding") => reply.bulk(encoding(item).as_bytes()),
        arg if is(arg, "refcount") => reply.integer(1),
        arg if is(arg, "idletime") => {
            reply.integer((item.access.idle_ms(from.now).unwrap_or(0) / 1000) as i64)
        }
        arg if is(arg, "freq") => reply.integer(item.access.frequency(from.now).into()),
        _ => {
            return Err(RedisError::Other(
                "ERR unknown subcommand. Try OBJECT ENCODING.",
            ));
        }
    }
    Ok(())
}

/// The encoding that Redis reports for large values of this type.
fn encoding(item: &Item) -> &'static str {
    match &item.value {
        Value::Bytes(bytes) if integer(bytes.get()).is_ok() => "int",
        Value::Bytes(bytes) if bytes.get().len() <= 44 => "embstr",
        Value::Bytes(_) => "raw",
        Value::List(_) => "quicklist",
        Value::Hash(_) | Value::Set(_) => "hashtable",
        Value::Sorted(_) => "skiplist",
        Value::Stream(_) => "stream",
    }
}

fn memory(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    if !is(args.at(1), "usage") {
        return Err(RedisError::Other(
            "ERR unknown subcommand. Try MEMORY USAGE.",
        ));
    }
    match from.item(args.at(2)) {
        Some(item) => reply.unsigned_integer(Item::ENTRY + args.at(2).len() + item.weight()),
        None => reply.null(),
    }
    Ok(())
}

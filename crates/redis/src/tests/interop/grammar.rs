//! Generates random, mostly valid commands.

use crate::commands::{COMMAND_GROUPS, RedisHandler};
use rayos_base::prng::Prng;
use std::string::{String, ToString};
use std::vec::Vec;

/// Argument grammar. Upper case is literal, `?` is optional, `*` repeats, `a|b` is a choice, and `:` joins arguments.
pub(super) const FORMS: &[(&str, &str)] = &[
    ("get getdel strlen incr decr", "string"),
    ("set", "string value ?NX|XX ?GET ?EX:time|PX:time|KEEPTTL"),
    ("setnx getset append", "string value"),
    ("setex psetex", "string time value"),
    ("getex", "string ?EX:time|PX:time|PERSIST"),
    ("mget", "*any"),
    ("mset msetnx", "*string:value"),
    ("getrange substr", "string index index"),
    ("setrange", "string index value"),
    ("incrby decrby", "string int"),
    ("set", "number float"),
    ("incrbyfloat", "number float"),
    (
        "lcs",
        "string string ?LEN ?IDX ?MINMATCHLEN:index ?WITHMATCHLEN",
    ),
    ("setbit", "bitmap offset 0|1|1|2"),
    ("get", "bitmap"),
    ("getbit", "bitmap|string offset"),
    (
        "bitcount",
        "bitmap|string ?index:index|index:offset:BIT|index:index:BYTE",
    ),
    (
        "bitpos",
        "bitmap|string 0|1|index ?index|index:index|offset:index:BIT",
    ),
    ("bitop", "AND|OR|XOR|NOT bitmap *bitmap|string"),
    (
        "bitfield",
        "bitmap ?OVERFLOW:SAT|OVERFLOW:FAIL *GET:field:offset|SET:field:offset:index|INCRBY:field:offset:int",
    ),
    ("bitfield_ro", "bitmap|string *GET:field:offset ?SET:u8:0:1"),
    ("pfadd", "sketch *value|time"),
    ("pfcount pfmerge", "sketch *sketch ?any"),
    ("geoadd", "places ?NX|XX ?CH *longitude:latitude:member"),
    ("geopos geohash zmscore", "places *member"),
    ("geodist", "places member member ?unit"),
    (
        "geosearch",
        "places FROMMEMBER:member|FROMLONLAT:longitude:latitude ASC|DESC BYRADIUS:length:unit|BYBOX:length:length:unit ?COUNT:index ?WITHDIST ?WITHCOORD",
    ),
    (
        "geosearchstore",
        "places places FROMMEMBER:member BYRADIUS:length:unit ?COUNT:index ?WITHHASH",
    ),
    (
        "georadius georadius_ro",
        "places longitude latitude length unit ASC DESC ?WITHHASH|STORE:places",
    ),
    (
        "georadiusbymember georadiusbymember_ro",
        "places member length unit COUNT:index ?WITHDIST|STOREDIST:distances",
    ),
    ("rpush", "digits *0|1|2|float"),
    (
        "sort sort_ro",
        "digits|list|set|sorted ?ALPHA ?DESC ?LIMIT:index:index ?STORE:list",
    ),
    (
        "sort",
        "digits ?BY:number*|BY:ledger*->a|BY:none ?DESC *GET:#|GET:string*|GET:hash*->a ?STORE:list",
    ),
    ("del unlink exists touch", "*any"),
    ("type ttl pttl expiretime pexpiretime persist", "any"),
    ("rename renamenx", "any any"),
    ("copy", "any any ?DB:0|DB:1|DB:16 ?REPLACE"),
    ("move", "any index"),
    ("swapdb", "index index"),
    (
        "restore restore-asking",
        "string 0|-1|x|5000000000000 payload|payload|value ?REPLACE ?ABSTTL ?IDLETIME:index ?FREQ:int",
    ),
    ("dump", "missing"),
    ("keys", "pattern"),
    ("scan", "0 COUNT 10000 ?MATCH:pattern ?TYPE:kind"),
    ("dbsize", ""),
    ("flushdb flushall", "?ASYNC|SYNC"),
    ("expire pexpire", "any time ?NX|XX|GT|LT ?XX|GT"),
    ("expireat pexpireat", "any moment ?NX|XX|GT|LT"),
    ("hset hmset", "hash *member:value"),
    ("hsetnx", "hash member value"),
    ("hget hexists hstrlen", "hash member"),
    ("hmget hdel", "hash *member"),
    ("hgetall hkeys hvals hlen", "hash"),
    ("hincrby", "hash member int"),
    ("hset", "ledger *member:float"),
    ("hincrbyfloat", "ledger member float"),
    ("hrandfield", "hash 100 ?WITHVALUES"),
    ("hscan", "hash 0 COUNT 10000 ?MATCH:pattern"),
    ("lpush rpush lpushx rpushx", "list *member"),
    ("lpop rpop", "list ?index"),
    ("llen", "list"),
    ("lindex", "list index"),
    ("lrange ltrim", "list index index"),
    ("lpos", "list member ?RANK:index ?COUNT:index ?MAXLEN:index"),
    ("lset", "list index member"),
    ("linsert", "list BEFORE|AFTER member member"),
    ("lrem", "list index member"),
    ("lmove", "list list LEFT|RIGHT LEFT|RIGHT"),
    ("rpoplpush", "list list"),
    ("lmpop", "2 list list LEFT|RIGHT ?COUNT:index"),
    ("blpop brpop", "*list 1"),
    ("blmove", "list list LEFT|RIGHT LEFT|RIGHT 1"),
    ("brpoplpush", "list list 1"),
    ("blmpop", "1 2 list list LEFT|RIGHT ?COUNT:index"),
    ("sadd srem smismember", "set *member"),
    ("sismember", "set member"),
    ("scard smembers", "set"),
    ("spop srandmember", "set 100"),
    ("smove", "set set member"),
    ("sunion sinter sdiff", "*set"),
    ("sunionstore sinterstore sdiffstore", "set *set"),
    ("sintercard", "2 set set ?LIMIT:index"),
    ("sscan", "set 0 COUNT 10000 ?MATCH:pattern"),
    (
        "zadd",
        "sorted ?NX|XX|GT|LT ?GT|LT|XX ?CH ?INCR *score:member",
    ),
    ("zadd", "even *0:member"),
    ("zincrby", "sorted float member"),
    ("zrem zmscore", "sorted *member"),
    ("zcard", "sorted"),
    ("zscore zrank zrevrank", "sorted member"),
    ("zpopmin zpopmax", "sorted ?index"),
    ("zmpop", "2 sorted sorted MIN|MAX ?COUNT:index"),
    ("bzpopmin bzpopmax", "*sorted 1"),
    ("bzmpop", "1 2 sorted sorted MIN|MAX ?COUNT:index"),
    ("zrandmember", "sorted 100 ?WITHSCORES"),
    ("zscan", "sorted 0 COUNT 10000 ?MATCH:pattern"),
    ("zrange", "sorted index index ?REV ?WITHSCORES"),
    (
        "zrange",
        "sorted bound bound BYSCORE ?REV ?LIMIT:index:index ?WITHSCORES",
    ),
    (
        "zrange",
        "even lex lex BYLEX ?REV ?LIMIT:index:index ?WITHSCORES",
    ),
    ("zrevrange", "sorted index index ?WITHSCORES"),
    (
        "zrangebyscore zrevrangebyscore",
        "sorted bound bound ?WITHSCORES ?LIMIT:index:index",
    ),
    (
        "zrangebylex zrevrangebylex",
        "even lex lex ?LIMIT:index:index",
    ),
    ("zcount zremrangebyscore", "sorted bound bound"),
    ("zlexcount zremrangebylex", "even lex lex"),
    ("zremrangebyrank", "sorted index index"),
    ("zrangestore", "sorted sorted index index ?REV"),
    (
        "zrangestore",
        "sorted sorted bound bound BYSCORE ?REV ?LIMIT:index:index",
    ),
    (
        "zunion zinter",
        "2 sorted sorted|set ?WEIGHTS:float:float ?AGGREGATE:SUM|MIN|MAX ?WITHSCORES",
    ),
    ("zdiff", "2 sorted sorted|set ?WITHSCORES"),
    ("zintercard", "2 sorted sorted|set ?LIMIT:index"),
    (
        "zunionstore zinterstore",
        "sorted 2 sorted sorted|set ?WEIGHTS:float:float",
    ),
    ("zdiffstore", "sorted 2 sorted sorted|set"),
    ("publish", "value value"),
    ("ping echo", "value"),
    ("eval eval_ro", "script 1|1|index string value"),
    ("evalsha evalsha_ro", "digest 0"),
    ("script", "LOAD:script|EXISTS:digest"),
    ("function", "LOAD:library|LOAD:REPLACE:library|DELETE:l"),
    ("fcall fcall_ro", "f 1 string value"),
    ("spublish", "value value"),
];

/// These take effect only in long sequences, so they have runs of their own. No reply may contain a time.
pub(super) const STREAM_FORMS: &[(&str, &str)] = &[
    ("xadd", "stream new-id *member:value"),
    ("xadd", "stream new-id member value"),
    (
        "xadd",
        "stream ?NOMKSTREAM ?MAXLEN:index|MINID:=:id|LIMIT:index id member value",
    ),
    ("xtrim", "stream MAXLEN:index|MINID:id ?LIMIT:index"),
    ("xdel", "stream *id"),
    ("xsetid", "stream id ?ENTRIESADDED:index ?MAXDELETEDID:id"),
    ("xlen xlen type type del incr", "stream"),
    (
        "xrange xrevrange",
        "stream id|-|+|(1 id|-|+|(2-1 ?COUNT:index",
    ),
    ("xread", "?COUNT:index STREAMS stream stream id|$ id"),
    (
        "xreadgroup",
        "GROUP g|h a|b ?COUNT:index ?NOACK STREAMS stream >",
    ),
    (
        "xreadgroup",
        "GROUP g|h a|b ?COUNT:1 STREAMS stream stream id|> 0|>",
    ),
    (
        "xgroup",
        "CREATE stream g|h 0|id|$ ?MKSTREAM ?ENTRIESREAD:index",
    ),
    ("xgroup", "SETID stream g|h -|id|$ ?ENTRIESREAD:index"),
    (
        "xgroup",
        "CREATECONSUMER:stream:g:a|DELCONSUMER:stream:g:a|DESTROY:stream:h",
    ),
    ("xack", "stream g|h *id"),
    (
        "xclaim",
        "stream g|h a|b 0 *id ?FORCE ?JUSTID ?IDLE:index|RETRYCOUNT:index|LASTID:id",
    ),
    (
        "xautoclaim",
        "stream g|h a|b 0|0|9999999 -|id ?COUNT:index ?JUSTID",
    ),
    ("xpending", "stream g|h ?IDLE:9999999:id:+:index"),
    ("xinfo", "GROUPS|STREAM stream"),
];

/// The data commands that are not compared with Redis.
const OTHERS: &[(&str, &str)] = &[
    ("randomkey", "answers by chance"),
    ("object", "tells how Redis stores a value"),
    ("memory", "tells how much that takes"),
    ("rayos.config", "is not a command of Redis"),
    ("rayos.prefixes", "is not a command of Redis"),
    ("rayos.touch", "is not a command of Redis"),
    ("rayos.as", "is internal"),
    ("rayos.xpeek", "is internal"),
    ("rayos.restore", "is not a command of Redis"),
];

fn random_arg(kind: &str, prng: &mut Prng) -> String {
    let mut of = |choices: &[&str]| choices[prng.below(choices.len() as u64) as usize].to_string();
    let kinds = ["string", "hash", "list", "set", "sorted"];
    match kind {
        "any" => {
            let kind = of(&kinds);
            random_arg(&kind, prng)
        }
        _ if kinds.contains(&kind) => {
            let kind = if prng.one_in(25) { "any" } else { kind };
            if kind == "any" {
                random_arg(kind, prng)
            } else {
                std::format!("{kind}{}", prng.below(3))
            }
        }
        // Lexicographic ranges are defined only if all scores are equal.
        "even" => of(&["even0", "even1"]),
        // Redis rounds sums of large numbers.
        "number" => of(&["number0", "number1"]),
        "ledger" => of(&["ledger0", "ledger1"]),
        "bitmap" | "sketch" | "places" => kind.to_string() + &of(&["0", "0", "1"]),
        "offset" => of(&["0", "1", "5", "7", "8", "13", "70", "#1", "#3", "-1"]),
        "field" => of(&["u1", "i1", "u5", "i5", "u8", "i16", "u63", "i64", "u64"]),
        // Redis does not define the order of points at the same distance.
        "longitude" => std::format!(
            "{}.{}",
            of(&["13", "15", "-179", "179", "-60"]),
            prng.below(1 << 30)
        ),
        "latitude" => std::format!(
            "{}.{}",
            of(&["37", "38", "-1", "1", "-50"]),
            prng.below(1 << 30)
        ),
        "length" => of(&["0", "100", "300", "2000", "50000"]),
        "unit" => of(&["m", "km", "KM", "mi", "ft"]),
        "value" => of(&[
            "",
            "0",
            "7",
            "-12",
            "1.5",
            "abc",
            "some longer text",
            "9223372036854775807",
        ]),
        "member" => of(&["a", "b", "c", "d", "10", "\u{e9}"]),
        "int" => of(&[
            "1",
            "-1",
            "3",
            "100",
            "9223372036854775807",
            "-9223372036854775808",
            "1.5",
            "x",
        ]),
        "float" => of(&["1", "-2", "0.5", "1.25", "-0.75", "x", "3"]),
        "score" => of(&["1", "2", "2", "3", "-1", "0.5", "1.1", "inf", "-inf", "x"]),
        "index" => of(&[
            "0", "0", "1", "2", "3", "-1", "-1", "-2", "-100", "100", "x",
        ]),
        "bound" => of(&[
            "-inf", "+inf", "1", "(1", "2", "(2", "0.5", "3", "x", "-inf", "inf",
        ]),
        "lex" => of(&["-", "+", "[a", "(a", "[b", "(c", "[d", "-", "+", "a"]),
        // With two equal timeouts, `GT` and `LT` would depend on whether the clock ticks between them.
        "time" => match &*of(&["far", "far", "far", "0", "-1", "x", "9223372036854775807"]) {
            "far" => (1_000_000 * (1 + prng.below(100_000))).to_string(),
            time => time.to_string(),
        },
        "stream" => of(&["stream0", "stream0", "stream1"]),
        "id" => of(&[
            "0", "1", "1-1", "2", "2-1", "2-2", "2-3", "2-5", "2-8", "1-x",
        ]),
        "new-id" => of(&["1-*", "2-*"]),
        // A string whose checksum happens to be ASCII.
        "payload" => of(&["\x00\x06v00235\n\x00?\x07&E\x04,w\x17"]),
        "script" => of(&[
            "return 1",
            "return {KEYS, ARGV, 1.9, true, false, {ok = 'a'}, {err = 'b c'}, {double = 0.5}, nil, 1}",
            "redis.setresp(3) return {true, false, {map = {a = {set = {b = 1}}}}, redis.call('hgetall', 'none')}",
            "return redis.call('incrby', KEYS[1], tonumber(ARGV[1]))",
            "return cjson.encode {cmsgpack.unpack(cmsgpack.pack(ARGV)), redis.sha1hex(ARGV[1] or '')}",
            "\nreturn ARGV[1] + 1",
            "return redis.error_reply(ARGV[1] or 'A b')",
            "return (",
        ]),
        "digest" => of(&["e0e1f9fabfc9d4800c877a703b823ac0578ff8db"]),
        "library" => of(&[
            "#!lua name=l\nredis.register_function('f', function(k, a) return redis.call('append', k[1], a[1]) end)",
        ]),
        "moment" => of(&["4000000000", "5000000000000", "1", "x"]),
        "pattern" => of(&["*", "s*", "*1", "[a-c]*", "?", "h??h[^0]", "a", "\\a"]),
        "kind" => of(&["string", "hash", "list", "set", "zset", "none"]),
        literal => literal.to_string(),
    }
}

fn arguments(form: &str, prng: &mut Prng, args: &mut Vec<String>) {
    for part in form.split_whitespace() {
        if let Some(part) = part.strip_prefix('?') {
            if prng.one_in(3) {
                arguments(part, prng, args);
            }
        } else if let Some(part) = part.strip_prefix('*') {
            for _ in 0..1 + prng.below(4) {
                arguments(part, prng, args);
            }
        } else {
            let choices: Vec<&str> = part.split('|').collect();
            // `AGGREGATE:SUM|MIN|MAX` chooses only the word after `AGGREGATE`, whereas `EX:time|PX:time` chooses a
            // whole pair.
            let choice = choices[prng.below(choices.len() as u64) as usize];
            let lead = part
                .split(':')
                .next()
                .filter(|lead| *lead == "AGGREGATE" && !choice.starts_with(lead));
            args.extend(lead.into_iter().map(str::to_string));
            args.extend(choice.split(':').map(|kind| random_arg(kind, prng)));
        }
    }
}

pub(crate) fn command(
    forms: &[(&str, &str)],
    prng: &mut Prng,
    is_in_transaction: bool,
) -> Vec<String> {
    if prng.one_in(if is_in_transaction { 5 } else { 25 }) {
        let name = match (is_in_transaction, prng.below(6)) {
            (false, _) => "MULTI",
            (true, 0) => "DISCARD",
            (true, _) => "EXEC",
        };
        return Vec::from([name.to_string()]);
    }

    loop {
        let (names, form) = forms[prng.below(forms.len() as u64) as usize];
        let names: Vec<&str> = names.split(' ').collect();
        let name = names[prng.below(names.len() as u64) as usize];
        let is_rare = name.starts_with("flush") && !prng.one_in(10);
        let would_wait = name.starts_with('b') && !name.starts_with("bit") && !is_in_transaction;
        if is_rare || would_wait {
            continue;
        }

        let mut args = Vec::from([name.to_uppercase()]);
        arguments(form, prng, &mut args);
        // Redis checks the arity of a subcommand already when it is queued, or called by a script.
        if matches!(name, "xgroup" | "xinfo" | "script" | "function") {
            return args;
        }
        // Without their count argument, some commands reply randomly.
        if prng.one_in(40) && !name.contains("rand") && name != "spop" {
            args.pop();
        }
        if !args.is_empty() {
            return args;
        }
    }
}

#[test]
fn every_command_on_data_is_compared() {
    let commands = COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    for command in commands.filter(|command| !matches!(command.run, RedisHandler::Session(_))) {
        let is_compared = FORMS
            .iter()
            .chain(STREAM_FORMS)
            .any(|(names, _)| names.split(' ').any(|name| name == command.name));
        let is_excused = OTHERS.iter().any(|(name, _)| *name == command.name);
        assert!(is_compared != is_excused, "{}", command.name);
    }
}

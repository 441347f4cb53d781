//! Tests the limits, rights, pauses and replication of scripts.

use super::Rig;
use super::acl::log_in;
use super::snapshots::{replay, restore, snapshot};
use crate::clients::ClientId;
use crate::entry::EntryBuilder;
use crate::resp::RespVersion;
use crate::script::script_digest;
use crate::session::SessionAction;
use crate::state::StoreState;
use std::format;
use std::string::String;

/// Takes several slices.
const LONG: &str = "for i = 1, 2000 do redis.call('incr', 'n') end return redis.call('get', 'n')";

impl Rig {
    fn eval(&mut self, client: ClientId, source: &str) -> String {
        self.call(client, &[b"EVAL", source.as_bytes(), b"0"])
    }
}

#[test]
fn an_endless_script_fails_and_no_slice_is_long() {
    for (source, error, pauses_min) in [
        (
            "while true do pcall(function() while true do end end) end",
            "too much work",
            127,
        ),
        (
            "while true do redis.pcall('set', 'a', 1) end",
            "too much work",
            120,
        ),
        (
            "return ('a'):rep(1e5):find('.*.*.*b')",
            "too much work",
            100,
        ),
        (
            "local t = {} while true do t = {t} end",
            "too much memory",
            10,
        ),
        (
            "local t = {} for i = 1, 64 do t = {t, t} end return t",
            "too much work",
            100,
        ),
        (
            "local s = ('a'):rep(1e6) return {s, s, s, s, s}",
            "reply is too long",
            0,
        ),
        (
            "redis.call('set', 'a', ('a'):rep(2e6))",
            "command is too long",
            0,
        ),
        (
            "for i = 1, 1e9 do redis.call('setrange', i, 1e6, 1) end",
            "OOM",
            50,
        ),
    ] {
        let (mut rig, client) = Rig::connected();
        let reply = rig.eval(client, source);
        assert!(
            reply.starts_with('-') && reply.contains(error),
            "{source}: {reply}"
        );
        assert!(rig.pauses >= pauses_min, "{source}: {}", rig.pauses);
    }
}

#[test]
fn a_script_that_was_stopped_is_refused_for_a_while_but_not_for_other_users() {
    let (mut rig, client) = Rig::connected();
    let other = log_in(&mut rig, true, Some("a"));
    let line = "EVAL 'while ARGV[1] do end' 0";
    rig.expect_prefix(
        other,
        &format!("{line} loop"),
        "-ERR the script does too much",
    );
    rig.state = restore(&snapshot(&mut rig.state, 4096), 100).unwrap();
    rig.expect_prefix(other, line, "-BUSY");
    assert_eq!(rig.ask(client, line), "$-1");
    rig.now_ms += 5000;
    assert_eq!(rig.ask(other, line), "$-1");
}

#[test]
fn a_crowd_of_long_scripts_that_is_in_the_log_already_is_refused_for_that_user_only() {
    let mut rig = Rig::new();
    let line = |number| format!("EVAL 'while true do end --{number}' 0");
    let greedy = log_in(&mut rig, true, Some("a"));
    for number in 0..2 {
        rig.expect_prefix(greedy, &line(number), "-ERR the script does too much");
    }
    rig.state = restore(&snapshot(&mut rig.state, 4096), 100).unwrap();
    rig.expect_prefix(greedy, &line(2), "-BUSY This user");
    let other = log_in(&mut rig, true, Some("b"));
    assert_eq!(rig.ask(other, "EVAL 'return 1' 0"), ":1");
    rig.now_ms += 100;
    assert_eq!(rig.ask(greedy, "EVAL 'return 1' 0"), ":1");
}

#[test]
fn the_scripts_of_a_transaction_share_one_limit() {
    let (mut rig, client) = Rig::connected();
    let scripts = "EVAL 'while true do end' 0\r\n".repeat(50);
    let reply = rig.ask(client, &format!("MULTI\r\n{scripts}INCR n\r\nEXEC"));
    assert_eq!(reply.matches("too much work").count(), 50);
    assert!(reply.ends_with(":1") && rig.pauses < 130, "{}", rig.pauses);
}

#[test]
fn pauses_change_neither_replies_nor_data() {
    let (mut rig, client) = Rig::connected();
    let subscriber = rig.connect();
    rig.ask(subscriber, "SUBSCRIBE c");
    let random = "redis.call('rpush', 'l', math.random(), redis.call('publish', 'c', 1), redis.call('time')[1])";
    let lines = format!("INCR n\r\nEVAL \"{LONG}\" 0\r\nEVAL \"{random}\" 0\r\nINCR n");
    assert_eq!(rig.ask(client, &lines), ":1 $4 2001 $-1 :2002");
    let reply = rig.ask(client, &format!("MULTI\r\nSELECT 1\r\n{lines}\r\nEXEC"));
    assert!(
        reply.ends_with("*5 +OK :1 $4 2001 $-1 :2002") && rig.pauses >= 4,
        "{reply}"
    );
    let mut replica = StoreState::default();
    replay(&mut replica, &rig.log);
    assert!(snapshot(&mut replica, 4096) == snapshot(&mut rig.state, 4096));
}

#[test]
fn a_script_has_the_rights_of_its_user() {
    for (can_write, command, reply) in [
        (true, "'set', 'a:1', 1", "+OK"),
        (true, "'get', 'b'", "-NOPERM"),
        (true, "'keys', '*'", "-NOPERM"),
        (true, "'flushall'", "-NOPERM"),
        (true, "'publish', 'b', 1", "-NOPERM"),
        (true, "'sort', 'a:1', 'get', '*'", "-ERR GET option"),
        (true, "'eval', 'return 1', 0", "-ERR This Redis command"),
        (
            true,
            "'rayos.as', '\\1\\0', 'eval', 'return 1', 0",
            "-ERR This Redis command",
        ),
        (false, "'get', 'a:1'", "$-1"),
        (false, "'del', 'a:1'", "-NOPERM"),
    ] {
        let mut rig = Rig::new();
        let client = log_in(&mut rig, can_write, Some("a:"));
        let source = format!("return redis.call({command})");
        assert!(rig.eval(client, &source).starts_with(reply), "{command}");
        rig.ask(client, "MULTI");
        rig.eval(client, &source);
        rig.expect_prefix(client, "EXEC", &format!("*1 {reply}"));
        for line in ["EVAL 'return 1' 1 b", "SCRIPT FLUSH", "FUNCTION FLUSH"] {
            rig.expect_prefix(client, line, "-NOPERM");
        }
    }
}

#[test]
fn a_script_that_has_written_finishes_in_a_full_store_and_a_cache_evicts_for_it() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "RPUSH waiting job\r\nCONFIG SET maxmemory 100");
    assert!(
        rig.eval(client, "redis.call('set', 'a', 1)")
            .starts_with("-OOM")
    );
    assert_eq!(
        rig.eval(
            client,
            "return redis.call('sadd', 'active', redis.call('lpop', 'waiting'))"
        ),
        ":1"
    );
    rig.ask(
        client,
        "CONFIG SET maxmemory 20k maxmemory-policy allkeys-lru",
    );
    for key in 0..200 {
        rig.expect_prefix(
            client,
            &format!("EVAL \"return redis.call('set', KEYS[1], 1)\" 1 {key}"),
            "+OK",
        );
    }
}

#[test]
fn snapshots_hold_functions_and_the_scripts_that_were_used_last() {
    let (mut rig, client) = Rig::connected();
    rig.quota = 4 << 20;
    let library = b"#!lua name=l\nredis.register_function('f', function(keys, args) return keys[1] .. args[1] end)";
    assert_eq!(rig.call(client, &[b"FUNCTION", b"LOAD", library]), "$1 l");
    let [used, unused] = ["return 0", "return 1"]
        .map(|it| String::from_utf8(script_digest(it.as_bytes()).into()).unwrap());
    for number in 0..1000 {
        if number % 300 == 0 {
            rig.state = restore(&snapshot(&mut rig.state, 4096), 100).unwrap();
        }
        rig.eval(client, &format!("return {number}"));
        assert_eq!(rig.ask(client, &format!("EVALSHA {used} 0")), ":0");
    }
    rig.expect_prefix(client, &format!("EVALSHA {unused} 0"), "-NOSCRIPT");
    assert_eq!(rig.ask(client, "FCALL f 1 a b"), "$2 ab");
    let mut replica = StoreState::default();
    replay(&mut replica, &rig.log);
    assert!(snapshot(&mut replica, 4096) == snapshot(&mut rig.state, 4096));
}

/// If this fails, logs with scripts replay differently. The change then needs a new entry version.
#[test]
fn the_costs_of_a_script_stay_the_same() {
    let (mut rig, client) = Rig::connected();
    rig.eval(client, "for i = 1, 1e9 do
        local t = cjson.decode(cjson.encode(cmsgpack.unpack(cmsgpack.pack { i / 3, 2, bit.bnot(i) })))
        table.sort(t, function(a, b) return math.abs(a) < math.abs(b) end)
        redis.call('mset', 'n', i, 'heap', gcinfo(), 's', (table.concat(t):gsub('%d', '%0') .. struct.pack('i', i)))
    end");
    assert_eq!(
        (
            &*rig.ask(client, "MGET n heap"),
            rig.state.scripts().size_bytes()
        ),
        ("*2 $4 7536 $3 174", 5083)
    );
}

#[test]
fn commands_on_the_connection_run_in_a_transaction_only_if_it_does() {
    for (lines, end) in [
        ("MULTI;PING;EXEC", "*1 +PONG"),
        (
            "MULTI;INCR n;ECHO a;SELECT 1;INCR n;PING;EXEC;INCR n",
            "*5 :1 $1 a +OK :1 +PONG :2",
        ),
        (
            "MULTI;SELECT 99;CLIENT SETNAME a;EXEC;CLIENT GETNAME",
            "out of range +OK $1 a",
        ),
        (
            "WATCH n;INCR n;MULTI;SELECT 1;CLIENT SETNAME a;EXEC;INCR n;CLIENT GETNAME",
            "*-1 :2 $-1",
        ),
        ("MULTI;PING;DISCARD;MULTI;EXEC", "*0"),
        (
            "MULTI;CONFIG SET slowlog-max-len 7;CONFIG GET slowlog-max-len;EXEC",
            "$1 7",
        ),
    ] {
        let (mut rig, client) = Rig::connected();
        let replies = rig.ask(client, &lines.replace(';', "\r\n"));
        assert!(replies.ends_with(end), "{lines}: {replies}");
    }
}

#[test]
fn a_paused_script_hides_its_changes_and_makes_clients_busy_after_the_limit() {
    let (mut rig, client) = Rig::connected();
    let others = [(); 2].map(|()| rig.connect());
    rig.ask(client, "RPUSH q a\r\nCONFIG SET lua-time-limit 50");
    let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
    builder.push_args(&[b"EVAL", b"redis.call('del', 'q') while true do end", b"0"]);
    let _ = rig
        .state
        .apply(builder.as_bytes(), &mut rig.clients, None)
        .unwrap();
    for (other, is_busy) in others.into_iter().zip([false, true]) {
        let session = rig.sessions.get_mut(&other).unwrap();
        session.peer = Some(([10, 0, 0, 1], 1).into());
        session.step(b"BLPOP q 1\r\n", node!(rig), &mut rig.clients);
        assert_eq!(session.output().starts_with(b"-BUSY"), is_busy);
        assert_eq!(session.take_action() == Some(SessionAction::Read), !is_busy);
        rig.now_ms += 50;
    }
}

#[test]
fn info_counts_the_commands_of_scripts_and_each_error_once() {
    let (mut rig, client) = Rig::connected();
    rig.eval(
        client,
        "redis.call('set', 'a', 'x') redis.pcall('incr', 'a') redis.call('incr', 'a')",
    );
    let info = rig.ask(client, "INFO all");
    assert!(
        ["set:calls=1", "incr:calls=2", "ERR:count=2"]
            .iter()
            .all(|it| info.contains(it)),
        "{info}"
    );
}

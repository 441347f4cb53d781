//! Moves data between a real Redis and the store.

use super::{Pair, ParsedReply, Server};
use crate::resp::encode_request;
use crate::tests::rdb::import;
use rayos_base::token::Token;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

/// Fills databases 0 and 3 with values of every encoding. The first letter of a key tells its type.
const FILL: &str = r"
    local call = redis.call
    local values = {'', '007', '9223372036854775807', '-9223372036854775808'}
    for _, bits in ipairs{0, 3, 7, 12, 15, 23, 31} do
        for _, it in ipairs{2^bits - 1, 2^bits, -2^bits, -2^bits - 1} do
            table.insert(values, it)
            call('SADD', 'set' .. bits, it)
        end
    end
    local function add(name, index, value)
        call('RPUSH', 'list' .. name, value)
        call('SADD', 'set' .. name, value)
        call('HSET', 'hash' .. name, value, index)
        call('ZADD', 'zset' .. name, ({'inf', '-inf'})[index] or -index / 4, value)
        call('XADD', 'x' .. name, index .. '-' .. 1000 % index, 'f' .. index % 2, value, 'g', 1)
    end
    for index, value in ipairs(values) do
        call('SET', 'value' .. index, value)
        add('small', index, value)
    end
    for index, size in ipairs{63, 64, 122, 123, 125, 126, 300, 4095, 4096, 16377, 16378, 16379} do
        add('long', index, string.rep('x', size))
    end
    for index = 1, 600 do add('many', index, 'member' .. index) end
    call('XGROUP', 'CREATE', 'xempty', 'g', '$', 'MKSTREAM')
    call('XGROUP', 'CREATE', 'xmany', 'idle', '50')
    call('XGROUP', 'CREATE', 'xmany', 'g', '0')
    call('XREADGROUP', 'GROUP', 'g', 'ann', 'COUNT', 3, 'STREAMS', 'xmany', '>')
    call('XCLAIM', 'xmany', 'g', 'bob', 0, '2-0')
    call('XDEL', 'xmany', '1-0', '600-400')
    call('PEXPIREAT', 'listsmall', '5000000000123')
    call('SELECT', 3)
    call('SET', 'value', 'other')";

impl Pair {
    fn filled(server: &Server) -> Self {
        let mut pair = Self::new(server);
        let reply = pair.theirs(&[b"EVAL", FILL.as_bytes(), b"0"]);
        assert_eq!(reply, ParsedReply::Line("$-1".into()));
        // This sets the store's clock.
        pair.ask(&["PING".into()]);
        pair
    }

    fn theirs(&mut self, args: &[&[u8]]) -> ParsedReply {
        self.redis
            .get_mut()
            .write_all(&encode_request(args))
            .unwrap();
        ParsedReply::read(&mut self.redis)
    }

    fn keys(&mut self) -> Vec<Vec<u8>> {
        let ParsedReply::Many(_, keys) = self.theirs(&[b"KEYS", b"*"]) else {
            panic!("not an array");
        };
        keys.into_iter().map(bulk).collect()
    }

    fn assert_same(&mut self, line: &str) {
        let args: Vec<_> = line.split(' ').map(String::from).collect();
        let (mut ours, mut theirs) = self.ask(&args);
        for reply in [&mut ours, &mut theirs] {
            if let (ParsedReply::Many(_, fields), "xinfo") = (reply, &*args[0]) {
                // These describe the radix tree.
                fields.drain(2..6);
            }
        }
        let is_same = ours.is_same(&theirs, &args[0], self.skew_ms);
        assert!(is_same, "{line}\nours:  {ours:?}\nRedis: {theirs:?}");
    }

    fn assert_same_keys(&mut self) {
        self.assert_same("dbsize");
        for key in self.keys() {
            let reads: &[_] = match key[0] {
                b'l' => &["lrange # 0 -1"],
                b's' => &["smembers #"],
                b'h' => &["hgetall #"],
                b'z' => &["zrange # 0 -1 withscores"],
                b'x' => &["xinfo stream # full count 0", "xrevrange # + -"],
                _ => &["get #"],
            };
            for read in reads.iter().chain(&["pttl #"]) {
                self.assert_same(&read.replace('#', str::from_utf8(&key).unwrap()));
            }
        }
    }
}

fn bulk(reply: ParsedReply) -> Vec<u8> {
    match reply {
        ParsedReply::Bytes(bytes) => bytes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn redis_migrates_its_keys_to_the_store_and_restores_their_dumps() {
    let server = Server::start("migrate");
    let mut pair = Pair::filled(&server);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let keys = pair.keys();
    let password = "a-long-enough-password";
    let line = format!("MIGRATE 127.0.0.1 {port}  0 60000 COPY REPLACE AUTH {password} KEYS");
    let args = line.split(' ').map(str::as_bytes);
    let args: Vec<_> = args.chain(keys.iter().map(Vec::as_slice)).collect();
    pair.redis
        .get_mut()
        .write_all(&encode_request(&args))
        .unwrap();

    pair.rig.password = Some(Token::parse(password).unwrap());
    let mut socket = listener.accept().unwrap().0;
    let client = pair.rig.connect();
    let mut buffer = [0; 4096];
    let mut answered = 0;
    // Redis keeps the connection open. It sends `AUTH` and `SELECT` before the keys.
    while answered < 2 + keys.len() {
        let count = socket.read(&mut buffer).unwrap();
        assert!(count > 0, "Redis gave up");
        let replies = pair.rig.send(client, &buffer[..count]);
        answered += replies.iter().filter(|it| **it == b'\n').count();
        socket.write_all(&replies).unwrap();
    }
    let ok = ParsedReply::Line("+OK".into());
    assert_eq!(ParsedReply::read(&mut pair.redis), ok);
    pair.client = client;
    pair.assert_same_keys();

    pair.assert_same("persist listsmall");
    pair.theirs(&[b"CONFIG", b"SET", b"sanitize-dump-payload", b"yes"]);
    for key in &keys {
        let reply = pair.rig.send(client, &encode_request(&[b"DUMP", key]));
        let payload = bulk(ParsedReply::read(&mut &*reply));
        let restore = [b"RESTORE", &key[..], b"0", &payload, b"REPLACE"];
        assert_eq!(pair.theirs(&restore), ok);
        pair.rig.call(client, &[b"DEL", key]);
        assert_eq!(pair.rig.call(client, &restore), "+OK");
    }
    pair.assert_same_keys();
}

#[test]
fn the_file_from_redis_cli_is_restored() {
    let server = Server::start("rdb");
    let mut pair = Pair::filled(&server);
    for letter in b'a'..=b'd' {
        pair.theirs(&[b"RPUSH", b"larger-than-a-command", &vec![letter; 300_000]]);
    }
    pair.theirs(&[b"CONFIG", b"SET", b"repl-diskless-sync-delay", b"0"]);
    let mut command = Command::new("redis-cli");
    command.args(["-s", "socket", "--rdb", "-"]);
    let file = command.current_dir(&server.folder).output().unwrap().stdout;
    let reply = import(&mut pair.rig, &file);
    assert_eq!(reply, format!(":{}", pair.keys().len() + 1));
    pair.assert_same_keys();
    pair.assert_same("select 3");
    pair.assert_same_keys();
}

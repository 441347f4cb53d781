//! Differential test against a real Redis server, with random commands.

mod grammar;
mod rdb;
mod reply;

use super::Rig;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use reply::ParsedReply;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::string::String;
use std::time::{Instant, SystemTime};
use std::vec::Vec;

const COMMANDS: usize = 200;

/// A Redis server without persistence; killed on drop.
struct Server {
    process: Child,
    folder: PathBuf,
}

impl Server {
    fn start(name: &str) -> Self {
        let folder = std::env::temp_dir().join(std::format!("rayos-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let mut command = Command::new("redis-server");
        command.args([
            "--port",
            "0",
            "--unixsocket",
            "socket",
            "--save",
            "",
            "--dir",
        ]);
        let started = command
            .arg(&folder)
            .current_dir(&folder)
            .stdout(Stdio::piped())
            .spawn();
        let mut server = Self {
            process: started.expect("redis-server is not installed; run cargo xtask doctor"),
            folder,
        };
        let output = BufReader::new(server.process.stdout.take().unwrap());
        let is_ready = |line: String| line.contains("ready to accept connections");
        assert!(
            output.lines().map_while(Result::ok).any(is_ready),
            "redis-server does not start"
        );
        server
    }

    fn connect(&self) -> BufReader<UnixStream> {
        BufReader::new(UnixStream::connect(self.folder.join("socket")).unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// A connection to each of the two servers.
struct Pair {
    rig: Rig,
    client: u64,
    redis: BufReader<UnixStream>,
    /// The longest round trip to Redis, which bounds the difference between the two clocks.
    skew_ms: u64,
}

impl Pair {
    fn new(server: &Server) -> Self {
        let (rig, client) = Rig::connected();
        Self {
            rig,
            client,
            redis: server.connect(),
            skew_ms: 0,
        }
    }

    /// Sends a command to both servers, and returns the replies of RayOS and Redis.
    fn ask(&mut self, args: &[String]) -> (ParsedReply, ParsedReply) {
        let args: Vec<_> = args.iter().map(String::as_bytes).collect();
        let bytes = crate::resp::encode_request(&args);
        let sent = Instant::now();
        self.redis.get_mut().write_all(&bytes).unwrap();
        let theirs = ParsedReply::read(&mut self.redis);
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        self.skew_ms = self.skew_ms.max(sent.elapsed().as_millis() as u64);
        self.rig.now_ms = now.as_millis() as u64;
        let ours = self.rig.send(self.client, &bytes);
        (ParsedReply::read(&mut &*ours), theirs)
    }
}

fn compare(server: &Server, seed: u64) {
    let mut prng = Prng::new(seed);
    let mut pair = Pair::new(server);
    let protocol = if seed.is_multiple_of(2) { "2" } else { "3" };
    pair.ask(&["HELLO".into(), protocol.into()]);
    pair.ask(&["FLUSHALL".into()]);
    pair.ask(&["SCRIPT".into(), "FLUSH".into()]);
    pair.ask(&["FUNCTION".into(), "FLUSH".into()]);

    // The commands since `MULTI`, whose replies come with `EXEC`.
    let mut queued = Vec::<String>::new();
    let forms = if seed.is_multiple_of(5) {
        grammar::STREAM_FORMS
    } else {
        grammar::FORMS
    };
    let mut history = Vec::new();

    for _ in 0..COMMANDS {
        let mut args = grammar::command(forms, &mut prng, !queued.is_empty());
        let name = args[0].to_lowercase();
        if prng.one_in(8) && !["multi", "exec", "discard", "ping"].contains(&&*name) {
            args.splice(
                ..0,
                ["EVAL", "return redis.pcall(unpack(ARGV))", "0"].map(String::from),
            );
        }

        let (ours, theirs) = pair.ask(&args);
        history.push(args.join(" "));
        let is_same = match name.as_str() {
            "exec" => ours.is_same_list(&theirs, &queued, pair.skew_ms),
            name => ours.is_same(&theirs, name, pair.skew_ms),
        };
        assert!(
            is_same,
            "{}\nours:  {ours:?}\nRedis: {theirs:?}",
            history.join("\n")
        );

        match name.as_str() {
            "exec" | "discard" => queued.clear(),
            // `MULTI` replies at once; it is listed only to mark the open transaction.
            "multi" => queued = Vec::from(["multi".into()]),
            _ if !queued.is_empty() => queued.push(name),
            _ => {}
        }
    }
}

#[test]
fn redis_answers_the_same_for_any_seed() {
    let server = Server::start("redis");
    seeds(0..500).for_each(|seed| compare(&server, seed));
}

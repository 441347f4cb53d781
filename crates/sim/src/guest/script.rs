//! The programs of the simulated guest. `tests/images/script.sh` runs the same language in a real container.
//!
//! A script is one argument, with commands that are separated by semicolons:
//!
//! ```text
//! need db 80; open /data/1; listen 80 hello; repeat; append; sync; sleep 1; trap; sleep 3; append
//! ```

use super::docker_socket::request_text;
use super::{FILES_MAX, Record};
use rayos_init_protocol::{NO_SUCH_FILE, SERVE_NFS_OPTION};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(super) const PROGRAM: &str = "/script";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    /// `print WORD`
    Print(String),
    /// `sleep SECONDS`. A signal ends it early.
    Sleep(Duration),
    /// `use MEBIBYTES`: takes memory until the process has that much.
    Use(usize),
    /// `listen PORT WORD`: answers each line on that port with the word.
    Listen(u16, String),
    /// `whoami PORT`: answers each HTTP request or empty line on that port with a page such as "client=10.79.0.1".
    WhoAmI(u16),
    /// `need HOST PORT`: asks a listener and prints its word, or exits with 1.
    Need(String, u16),
    /// `docker METHOD PATH [BODY]`: sends a request to the Docker socket, and prints a line such as "status 201".
    Docker(String),
    /// `follow COUNT PATH`: gets the path on that many connections to the Docker socket, and keeps them open. Prints
    /// how many of them deliver data, as in "9 of 10 streams".
    Follow(usize, String),
    /// `open DIRECTORY/NUMBER`: reads a file, and prints a line such as "3 records".
    Open(String, u8),
    /// `append`: adds a record to each open file, or exits with 1 at a file of a read-only share.
    Append,
    /// `sync`: waits until the open files are durable.
    Sync,
    /// `repeat`: the following commands run again and again.
    Repeat,
    /// `trap`: the following commands run only on SIGTERM. Without it, a container's first process ignores that signal.
    Trap,
    /// `exit CODE`
    Exit(u8),
    /// Exports a directory as a shared path. It stands in for the NFS server, and scripts cannot use it.
    Export(String),
}

/// Returns the commands of a process with these arguments.
pub(super) fn parse(arguments: &[String]) -> Result<Vec<Command>, String> {
    match arguments {
        [program, script] if program == PROGRAM => {
            let texts = script.split(';');
            let parse = |text: &str| parse_command(text).ok_or(format!("invalid command {text:?}"));
            texts.map(parse).collect()
        }
        [option, directory] if option == SERVE_NFS_OPTION => {
            Ok(vec![Command::Export(directory.clone()), Command::Trap])
        }
        _ => Err(format!("exec: {arguments:?}: {NO_SUCH_FILE}")),
    }
}

fn parse_command(text: &str) -> Option<Command> {
    let words = Vec::from_iter(text.split_whitespace());
    Some(match words[..] {
        ["print", word] => Command::Print(word.into()),
        ["sleep", seconds] => Command::Sleep(Duration::from_secs_f64(seconds.parse().ok()?)),
        ["use", mebibytes] => Command::Use(mebibytes.parse().ok()?),
        ["listen", port, word] => Command::Listen(port.parse().ok()?, word.into()),
        ["whoami", port] => Command::WhoAmI(port.parse().ok()?),
        ["need", host, port] => Command::Need(host.into(), port.parse().ok()?),
        ["docker", method, path, ref body @ ..] => {
            Command::Docker(request_text(&format!("{method} {path}"), &body.join(" ")))
        }
        ["follow", count, path] => {
            let request = request_text(&format!("GET {path}"), "");
            Command::Follow(count.parse().ok()?, request)
        }
        ["open", path] => {
            let (directory, name) = path.rsplit_once('/')?;
            let number = name.parse().ok().filter(|it| (1..FILES_MAX).contains(it))?;
            Command::Open(directory.into(), number)
        }
        ["append"] => Command::Append,
        ["sync"] => Command::Sync,
        ["repeat"] => Command::Repeat,
        ["trap"] => Command::Trap,
        ["exit", code] => Command::Exit(code.parse().ok()?),
        _ => return None,
    })
}

/// What file 0 of a root disk holds, once an image has been unpacked onto the disk.
pub(super) const IMAGE_RECORD: Record = 0x696d_6167;

//! `kv`: the replicated data in the shell, as Redis clients see it.

use super::Database;
use crate::base::report::Report;
use crate::base::time::Duration;
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;

const KEY: Argument = required("KEY", Word::Text);
/// Longer than a disk is looked at, and than the node itself waits for a leader.
pub const PATIENCE: Duration = Duration::from_secs(16);

pub const ROWS: Rows = &[command(
    Group::Cluster,
    "kv",
    "read and change the replicated data",
    "",
    &[
        action("get", "show a value", &[KEY], ADMINISTER, change(get)),
        action(
            "set",
            "set a value",
            &[KEY, required("VALUE", Word::Text)],
            ADMINISTER,
            change(set),
        ),
        action("del", "delete a key", &[KEY], ADMINISTER, change(del)),
        action(
            "scan",
            "show keys, at most 1000 of them",
            &[optional("PATTERN", Word::Text)],
            ADMINISTER,
            change(scan),
        ),
    ],
)];

fn get(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    run(&[b"GET", word(call, 0)])
}

fn set(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    run(&[b"SET", word(call, 0), word(call, 1)])
}

fn del(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    run(&[b"DEL", word(call, 0)])
}

fn scan(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let pattern = call.text(0).unwrap_or("*");
    run(&[
        b"SCAN",
        b"0",
        b"MATCH",
        pattern.as_bytes(),
        b"COUNT",
        b"1000",
    ])
}

fn word<'a>(call: &Call<'a>, index: usize) -> &'a [u8] {
    call.text(index).unwrap_or_default().as_bytes()
}

/// Asks as a Redis client does, and shows the reply.
fn run(words: &[&[u8]]) -> Result<Then, Failure> {
    let request = request(words);
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        let reply = ask(&mut cx, request).await?;
        show(&reply, &mut |line| cx.say(format_args!("{line}")))
    }))
}

/// A command as Redis clients send it.
pub fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut request = alloc::format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend_from_slice(alloc::format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}

/// The reply to it, once the disk is ready.
pub async fn ask(cx: &mut Cx, request: Vec<u8>) -> Result<Vec<u8>, Failure> {
    cx.until(|around| !around.get::<Storage>().is_preparing())
        .await;
    let answer = cx.ask(|around, reply| {
        let cause = around.spans.at_work();
        around.get_mut::<Database>().ask(request, cause, reply)
    });
    answer.await
}

/// Shows a reply as lines: one for each value in it.
fn show(reply: &[u8], say: &mut dyn FnMut(&str)) -> Result<(), Failure> {
    let text = String::from_utf8_lossy(reply);
    // `SCAN` begins with where to go on.
    let values = text.strip_prefix("*2\r\n$1\r\n0\r\n").unwrap_or(&text);
    let mut lines = values.split("\r\n").filter(|line| !line.is_empty());
    while let Some(line) = lines.next() {
        let (kind, rest) = line.split_at(1);
        match kind {
            "-" => return Err(Failure::new(format_args!("{rest}"))),
            "$" if rest == "-1" => return Err(NO_KEY.into()),
            "$" => say(lines.next().unwrap_or_default()),
            ":" if rest == "0" => return Err(NO_KEY.into()),
            ":" => say("deleted"),
            "*" => {}
            _ => say(rest),
        }
    }
    Ok(())
}

pub const NO_KEY: &str = "there is no such key";

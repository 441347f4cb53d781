//! `kv`: the replicated data in the shell, as Redis clients see it.

use super::Database;
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::time::Duration;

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
fn show(mut reply: &[u8], say: &mut dyn FnMut(&str)) -> Result<(), Failure> {
    // Only `SCAN` returns an array, and its first string is the cursor.
    let mut is_cursor = reply.starts_with(b"*");
    while let Some(end) = reply.iter().position(|it| *it == b'\n')
        && let Some([kind, rest @ .., b'\r', _]) = reply.split_off(..=end)
    {
        match (kind, &*String::from_utf8_lossy(rest)) {
            (b'-', error) => return Err(error.into()),
            (b'$', "-1") | (b':', "0") => return Err(NO_KEY.into()),
            (b'$', length) => {
                let value = length
                    .parse()
                    .ok()
                    .and_then(|it: usize| reply.split_off(..it));
                let (value, _) = value.zip(reply.split_off(..2)).ok_or("malformed reply")?;
                if !core::mem::take(&mut is_cursor) {
                    say(&String::from_utf8_lossy(value));
                }
            }
            (b':', _) => say("deleted"),
            (b'*', _) => {}
            (_, status) => say(status),
        }
    }
    Ok(())
}

pub const NO_KEY: &str = "there is no such key";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_may_contain_line_ends_and_a_cursor_is_not_a_key() {
        for (reply, expected) in [
            ("$5\r\na\r\né\r\n", &["a\r\né"][..]),
            ("*2\r\n$2\r\n17\r\n*2\r\n$0\r\n\r\n$1\r\nb\r\n", &["", "b"]),
        ] {
            let mut lines = Vec::new();
            show(reply.as_bytes(), &mut |it| lines.push(String::from(it))).unwrap();
            assert_eq!(lines, expected);
        }
    }
}

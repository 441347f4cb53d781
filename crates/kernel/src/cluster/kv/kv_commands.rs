//! The `kv` command: shell access to the keys that Redis clients see.

use super::{Database, Lookup};
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_redis::resp::{RespValue, encode_request};

const KEY: Argument = required("KEY", ArgumentKind::Text);
/// The timeout of a `kv` command. It exceeds both the time to probe a disk and the node's wait for a leader.
pub(super) const TIMEOUT: Duration = Duration::from_secs(16);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "kv",
    "read and change the replicated data",
    "",
    actions! {
        "get" [KEY] "show a value", ADMINISTER, mutating(|call, _, _| run(&[b"GET", arg(call, 0)]));
        "set" [KEY, required("VALUE", ArgumentKind::Text)] "set a value",
            ADMINISTER, mutating(|call, _, _| run(&[b"SET", arg(call, 0), arg(call, 1)]));
        "delete" [KEY] "delete a key", ADMINISTER, mutating(|call, _, _| run(&[b"DEL", arg(call, 0)]));
        "list" [optional("PATTERN", ArgumentKind::Text)] "show keys, at most 1000 of them", ADMINISTER, mutating(scan);
    },
).with_examples(&["kv set greeting hello", "kv get greeting", "kv list greet*", "kv delete greeting"])];

fn scan(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let pattern = call.text(0).unwrap_or("*").as_bytes();
    run(&[b"SCAN", b"0", b"MATCH", pattern, b"COUNT", b"1000"])
}

fn arg<'a>(call: &Call<'a>, index: usize) -> &'a [u8] {
    call.text(index).unwrap_or_default().as_bytes()
}

/// Executes a Redis command and prints the reply.
fn run(args: &[&[u8]]) -> CommandResult {
    let request = encode_request(args);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let reply = execute(&mut cx, request).await?;
        show(&reply, &mut |line| cx.print_line(format_args!("{line}")))
    }))
}

/// Executes `request` once the disk is ready, and returns the reply.
pub(super) async fn execute(cx: &mut TaskContext, request: Vec<u8>) -> Result<RespValue, Failure> {
    cx.wait_until(|kernel| !kernel.get::<Storage>().is_preparing())
        .await;
    let answer = cx.request(|kernel, reply| {
        let cause = kernel.spans.current_context();
        let user = kernel.user_commands.current_user().map(String::from);
        kernel
            .get_mut::<Database>()
            .execute_for(user, request, cause, reply)
    });
    match RespValue::decode(&answer.await?).ok_or("malformed reply")? {
        RespValue::Error { code, message } if code == "LOADING" => {
            Err(Failure::unavailable(format_args!("{code} {message}")))
        }
        reply => Ok(reply),
    }
}

/// Prints one line for each value in `reply`.
fn show(reply: &RespValue, print: &mut dyn FnMut(&str)) -> Result<(), Failure> {
    match reply {
        RespValue::Error { code, message } => return Err(format_args!("{code} {message}").into()),
        RespValue::Null | RespValue::Integer(0) => return Err(NO_KEY.into()),
        RespValue::Integer(_) => print("deleted"),
        RespValue::Status(status) => print(status),
        RespValue::Bulk(value) => print(&String::from_utf8_lossy(value)),
        // Only `SCAN` returns an array.
        RespValue::Array(page) => {
            if let [_cursor, RespValue::Array(keys)] = &page[..] {
                keys.iter().try_for_each(|key| show(key, print))?;
            }
        }
    }
    Ok(())
}

pub(super) const NO_KEY: &str = "there is no such key";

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
            let reply = RespValue::decode(reply.as_bytes()).unwrap();
            show(&reply, &mut |it| lines.push(String::from(it))).unwrap();
            assert_eq!(lines, expected);
        }
    }
}

//! Whether a client may use the command that a request names.

use super::{Node, Session, connection, subscriptions};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::Arguments;
use crate::commands::{self, Command};
use crate::resp::{Protocol, Request};
use alloc::string::String;

impl Session {
    /// The command that a request names, if this client may use it now.
    pub(super) fn check(
        &self,
        request: &Request,
        node: &Node<'_>,
    ) -> Result<&'static Command, String> {
        if request.is_too_long {
            return Err(alloc::format!(
                "ERR the command is too long; at most {} bytes are possible, less when clients hold much memory",
                STORE_COMMAND_BYTES_MAX
            ));
        }
        let words = request.words();
        let command = commands::find(words.at(0)).ok_or_else(|| unknown(words))?;
        if node.password.is_some() && !self.is_authenticated && !connection::is_open(command) {
            return Err("NOAUTH Authentication required.".into());
        }
        // A client could otherwise interrupt an operator's restore.
        if self.peer.is_some() && command.name.starts_with("rayos.") {
            return Err("NOPERM this command is not available to clients".into());
        }
        command
            .check(words.len())
            .map_err(|refusal| alloc::format!("{refusal}"))?;
        if self.protocol == Protocol::Resp2
            && !self.subscriptions.is_empty()
            && !subscriptions::is_allowed(command)
        {
            return Err(alloc::format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name
            ));
        }
        Ok(command)
    }
}

/// Web pages can make a browser send requests here, whose contents would be commands.
pub fn is_http(words: Arguments<'_>) -> bool {
    let first = words.at(0);
    [&b"POST"[..], b"HOST:"]
        .iter()
        .any(|it| first.eq_ignore_ascii_case(it))
}

fn unknown(words: Arguments<'_>) -> String {
    /// What Redis repeats of a command that it does not know.
    const SHOWN_MAX: usize = 128;
    let shown = |word: &[u8]| {
        let word = &word[..word.len().min(SHOWN_MAX)];
        String::from_utf8_lossy(word).replace(['\r', '\n'], " ")
    };
    let mut text = alloc::format!(
        "ERR unknown command '{}', with args beginning with: ",
        shown(words.at(0))
    );
    let start = text.len();
    for word in words.after(1) {
        if text.len() - start >= SHOWN_MAX {
            break;
        }
        text += &alloc::format!("'{}' ", shown(word));
    }
    text
}

//! Command lookup and permission checks.

use super::{RedisSession, SessionContext, connection, subscriptions};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::Arguments;
use crate::commands::{self, RedisCommand};
use crate::resp::{RespRequest, RespVersion};
use alloc::string::String;

impl RedisSession {
    /// Looks up the request's command, and checks that this client may use it now.
    pub(super) fn check(
        &self,
        request: &RespRequest,
        node: &SessionContext<'_>,
    ) -> Result<&'static RedisCommand, String> {
        if request.is_too_long {
            return Err(alloc::format!(
                "ERR the command is too long; at most {} bytes are possible, less when clients hold much memory",
                STORE_COMMAND_BYTES_MAX
            ));
        }
        let args = request.args();
        let command = commands::find(args.at(0)).ok_or_else(|| unknown(args))?;
        if node.password.is_some()
            && !self.is_authenticated
            && !connection::is_allowed_before_auth(command)
        {
            return Err("NOAUTH Authentication required.".into());
        }
        // A client could otherwise interrupt an operator's restore.
        if self.peer.is_some() && command.name.starts_with("rayos.") {
            return Err("NOPERM this command is not available to clients".into());
        }
        command
            .check_arity(args.len())
            .map_err(|error| alloc::format!("{error}"))?;
        if self.protocol == RespVersion::Resp2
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

/// Detects HTTP. A web page could make a browser send a request here whose body would run as commands.
pub(crate) fn is_http(args: Arguments<'_>) -> bool {
    let first = args.at(0);
    [&b"POST"[..], b"HOST:"]
        .iter()
        .any(|it| first.eq_ignore_ascii_case(it))
}

fn unknown(args: Arguments<'_>) -> String {
    /// Bytes of an unknown command that Redis echoes in its error.
    const SHOWN_MAX: usize = 128;
    let shown = |arg: &[u8]| {
        let arg = &arg[..arg.len().min(SHOWN_MAX)];
        String::from_utf8_lossy(arg).replace(['\r', '\n'], " ")
    };
    let mut text = alloc::format!(
        "ERR unknown command '{}', with args beginning with: ",
        shown(args.at(0))
    );
    let start = text.len();
    for arg in args.after(1) {
        if text.len() - start >= SHOWN_MAX {
            break;
        }
        text += &alloc::format!("'{}' ", shown(arg));
    }
    text
}

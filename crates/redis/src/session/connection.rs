//! Commands about the connection itself.

use super::describe;
use super::{Node, Phase, Session};
use crate::STORE_DATABASES;
use crate::arguments::Arguments;
use crate::clients::Clients;
use crate::commands::{Command, talk};
use crate::number::integer;
use crate::refusal::Refusal;
use crate::resp::Protocol;
use alloc::format;
use alloc::string::String;

pub const ROWS: &[Command] = &[
    talk("auth", -2, auth),
    talk("hello", -1, hello),
    talk("ping", -1, ping),
    talk("echo", 2, |session, words, _, _| {
        session.reply().bulk(words.at(1));
        Ok(())
    }),
    talk("select", 2, select),
    talk("quit", -1, |session, _, _, _| {
        session.reply().ok();
        session.phase = Phase::Closing;
        Ok(())
    }),
    talk("reset", 1, reset),
    talk("client", -2, client).note("`ID`, `GETNAME`, `SETNAME`, `SETINFO`, `INFO`, `LIST` of this connection, `NO-EVICT`, `NO-TOUCH`"),
    talk("command", -1, describe::command),
    talk("config", -2, describe::config).note("only `GET`, of a few settings"),
    talk("info", -1, describe::info),
    talk("time", 1, time),
    talk("wait", 3, |session, words, node, _| {
        integer(words.at(1)).and(integer(words.at(2)))?;
        session.reply().integer(node.replicas.into());
        Ok(())
    })
    .note("returns at once: what was answered is on the disks of a majority of the nodes"),
    talk("role", 1, |session, _, _, _| {
        let mut reply = session.reply();
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(0);
        reply.array(0);
        Ok(())
    })
    .note("every node is a master, because every node accepts writes"),
    talk("eval", -3, no_scripts).note(NO_SCRIPTS),
    talk("evalsha", -3, no_scripts).note(NO_SCRIPTS),
    talk("eval_ro", -3, no_scripts).note(NO_SCRIPTS),
    talk("evalsha_ro", -3, no_scripts).note(NO_SCRIPTS),
    talk("script", -2, no_scripts).note(NO_SCRIPTS),
    talk("fcall", -3, no_scripts).note(NO_SCRIPTS),
    talk("function", -2, no_scripts).note(NO_SCRIPTS),
];

const NO_SCRIPTS: &str = "refused: there are no scripts";

/// Whether a client may use it before `AUTH`.
pub fn is_open(command: &Command) -> bool {
    ["auth", "hello", "quit", "reset"].contains(&command.name)
}

fn no_scripts(
    _: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    Err(Refusal::Other(
        "ERR scripts are not supported; use MULTI with WATCH, or SET with NX and PX for a lock",
    ))
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

impl Session {
    /// Does it show a password from an address that has sent too many wrong ones, and has to wait?
    pub(super) fn is_slowed(
        &mut self,
        command: &Command,
        node: &Node<'_>,
        clients: &Clients,
    ) -> bool {
        let shows_password = ["auth", "hello"].contains(&command.name);
        let peer = self.peer.filter(|_| shows_password);
        let next_try = peer.and_then(|peer| clients.offenders.next_try(peer.ip(), node.now));
        self.slowed_until = next_try;
        next_try.is_some()
    }

    fn log_in(
        &mut self,
        user: &[u8],
        password: &[u8],
        node: &Node<'_>,
        clients: &mut Clients,
    ) -> Result<(), Refusal> {
        let is_right = node.password.is_none_or(|expected| expected.is(password));
        let peer = self.peer.map(|peer| peer.ip());
        if !is_right || user != b"default" {
            if let Some(peer) = peer {
                clients
                    .offenders
                    .report_wrong(peer, node.now, &[user, password]);
            }
            if peer.is_some_and(|peer| clients.offenders.on_wrong(peer, node.now)) {
                // Others from there get their turn.
                self.phase = Phase::Closing;
            }
            return Err(Refusal::Other(
                "WRONGPASS invalid username-password pair or user is disabled.",
            ));
        }
        if let Some(peer) = peer.filter(|_| node.password.is_some()) {
            clients.offenders.report_right(peer, node.now);
        }
        self.is_authenticated = true;
        Ok(())
    }
}

fn auth(
    session: &mut Session,
    words: Arguments<'_>,
    node: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    let (user, password) = match words.len() {
        2 => (&b"default"[..], words.at(1)),
        3 => (words.at(1), words.at(2)),
        _ => return Err(Refusal::Syntax),
    };
    if node.password.is_none() && words.len() == 2 {
        return Err(Refusal::Other(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        ));
    }
    session.log_in(user, password, node, clients)?;
    session.reply().ok();
    Ok(())
}

fn hello(
    session: &mut Session,
    words: Arguments<'_>,
    node: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    let mut options = words.after(1);
    let protocol = match options.next().map(integer) {
        None => session.protocol,
        Some(Ok(2)) => Protocol::Resp2,
        Some(Ok(3)) => Protocol::Resp3,
        Some(Ok(_)) => return Err(Refusal::Other("NOPROTO unsupported protocol version")),
        Some(Err(_)) => {
            return Err(Refusal::Other(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };
    let mut name = None;
    while let Some(option) = options.next() {
        if is(option, "auth") && options.len() >= 2 {
            let (user, password) = (options.at(0), options.at(1));
            options = options.after(2);
            session.log_in(user, password, node, clients)?;
        } else if is(option, "setname") && options.len() >= 1 {
            name = options.next();
        } else {
            return Err(Refusal::Other("ERR Syntax error in HELLO option"));
        }
    }
    if node.password.is_some() && !session.is_authenticated {
        return Err(Refusal::Other(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        set_name(session, name)?;
    }
    session.protocol = protocol;
    let id = session.id as i64;
    let mut reply = session.reply();
    reply.map(7);
    for (field, value) in [("server", "redis"), ("version", describe::VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", "standalone"), ("role", "master")] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
    Ok(())
}

fn ping(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    if words.len() > 2 {
        return Err(Refusal::Arity("ping"));
    }
    let is_listening = session.protocol == Protocol::Resp2 && !session.subscriptions.is_empty();
    let mut reply = session.reply();
    if is_listening {
        reply.array(2);
        reply.bulk(b"pong");
        reply.bulk(words.at(1));
    } else if words.len() == 2 {
        reply.bulk(words.at(1));
    } else {
        reply.status("PONG");
    }
    Ok(())
}

fn select(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    let number = integer(words.at(1)).map_err(|_| Refusal::Other("ERR invalid DB index"))?;
    let database = u8::try_from(number).ok();
    session.database = database
        .filter(|database| usize::from(*database) < STORE_DATABASES)
        .ok_or(Refusal::Other("ERR DB index is out of range"))?;
    session.reply().ok();
    Ok(())
}

fn reset(
    session: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    session.unsubscribe_all(clients);
    session.transaction = None;
    session.unwatch();
    session.database = 0;
    session.protocol = Protocol::Resp2;
    session.name = Default::default();
    session.is_authenticated = false;
    session.reply().status("RESET");
    Ok(())
}

fn time(
    session: &mut Session,
    _: Arguments<'_>,
    node: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    let mut reply = session.reply();
    reply.array(2);
    reply.bulk_text(&(node.now_ms / 1000));
    reply.bulk_text(&(node.now_ms % 1000 * 1000));
    Ok(())
}

fn set_name(session: &mut Session, name: &[u8]) -> Result<(), Refusal> {
    if name.len() > 512 {
        return Err(Refusal::Other("ERR client names have at most 512 bytes"));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Refusal::Other(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    session.name = name.into();
    Ok(())
}

fn client(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    let (action, id) = (words.at(1), session.id);
    if is(action, "id") {
        session.reply().integer(id as i64);
    } else if is(action, "getname") {
        let name = core::mem::take(&mut session.name);
        session
            .reply()
            .bulk_or_null(Some(&*name).filter(|name| !name.is_empty()));
        session.name = name;
    } else if is(action, "setname") && words.len() == 3 {
        set_name(session, words.at(2))?;
        session.reply().ok();
    } else if ["setinfo", "no-evict", "no-touch"]
        .iter()
        .any(|known| is(action, known))
    {
        session.reply().ok();
    } else if is(action, "info") || is(action, "list") {
        let text = list_entry(session);
        session.reply().bulk(text.as_bytes());
    } else {
        return Err(Refusal::Other(
            "ERR unknown subcommand or wrong number of arguments. Try CLIENT SETNAME.",
        ));
    }
    Ok(())
}

/// This client as `CLIENT LIST` shows it.
fn list_entry(session: &Session) -> String {
    let peer = session
        .peer
        .map_or("unknown:0".into(), |peer| format!("{peer}"));
    let protocol = if session.protocol == Protocol::Resp3 {
        3
    } else {
        2
    };
    format!(
        "id={} addr={peer} name={} db={} sub={} resp={protocol}\n",
        session.id,
        String::from_utf8_lossy(&session.name),
        session.database,
        session.subscriptions.len()
    )
}

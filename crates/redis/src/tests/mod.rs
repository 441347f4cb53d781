//! Tests of the store as a whole.

use crate::clients::{ClientId, RedisClients};
use crate::entry::{EntryStamp, write_stamp};
use crate::session::{RedisSession, SessionAction};
use crate::state::StoreState;
use rayos_base::token::Token;
use std::collections::BTreeMap;
use std::string::{String, ToString};
use std::vec::Vec;

/// A cluster of one node: every entry is committed at once.
#[derive(Default)]
pub(crate) struct Rig {
    pub state: StoreState,
    pub clients: RedisClients,
    pub sessions: BTreeMap<ClientId, RedisSession>,
    /// All entries, as another node would get them.
    pub log: Vec<Vec<u8>>,
    pub now_ms: u64,
    pub quota: u64,
    pub password: Option<Token>,
    /// How often scripts have paused.
    pub pauses: usize,
    next: ClientId,
}

/// Builds a `SessionContext`. A method would borrow the whole rig, but callers also need to borrow its sessions and
/// clients.
macro_rules! node {
    ($rig:expr) => {
        &$crate::session::SessionContext {
            state: &$rig.state,
            now: rayos_base::time::Instant::from_nanos($rig.now_ms * 1_000_000),
            now_ms: $rig.now_ms,
            password: $rig.password.as_ref(),
            number: 1,
            port: 6379,
            replicas: 2,
            quota: $rig.quota,
        }
    };
}

// These modules use the macro, so they must be declared after it.
mod acl;
mod backups;
mod blocking;
mod book;
mod buffers;
mod eviction;
mod hostile;
mod interop;
mod keyspace;
mod prefixes;
mod rdb;
mod replicas;
mod requests;
mod scripts;
mod server;
mod sessions;
mod snapshots;
mod streams;
mod types;

impl Rig {
    pub(crate) fn new() -> Self {
        Self {
            now_ms: 1_700_000_000_000,
            quota: 64 << 20,
            ..Self::default()
        }
    }

    pub(crate) fn connected() -> (Self, ClientId) {
        let mut rig = Self::new();
        let client = rig.connect();
        (rig, client)
    }

    pub(crate) fn connect(&mut self) -> ClientId {
        self.next += 1;
        let session = RedisSession::new(self.next, &mut self.clients);
        self.sessions.insert(self.next, session);
        self.next
    }

    pub(crate) fn disconnect(&mut self, client: ClientId) {
        let session = self.sessions.remove(&client).unwrap();
        session.close(&mut self.clients);
    }

    /// Sends one command, and returns its reply as `ask` does.
    pub(crate) fn call(&mut self, client: ClientId, args: &[&[u8]]) -> String {
        readable(&self.send(client, &crate::resp::encode_request(args)))
    }

    #[track_caller]
    pub(crate) fn expect_prefix(&mut self, client: ClientId, line: &str, prefix: &str) {
        let reply = self.ask(client, line);
        assert!(reply.starts_with(prefix), "{reply}");
    }

    /// Feeds `bytes` to a session, and returns all its output.
    pub(crate) fn send(&mut self, client: ClientId, mut bytes: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        loop {
            let session = self.sessions.get_mut(&client).unwrap();
            let taken = session.step(bytes, node!(self), &mut self.clients);
            bytes = &bytes[taken..];
            let is_busy = self.serve(client);
            let fetched = self.fetch(client);
            if taken == 0 && !is_busy && fetched.is_empty() {
                return output;
            }
            output.extend_from_slice(&fetched);
        }
    }

    /// Performs a session's pending action. Returns whether there was one.
    fn serve(&mut self, client: ClientId) -> bool {
        let seed = self.log.len() as u64;
        let session = self.sessions.get_mut(&client).unwrap();
        match session.take_action() {
            None => return false,
            Some(SessionAction::Read) => session.serve_reads(node!(self), seed, &mut self.clients),
            Some(SessionAction::Write(entry)) => {
                let mut entry = entry.to_vec();
                let now = EntryStamp {
                    now_ms: self.now_ms,
                    seed,
                    quota: self.quota,
                };
                write_stamp(&mut entry, now).unwrap();

                self.clients.pauses_scripts = true;
                let mut executed = self
                    .state
                    .apply(&entry, &mut self.clients, Some(session.reply_buffer()))
                    .unwrap();
                while self.state.is_paused() {
                    self.pauses += 1;
                    if let Some((outcome, replies)) = self.state.resume(&mut self.clients) {
                        session.reply_buffer().extend(replies);
                        executed = outcome;
                    }
                }

                session.on_executed(executed, node!(self), &mut self.clients);
                self.log.push(entry);
                self.deliver();
            }
        }
        true
    }

    fn deliver(&mut self) {
        let mut notified = Vec::new();
        self.clients.deliver_events(&mut |client, event| {
            self.sessions.get_mut(&client).unwrap().on_event(event);
            notified.push(client);
        });
        for client in notified {
            self.wake(client);
        }
    }

    /// Steps a session without new input.
    pub(crate) fn wake(&mut self, client: ClientId) {
        let session = self.sessions.get_mut(&client).unwrap();
        session.step(b"", node!(self), &mut self.clients);
        while self.serve(client) {}
    }

    pub(crate) fn fetch(&mut self, client: ClientId) -> Vec<u8> {
        let session = self.sessions.get_mut(&client).unwrap();
        let output = session.output().to_vec();
        session.on_sent(output.len());
        output
    }

    /// Sends a line and returns the reply, with its line endings replaced by spaces.
    pub(crate) fn ask(&mut self, client: ClientId, line: &str) -> String {
        readable(&self.send(client, &[line.as_bytes(), b"\r\n"].concat()))
    }
}

pub(crate) fn readable(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply).replace("\r\n", " ");
    text.trim_end().to_string()
}

//! Submits one mail (RFC 5321) with TLS (RFC 3207) and a login (RFC 4954).
//!
//! Invariants: only EHLO and STARTTLS are sent without TLS, and nothing that came without TLS counts afterwards.

use crate::error::{DeliveryError, DeliveryResult};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use core::net::IpAddr;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

/// For all lines of a reply together.
const REPLY_BYTES_MAX: usize = 4096;
const NOT_SMTP: &str = "the server's answer is not valid SMTP";

pub struct Mail {
    pub(crate) client: IpAddr,
    pub(crate) has_implicit_tls: bool,
    /// Empty for a relay without login.
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) from: String,
    pub(crate) to: Vec<String>,
    pub(crate) message: String,
}

/// What the next reply answers.
#[derive(Clone, Copy)]
enum SmtpPhase {
    Greeting,
    Hello,
    StartTls,
    AuthLogin,
    User,
    Password,
    /// MAIL, or RCPT for so many recipients.
    Envelope(usize),
    Data,
    Message,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SmtpEvent {
    /// The handshake must precede any further output.
    StartTls,
    Delivered,
}

/// The protocol without its connection.
pub struct SmtpSession {
    mail: Mail,
    phase: SmtpPhase,
    has_tls: bool,
    /// The current line, and the text of the earlier lines of its reply.
    line: Vec<u8>,
    reply: Vec<u8>,
    /// One for each recipient that the server has refused.
    refusals: Vec<DeliveryError>,
    pub output: Vec<u8>,
}

impl SmtpSession {
    pub fn new(mail: Mail) -> Self {
        Self {
            has_tls: mail.has_implicit_tls,
            mail,
            phase: SmtpPhase::Greeting,
            line: Vec::new(),
            reply: Vec::new(),
            refusals: Vec::new(),
            output: Vec::new(),
        }
    }

    pub fn receive(&mut self, bytes: &[u8]) -> Result<Option<SmtpEvent>, DeliveryError> {
        for (index, &byte) in bytes.iter().enumerate() {
            let Some(code) = self.on_byte(byte)? else {
                continue;
            };
            // An attacker may append replies to that to STARTTLS (CVE-2011-0411).
            let is_unasked = index + 1 < bytes.len() || !self.output.is_empty();
            let event = self.on_reply(code)?;
            if is_unasked && event != Some(SmtpEvent::Delivered) {
                return Err(DeliveryError::temporary(NOT_SMTP));
            }
            return Ok(event);
        }
        Ok(None)
    }

    /// Returns the code of a reply that ends with this byte.
    fn on_byte(&mut self, byte: u8) -> Result<Option<u16>, DeliveryError> {
        let malformed = || DeliveryError::temporary(NOT_SMTP);
        if self.line.len() + self.reply.len() >= REPLY_BYTES_MAX {
            return Err(malformed());
        }
        if byte != b'\n' {
            self.line.push(byte);
            return Ok(None);
        }
        let line = core::mem::take(&mut self.line);
        let (digits, rest) = line.split_at_checked(3).ok_or_else(malformed)?;
        let code: u16 = String::from_utf8_lossy(digits)
            .parse()
            .map_err(|_| malformed())?;
        self.reply
            .extend_from_slice(rest.get(1..).unwrap_or_default());
        self.reply.push(b'\n');
        let is_last = !rest.starts_with(b"-");
        Ok(is_last.then_some(code))
    }

    fn on_reply(&mut self, code: u16) -> Result<Option<SmtpEvent>, DeliveryError> {
        let reply = core::mem::take(&mut self.reply);
        match (self.phase, code) {
            (SmtpPhase::Greeting, 220) => self.send_hello(),
            (SmtpPhase::Hello, 250) => self.on_extensions(&String::from_utf8_lossy(&reply))?,
            (SmtpPhase::StartTls, 220) => {
                self.has_tls = true;
                self.send_hello();
                return Ok(Some(SmtpEvent::StartTls));
            }
            (SmtpPhase::AuthLogin, 334) => self.send(SmtpPhase::User, &base64(&self.mail.user)),
            (SmtpPhase::User, 334) => self.send(SmtpPhase::Password, &base64(&self.mail.password)),
            (SmtpPhase::Password, 235) => self.send_sender(),
            (SmtpPhase::Envelope(count), 250 | 251) => self.send_recipient(count),
            (SmtpPhase::Envelope(count @ 1..), 400..) => {
                let mut error = DeliveryError::of_reply(code, code < 500, &reply);
                if self.refusals.len() + 1 == self.mail.to.len() {
                    return Err(error);
                }
                error.reason = format!("for recipient {count}, {}", error.reason);
                error.is_partial = true;
                self.refusals.push(error);
                self.send_recipient(count);
            }
            (SmtpPhase::Data, 354) => self.send_message(),
            (SmtpPhase::Message, 250) => {
                self.send(SmtpPhase::Message, "QUIT");
                return Ok(Some(SmtpEvent::Delivered));
            }
            _ => return Err(DeliveryError::of_reply(code, code < 500, &reply)),
        }
        Ok(None)
    }

    fn on_extensions(&mut self, reply: &str) -> DeliveryResult {
        let reply = reply.to_ascii_uppercase();
        let offers = |extension: &str, word: &str| {
            let lines = reply.lines().skip(1).filter(|it| it.starts_with(extension));
            lines
                .flat_map(|it| it.split([' ', '=']))
                .any(|it| it == word)
        };
        if !self.has_tls {
            if !offers("STARTTLS", "STARTTLS") {
                return Err(DeliveryError::refusal("the server does not offer STARTTLS"));
            }
            self.send(SmtpPhase::StartTls, "STARTTLS");
        } else if self.mail.user.is_empty() {
            self.send_sender();
        } else if offers("AUTH", "PLAIN") {
            let login = base64(&format!("\0{}\0{}", self.mail.user, self.mail.password));
            self.send(SmtpPhase::Password, &format!("AUTH PLAIN {login}"));
        } else if offers("AUTH", "LOGIN") {
            self.send(SmtpPhase::AuthLogin, "AUTH LOGIN");
        } else {
            return Err(DeliveryError::refusal(
                "the server offers neither AUTH PLAIN nor AUTH LOGIN",
            ));
        }
        Ok(())
    }

    fn send_hello(&mut self) {
        let client = self.mail.client;
        let tag = if client.is_ipv6() { "IPv6:" } else { "" };
        self.send(SmtpPhase::Hello, &format!("EHLO [{tag}{client}]"));
    }

    fn send_sender(&mut self) {
        let command = format!("MAIL FROM:<{}>", self.mail.from);
        self.send(SmtpPhase::Envelope(0), &command);
    }

    fn send_recipient(&mut self, index: usize) {
        match self.mail.to.get(index).cloned() {
            Some(to) => self.send(SmtpPhase::Envelope(index + 1), &format!("RCPT TO:<{to}>")),
            None => self.send(SmtpPhase::Data, "DATA"),
        }
    }

    fn send_message(&mut self) {
        for line in core::mem::take(&mut self.mail.message).lines() {
            if line.starts_with('.') {
                self.output.push(b'.');
            }
            self.send(SmtpPhase::Message, line);
        }
        self.send(SmtpPhase::Message, ".");
    }

    fn send(&mut self, next: SmtpPhase, line: &str) {
        self.phase = next;
        self.output.extend_from_slice(line.as_bytes());
        self.output.extend_from_slice(b"\r\n");
    }
}

fn base64(text: &str) -> String {
    Base64::encode_string(text.as_bytes())
}

/// A session and its connection. The caller limits its time.
pub struct SmtpClient {
    session: SmtpSession,
    server: Endpoint,
    /// The name or address for which the server must have a certificate.
    host: String,
    stream: Option<StreamId>,
}

impl SmtpClient {
    pub fn new(mail: Mail, server: Endpoint, host: String) -> Self {
        Self {
            session: SmtpSession::new(mail),
            server,
            host,
            stream: None,
        }
    }

    /// Returns whether the server has accepted the mail.
    pub fn step(&mut self, streams: &mut dyn Streams) -> Result<bool, DeliveryError> {
        let id = match self.stream {
            Some(id) => id,
            None => self.connect(streams)?,
        };

        let mut is_delivered = false;
        while !is_delivered && !streams.readable(id).is_empty() {
            let bytes = streams.readable(id);
            let count = bytes.len();
            let event = self.session.receive(bytes)?;
            streams.consume(id, count);
            match event {
                Some(SmtpEvent::StartTls) => self.start_tls(id, streams)?,
                Some(SmtpEvent::Delivered) => is_delivered = true,
                None => {}
            }
        }

        match streams.state(id) {
            StreamState::Open if !self.session.output.is_empty() => {
                let count = streams.write(id, &self.session.output);
                self.session.output.drain(..count);
            }
            StreamState::Ended | StreamState::Closed if !is_delivered => {
                let reason = streams
                    .failure(id)
                    .unwrap_or("the server closed the connection");
                return Err(DeliveryError::temporary(reason));
            }
            _ => {}
        }

        if is_delivered && let Some(refusal) = self.session.refusals.pop() {
            return Err(refusal);
        }
        Ok(is_delivered)
    }

    pub fn close(&mut self, streams: &mut dyn Streams) {
        if let Some(id) = self.stream.take() {
            streams.release(id);
        }
    }

    fn connect(&mut self, streams: &mut dyn Streams) -> Result<StreamId, DeliveryError> {
        let id = streams.connect(self.server).map_err(|error| match error {
            ConnectError::Full => DeliveryError::temporary("all connections are in use"),
            ConnectError::Unreachable => DeliveryError::temporary("network is unreachable"),
        })?;
        self.stream = Some(id);
        if self.session.has_tls {
            self.start_tls(id, streams)?;
        }
        Ok(id)
    }

    fn start_tls(&self, id: StreamId, streams: &mut dyn Streams) -> DeliveryResult {
        let started = streams.start_tls(id, &self.host);
        started.map_err(|_| DeliveryError::temporary("could not start TLS"))
    }
}

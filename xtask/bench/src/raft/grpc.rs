//! A minimal gRPC client (HTTP/2, RFC 9113) that puts keys into etcd, one request at a time.
//!
//! gRPC is cheaper for etcd than its JSON gateway, which itself uses gRPC.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{bail, ensure};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

pub struct Client {
    stream: TcpStream,
    /// Next stream ID; client streams are odd.
    next: u32,
}

impl Client {
    pub fn from_stream(mut stream: TcpStream) -> anyhow::Result<Client> {
        stream.write_all(PREFACE)?;
        stream.write_all(&frame(SETTINGS, 0, 0, &[]))?;
        // Make the flow control window large enough for all responses of a run.
        let window = (1_u32 << 30).to_be_bytes();
        stream.write_all(&frame(WINDOW_UPDATE, 0, 0, &window))?;
        Ok(Client { stream, next: 1 })
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        self.call(b"/etcdserverpb.KV/Put", &put_request(key, value))
    }

    /// Puts two keys in one `TxnRequest` without conditions.
    pub fn put_pair(&mut self, keys: &[String; 2], value: &[u8]) -> anyhow::Result<()> {
        let puts = keys
            .each_ref()
            .map(|key| field(2, &field(2, &put_request(key.as_bytes(), value))));
        self.call(b"/etcdserverpb.KV/Txn", &puts.concat())
    }

    fn call(&mut self, path: &[u8], request: &[u8]) -> anyhow::Result<()> {
        let message = [&[0], &(request.len() as u32).to_be_bytes()[..], request].concat();
        let number = self.next;
        self.next += 2;
        let headers = frame(HEADERS, END_HEADERS, number, &headers(path));
        let data = frame(DATA, END_STREAM, number, &message);
        self.stream.write_all(&[headers, data].concat())?;
        let mut is_answered = false;
        loop {
            let mut head = [0; 9];
            self.stream.read_exact(&mut head)?;
            let [a, b, c, kind, flags, stream @ ..] = head;
            let stream = u32::from_be_bytes(stream);
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.stream.read_exact(&mut payload)?;
            match kind {
                SETTINGS | PING if flags & ACK != 0 => {}
                SETTINGS => self.stream.write_all(&frame(SETTINGS, ACK, 0, &[]))?,
                PING => self.stream.write_all(&frame(PING, ACK, 0, &payload))?,
                RESET | GO_AWAY => bail!("etcd ended the connection"),
                DATA if stream == number => is_answered = true,
                _ => {}
            }
            // A gRPC error response has no DATA frame.
            if stream == number && flags & END_STREAM != 0 {
                ensure!(is_answered, "etcd refused a write");
                return Ok(());
            }
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Uncompressed request headers (RFC 7541); the numbers are static table indices.
fn headers(path: &[u8]) -> Vec<u8> {
    let text = |text: &[u8]| [&[text.len() as u8], text].concat();
    [
        vec![0x83, 0x86, 0x04], // POST, http, and a path:
        text(path),
        vec![0x01], // The authority:
        text(b"etcd"),
        vec![0x0f, 0x10], // The type of the content:
        text(b"application/grpc"),
        vec![0x00],
        text(b"te"),
        text(b"trailers"),
    ]
    .concat()
}

fn put_request(key: &[u8], value: &[u8]) -> Vec<u8> {
    [field(1, key), field(2, value)].concat()
}

/// Encodes a protobuf field. Its length is a varint, for which two bytes are enough here.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let length = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8];
    [&[number << 3 | 2], &length[..], bytes].concat()
}

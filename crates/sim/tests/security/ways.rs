//! Test clients for each way in which a user can reach the shell.

use crate::api::lab::{Lab, Stream};
use crate::api::ssh_logins::{Client, fingerprint, log_in, strings};
use rayos_base::time::Duration;
use rayos_sim::framed::Decoder;

const CTRL_C: &[u8] = b"\x03";

#[derive(Clone, Copy, Debug)]
pub enum Way {
    Console,
    Ssh,
    Http,
    WebSocket,
}

pub enum Session {
    Console,
    /// The client, and the number of its next channel.
    Ssh(Box<Client>, u32),
    Http(Stream, String),
    WebSocket(Stream),
}

pub fn create_token(lab: &mut Lab, name: &str, expires: &str) -> String {
    lab.run(&format!("user token create {name} --expires {expires}"))[..32].into()
}

/// Creates a user with the SSH key of that number, and returns a token.
pub fn create_user(lab: &mut Lab, name: &str, options: &str, key: u8) -> String {
    lab.run(&format!("user create {name} {options}"));
    lab.run(&format!("user key add {name} {}", fingerprint(key)));
    create_token(lab, name, "never")
}

pub fn http(start: &str, token: &str, headers: &str) -> String {
    format!("{start} HTTP/1.1\r\nHost: 10.77.0.1\r\nAuthorization: Bearer {token}\r\n{headers}\r\n")
}

pub fn request_terminal(lab: &mut Lab, token: &str) -> Stream {
    let headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
        Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    lab.request(0, 80, &http("GET /terminal", token, headers))
}

pub fn open_terminal(lab: &mut Lab, token: &str) -> Stream {
    let stream = request_terminal(lab, token);
    lab.expect_status(stream, 101);
    stream
}

pub fn open_sftp(lab: &mut Lab, key: u8) -> Client {
    let mut client = log_in(lab, key, 0);
    client.open(lab, 0, b"subsystem", &[b"sftp"]);
    send_sftp(lab, &mut client, &[1, 0, 0, 0, 3]);
    client
}

pub fn send_sftp(lab: &mut Lab, client: &mut Client, packet: &[u8]) -> Vec<u8> {
    client.send(lab, &[&[94, 0, 0, 0, 0], &strings(&[&strings(&[packet])])]);
    client.decrypt(&drain(lab, client.stream))
}

/// Takes all output.
pub fn drain(lab: &mut Lab, stream: Stream) -> Vec<u8> {
    let mut output = Vec::new();
    loop {
        lab.wait_ms(20);
        let bytes = lab.receive(stream);
        if bytes.is_empty() {
            return output;
        }
        output.extend(bytes);
    }
}

/// Runs a command at the console, and interrupts it if it waits for a second.
fn type_line(lab: &mut Lab, line: &str) -> String {
    let mut decoder = Decoder::default();
    let mut answers = Vec::new();
    lab.world.serial(0).take_output();
    for input in [format!("{line}\n").as_bytes(), CTRL_C] {
        lab.world.feed(0, input);
        lab.world.run_until(Duration::from_secs(1), |world| {
            answers.extend(decoder.decode_answers(&world.serial(0).take_output()));
            !answers.is_empty()
        });
        if let Some(answer) = answers.pop() {
            return answer.text;
        }
    }
    panic!("no answer to {line}")
}

impl Session {
    pub fn open(lab: &mut Lab, way: Way, token: &str, key: u8) -> Self {
        match way {
            Way::Console => {
                lab.run(token);
                Self::Console
            }
            Way::Ssh => Self::Ssh(log_in(lab, key, 0).into(), 0),
            Way::Http => Self::Http(lab.request(0, 80, ""), token.into()),
            Way::WebSocket => Self::WebSocket(open_terminal(lab, token)),
        }
    }

    /// Sends a command, and returns what it answers soon.
    pub fn send(&mut self, lab: &mut Lab, line: &str) -> Vec<u8> {
        let path = line.replace('/', "%2F").replace(' ', "/");
        match self {
            Self::Console => type_line(lab, line).into(),
            Self::Ssh(client, channel) => {
                client.open(lab, *channel, b"exec", &[line.as_bytes()]);
                client.send(lab, &[&[97], &channel.to_be_bytes()]);
                *channel += 1;
                client.decrypt(&drain(lab, client.stream))
            }
            Self::Http(stream, token) => {
                if !lab.socket(*stream).may_recv() {
                    *stream = lab.request(0, 80, "");
                }
                lab.send(
                    *stream,
                    http(
                        &format!("POST /api/v1/{path}"),
                        token,
                        "Content-Length: 0\r\n",
                    ),
                );
                drain(lab, *stream)
            }
            Self::WebSocket(stream) => {
                if path.len() < 126 {
                    lab.send(*stream, [0x81, 0x80 | path.len() as u8, 0, 0, 0, 0]);
                } else {
                    let [high, low] = (path.len() as u16).to_be_bytes();
                    lab.send(*stream, [0x81, 0x80 | 126, high, low, 0, 0, 0, 0]);
                }
                lab.send(*stream, path);
                drain(lab, *stream)
            }
        }
    }
}

//! A client for QEMU's control protocol (QMP).

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::{Value, json};

use super::config::Platform;
use super::devices::Device;
use crate::deadline::Deadline;

/// Time limit for a command. It allows for a stalled host.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// A QMP connection after the handshake.
#[derive(Debug)]
pub struct Qmp {
    stream: UnixStream,
    /// Bytes received after the last complete line.
    pending: Vec<u8>,
    events: Vec<Value>,
}

impl Qmp {
    /// Reads the QMP greeting and completes capability negotiation, which must precede all other commands.
    pub fn handshake(stream: UnixStream, deadline: Deadline) -> anyhow::Result<Self> {
        let mut qmp = Qmp {
            stream,
            pending: Vec::new(),
            events: Vec::new(),
        };
        let greeting = qmp.read_document(deadline)?;
        if greeting.get("QMP").is_none() {
            bail!("unexpected greeting on QEMU's control connection: {greeting}");
        }
        qmp.execute_until("qmp_capabilities", json!({}), deadline)?;
        Ok(qmp)
    }

    /// Runs one command and returns its result.
    pub fn execute(&mut self, command: &str, arguments: Value) -> anyhow::Result<Value> {
        self.execute_until(command, arguments, Deadline::after(COMMAND_TIMEOUT))
    }

    /// Runs a command in QEMU's text monitor (HMP) and returns its output.
    pub fn run_monitor_command(&mut self, line: &str) -> anyhow::Result<String> {
        let output = self.execute("human-monitor-command", json!({ "command-line": line }))?;
        Ok(serde_json::from_value(output)?)
    }

    /// Like `execute`, with the caller's deadline.
    pub fn execute_until(
        &mut self,
        command: &str,
        arguments: Value,
        deadline: Deadline,
    ) -> anyhow::Result<Value> {
        let request = json!({ "execute": command, "arguments": arguments });
        self.stream
            .set_write_timeout(deadline.remaining().or(Some(Duration::from_millis(1))))?;
        writeln!(self.stream, "{request}").with_context(|| format!("sending {command} to QEMU"))?;
        loop {
            let mut document = self
                .read_document(deadline)
                .with_context(|| format!("waiting for QEMU's answer to {command}"))?;
            if document.get("event").is_some() {
                self.events.push(document);
            } else if let Some(error) = document.get("error") {
                bail!(
                    "QEMU refuses {command}: {}",
                    error["desc"].as_str().unwrap_or("no reason given")
                );
            } else if let Some(answer) = document.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }

    /// Quits QEMU. A closed connection counts as success.
    pub fn quit(&mut self, deadline: Deadline) {
        let _ = self.execute_until("quit", json!({}), deadline);
    }

    /// Saves a screenshot: as PNG if the path ends in `.png`, otherwise as PPM.
    pub fn screendump(&mut self, path: &Path) -> anyhow::Result<()> {
        let format = if path.extension().is_some_and(|ending| ending == "png") {
            "png"
        } else {
            "ppm"
        };
        let arguments = json!({ "filename": path.to_string_lossy(), "format": format });
        self.execute("screendump", arguments).map(|_| ())
    }

    /// Presses and releases a key combination. Keys use QEMU's names, as in `["shift", "a"]`.
    pub fn send_keys(&mut self, keys: &[&str]) -> anyhow::Result<()> {
        let keys: Vec<Value> = keys
            .iter()
            .map(|key| json!({ "type": "qcode", "data": key }))
            .collect();
        self.execute("send-key", json!({ "keys": keys }))
            .map(|_| ())
    }

    /// Hot-unplugs a device and waits until the guest releases it.
    pub fn unplug(&mut self, name: &str) -> anyhow::Result<()> {
        self.events
            .retain(|event| event["event"] != "DEVICE_DELETED");
        self.execute("device_del", json!({ "id": name }))?;
        let deadline = Deadline::after(COMMAND_TIMEOUT);
        self.wait_for_event("DEVICE_DELETED", deadline, |data| data["device"] == name)
            .with_context(|| format!("the machine did not release {name}"))?;
        Ok(())
    }

    /// Hot-plugs a device, whose backend must exist.
    pub fn plug(&mut self, device: &Device, platform: Platform) -> anyhow::Result<()> {
        self.execute("device_add", device.plug_arguments(platform))?;
        if let Some(part) = device.child_plug_arguments() {
            self.execute("device_add", part)?;
        }
        Ok(())
    }

    /// Sets a network device's link up or down, as if its cable were plugged in or pulled out.
    pub fn set_link(&mut self, name: &str, is_up: bool) -> anyhow::Result<()> {
        let arguments = json!({ "name": name, "up": is_up });
        self.execute("set_link", arguments).map(|_| ())
    }

    /// Pauses the machine, including its clock.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.execute("stop", json!({})).map(|_| ())
    }

    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.execute("cont", json!({})).map(|_| ())
    }

    /// Waits for an event with the given name whose data satisfies `predicate`. Events that have already arrived also
    /// count.
    pub fn wait_for_event(
        &mut self,
        name: &str,
        deadline: Deadline,
        predicate: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        loop {
            let found = self
                .events
                .iter()
                .position(|event| event["event"] == name && predicate(&event["data"]));
            if let Some(index) = found {
                return Ok(self.events.remove(index)["data"].take());
            }
            let document = self
                .read_document(deadline)
                .with_context(|| format!("waiting for QEMU's event {name}"))?;
            self.events.push(document);
        }
    }

    /// The run state: `running`, `paused`, `shutdown` ...
    pub fn status(&mut self) -> anyhow::Result<String> {
        let answer = self.execute("query-status", json!({}))?;
        Ok(answer["status"].as_str().unwrap_or("unknown").to_string())
    }

    /// Returns QEMU's shutdown reason (`guest-shutdown`, `guest-reset`, ...), reading events until the connection
    /// closes or the deadline expires.
    pub fn shutdown_reason(&mut self, deadline: Deadline) -> Option<String> {
        let data = self.wait_for_event("SHUTDOWN", deadline, |_| true).ok()?;
        data["reason"].as_str().map(String::from)
    }

    fn read_document(&mut self, deadline: Deadline) -> anyhow::Result<Value> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                return serde_json::from_slice(&line)
                    .context("no JSON on QEMU's control connection");
            }
            let Some(left) = deadline.remaining() else {
                bail!("no answer on QEMU's control connection")
            };
            self.stream.set_read_timeout(Some(left))?;
            let mut buffer = [0; 4096];
            match self.stream.read(&mut buffer) {
                Ok(0) => bail!("QEMU closed its control connection"),
                Ok(count) => self.pending.extend_from_slice(&buffer[..count]),
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error).context("reading from QEMU's control connection"),
            }
        }
    }
}

/// Returns whether a socket call merely timed out or was interrupted, and so can be repeated.
pub(crate) fn is_retryable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::thread::JoinHandle;

    fn soon() -> Deadline {
        Deadline::after(Duration::from_secs(60))
    }

    /// Starts a fake QEMU that sends a greeting and then replies with `answers` in order. Its thread returns the
    /// requests it received.
    fn fake(answers: &'static [&'static str]) -> (UnixStream, JoinHandle<Vec<Value>>) {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let peer = std::thread::spawn(move || {
            theirs.write_all(b"{\"QMP\":{\"version\":{}}}\r\n").unwrap();
            let mut requests = Vec::new();
            let mut reader = BufReader::new(theirs.try_clone().unwrap());
            for answer in answers {
                let mut line = String::new();
                reader.read_line(&mut line).unwrap();
                requests.push(serde_json::from_str(&line).unwrap());
                theirs.write_all(answer.as_bytes()).unwrap();
            }
            requests
        });
        (ours, peer)
    }

    #[test]
    fn a_response_is_found_after_events() {
        let (stream, peer) = fake(&[
            "{\"return\":{}}\n",
            "{\"event\":\"RESUME\"}\n{\"return\":{\"status\":\"running\"}}\n",
        ]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        assert_eq!(qmp.status().unwrap(), "running");
        assert_eq!(peer.join().unwrap()[1]["execute"], "query-status");
    }

    #[test]
    fn keys_are_pressed_by_name() {
        let (stream, peer) = fake(&["{\"return\":{}}\n", "{\"return\":{}}\n"]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        qmp.send_keys(&["shift", "a"]).unwrap();
        let requests = peer.join().unwrap();
        assert_eq!(
            requests[1]["arguments"]["keys"][1],
            json!({ "type": "qcode", "data": "a" })
        );
    }

    #[test]
    fn an_unplugged_device_is_waited_for_by_its_name() {
        let (stream, peer) = fake(&[
            "{\"return\":{}}\n",
            concat!(
                "{\"return\":{}}\n",
                "{\"event\":\"DEVICE_DELETED\",\"data\":{\"path\":\"/x\"}}\n",
                "{\"event\":\"DEVICE_DELETED\",\"data\":{\"device\":\"net0\"}}\n",
            ),
        ]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        qmp.unplug("net0").unwrap();
        assert_eq!(peer.join().unwrap()[1]["arguments"]["id"], "net0");
        let error = qmp.wait_for_event("DEVICE_DELETED", soon(), |data| data["device"] == "net0");
        assert!(error.is_err(), "an event is taken once");
    }

    #[test]
    fn an_error_includes_qemus_reason() {
        let (stream, _peer) = fake(&[
            "{\"return\":{}}\n",
            "{\"error\":{\"class\":\"x\",\"desc\":\"no screen\"}}\n",
        ]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        let error = qmp.screendump(Path::new("/x.png")).unwrap_err();
        assert_eq!(error.to_string(), "QEMU refuses screendump: no screen");
    }

    #[test]
    fn a_silent_peer_costs_no_more_than_the_deadline() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let error = Qmp::handshake(ours, Deadline::after(Duration::from_millis(30))).unwrap_err();
        assert!(error.to_string().contains("no answer"), "{error}");
    }

    #[test]
    fn the_reason_of_a_shutdown_is_read_after_the_end() {
        let (stream, peer) = fake(&[
            "{\"return\":{}}\n{\"event\":\"SHUTDOWN\",\"data\":{\"guest\":true,\"reason\":\"guest-reset\"}}\n",
        ]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        peer.join().unwrap();
        assert_eq!(qmp.shutdown_reason(soon()).as_deref(), Some("guest-reset"));
    }

    #[test]
    fn a_connection_that_closes_without_a_reason_has_none() {
        let (stream, peer) = fake(&["{\"return\":{}}\n"]);
        let mut qmp = Qmp::handshake(stream, soon()).unwrap();
        peer.join().unwrap();
        assert_eq!(qmp.shutdown_reason(soon()), None);
    }
}

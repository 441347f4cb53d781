//! A TPM port that replays a recording of swtpm.

use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};
use std::collections::VecDeque;
use std::vec::Vec;

const LATENCY: Duration = Duration::from_millis(1);

/// A command and its response.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// All recorded exchanges, in order.
pub(crate) fn recording() -> Vec<Pair> {
    let lines = include_str!("swtpm.txt").lines();
    let mut lines = lines.filter(|line| !line.starts_with('#'));
    let mut pairs = Vec::new();
    while let (Some(command), Some(response)) = (lines.next(), lines.next()) {
        let bytes = |line: &str, sign| {
            let digits = line.strip_prefix(sign).expect("a line of the other side");
            let mut bytes = std::vec![0; digits.len() / 2];
            rayos_base::digest::parse_hex(digits, &mut bytes).expect("hexadecimal digits");
            bytes
        };
        pairs.push((bytes(command, "> "), bytes(response, "< ")));
    }
    pairs
}

/// Modifies a response before it is delivered.
pub(crate) type Mutator<'a> =
    std::boxed::Box<dyn FnMut(&[u8], Vec<u8>) -> Result<Vec<u8>, TpmFault> + 'a>;

pub(crate) struct ReplayPort<'a> {
    pairs: VecDeque<Pair>,
    /// Whether only the next recorded command is accepted, rather than any with a recorded command code.
    is_strict: bool,
    change: Mutator<'a>,
    pending: Option<(Instant, Result<Vec<u8>, TpmFault>)>,
    pub commands: Vec<Vec<u8>>,
}

impl<'a> ReplayPort<'a> {
    /// Expects exactly the recorded commands, in order.
    pub(crate) fn strict() -> Self {
        Self {
            is_strict: true,
            ..Self::changed(std::boxed::Box::new(|_, response| Ok(response)))
        }
    }

    /// Responds by command code, and modifies the responses.
    pub(crate) fn changed(change: Mutator<'a>) -> Self {
        Self {
            pairs: recording().into(),
            is_strict: false,
            change,
            pending: None,
            commands: Vec::new(),
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.pairs.is_empty()
    }

    fn recorded_response(&mut self, command: &[u8]) -> Vec<u8> {
        if self.is_strict {
            let (expected, response) = self.pairs.pop_front().expect("one more command");
            assert_eq!(command, expected, "command {}", self.commands.len());
            return response;
        }
        let is_good = |response: &[u8]| response[6..10] == [0; 4];
        let same = self
            .pairs
            .iter()
            .find(|(own, response)| own == command && is_good(response));
        let kind = |own: &[u8]| own.get(6..10) == command.get(6..10);
        let alike = || {
            self.pairs
                .iter()
                .find(|(own, response)| kind(own) && is_good(response))
        };
        let pair = same.or_else(alike);
        let no_such_command = || std::vec![0x80, 1, 0, 0, 0, 10, 0, 0, 1, 0x43];
        pair.map_or_else(no_such_command, |(_, response)| response.clone())
    }
}

impl TpmPort for ReplayPort<'_> {
    fn info(&self) -> TpmInfo {
        TpmInfo {
            interface: "canned",
            vendor_id: 0,
            device_id: 0,
            revision: 0,
            faults: 0,
        }
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.pending.is_some() {
            return Err(TpmFault::Busy);
        }
        let response = self.recorded_response(command);
        self.commands.push(command.to_vec());
        self.pending = Some((now + LATENCY, (self.change)(command, response)));
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        let (_, result) = self.pending.take_if(|(at, _)| *at <= now)?;
        Some(result.map(|bytes| {
            let length = bytes.len().min(response.len());
            response[..length].copy_from_slice(&bytes[..length]);
            length
        }))
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.pending.as_ref().map(|(at, _)| *at)
    }
}

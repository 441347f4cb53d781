//! Parses the framed protocol of the serial shell.
//!
//! Bytes outside frames are the boot log. ENQ means that the kernel is ready for a line. A response is STX, the output,
//! ETX, then `0` or `1`. A panic is CAN, the report, then EOT, and may start at any byte.

use super::Answer;

pub const ENQ: u8 = 0x05;
const STX: u8 = 0x02;
const ETX: u8 = 0x03;
const EOT: u8 = 0x04;
const CAN: u8 = 0x18;

/// A decoded protocol event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The kernel waits for a line.
    Ready,
    Answer(Answer),
    /// A panic and its whole report.
    Panic(String),
    /// A byte that the protocol does not allow here.
    Violation(String),
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Log,
    Output(Vec<u8>),
    /// The output is complete, and the status byte is expected next.
    Verdict(Vec<u8>),
    Report(Vec<u8>),
}

/// Turns bytes into events.
#[derive(Debug, Default)]
pub struct Decoder {
    state: State,
    log: Vec<u8>,
}

impl Decoder {
    pub fn push(&mut self, byte: u8) -> Option<Event> {
        if byte == CAN && !matches!(self.state, State::Report(_)) {
            self.state = State::Report(Vec::new());
            return None;
        }

        match &mut self.state {
            State::Log => match byte {
                ENQ => return Some(Event::Ready),
                STX => self.state = State::Output(Vec::new()),
                _ => self.log.push(byte),
            },
            State::Output(output) => match byte {
                ETX => self.state = State::Verdict(std::mem::take(output)),
                STX | ENQ | EOT => {
                    return Some(self.violation(format!("byte {byte:#04x} inside an answer")));
                }
                _ => output.push(byte),
            },
            State::Verdict(_) if !matches!(byte, b'0' | b'1') => {
                return Some(
                    self.violation(format!("byte {byte:#04x} as the verdict of an answer")),
                );
            }
            State::Verdict(output) => {
                let output = text(output);
                let ok = byte == b'0';
                self.state = State::Log;
                return Some(Event::Answer(Answer { output, ok }));
            }
            State::Report(report) => match byte {
                EOT => {
                    let report = text(report);
                    self.state = State::Log;
                    return Some(Event::Panic(report));
                }
                _ => report.push(byte),
            },
        }
        None
    }

    /// Takes the output received so far for the current response. The response's final event will not repeat this
    /// output.
    pub fn take_output(&mut self) -> Vec<u8> {
        match &mut self.state {
            State::Output(output) | State::Verdict(output) => std::mem::take(output),
            _ => Vec::new(),
        }
    }

    /// The report of a panic that has begun and is not complete.
    pub fn unfinished_report(&self) -> Option<String> {
        match &self.state {
            State::Report(report) => Some(text(report)),
            _ => None,
        }
    }

    /// All bytes received outside responses and panic reports.
    pub fn log(&self) -> String {
        text(&self.log)
    }

    fn violation(&mut self, what: String) -> Event {
        self.state = State::Log;
        Event::Violation(what)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(bytes: &[u8]) -> Vec<Event> {
        let mut decoder = Decoder::default();
        bytes
            .iter()
            .filter_map(|byte| decoder.push(*byte))
            .collect()
    }

    fn answer(output: &str, ok: bool) -> Event {
        let output = output.to_string();
        Event::Answer(Answer { output, ok })
    }

    #[test]
    fn answers_are_apart_from_the_log_around_them() {
        let mut decoder = Decoder::default();
        let bytes = b"boot\n\x05\x02one\n\x030\x05late\n\x02\x031";
        let events: Vec<Event> = bytes
            .iter()
            .filter_map(|byte| decoder.push(*byte))
            .collect();
        assert_eq!(
            events,
            [
                Event::Ready,
                answer("one\n", true),
                Event::Ready,
                answer("", false)
            ]
        );
        assert_eq!(decoder.log(), "boot\nlate\n");
    }

    #[test]
    fn a_panic_is_seen_at_every_point_of_a_conversation() {
        for before in [&b""[..], b"boot", b"\x02out", b"\x02out\x03"] {
            let bytes = [before, b"\x18panic: x\n\x04"].concat();
            assert_eq!(events(&bytes), [Event::Panic("panic: x\n".into())]);
        }
    }

    #[test]
    fn a_verdict_is_zero_or_one() {
        assert!(matches!(events(b"\x02\x032")[..], [Event::Violation(_)]));
        assert!(matches!(events(b"\x02\x02")[..], [Event::Violation(_)]));
    }

    #[test]
    fn output_that_is_not_text_is_still_an_answer() {
        assert_eq!(events(b"\x02\xff\x030"), [answer("\u{fffd}", true)]);
    }
}

//! The host's side of the framed shell protocol, byte by byte.

/// The response to one command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    pub text: String,
    pub has_succeeded: bool,
}

/// An event decoded from a kernel's output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The kernel waits for a line.
    Ready,
    Answer(Answer),
    /// The whole report of a panic.
    Panic(String),
}

const ENQ: u8 = 0x05;
const STX: u8 = 0x02;
const ETX: u8 = 0x03;
const CAN: u8 = 0x18;
const EOT: u8 = 0x04;

#[derive(Default)]
enum State {
    /// Between frames; bytes here belong to the boot log.
    #[default]
    Outside,
    Answer(Vec<u8>),
    Status(Vec<u8>),
    Panic(Vec<u8>),
}

/// Splits a byte stream into events.
#[derive(Default)]
pub struct Decoder {
    state: State,
}

impl Decoder {
    /// Decodes `bytes` and returns the answers that they complete. Panics with the report of a kernel panic.
    pub fn answers(&mut self, bytes: &[u8]) -> Vec<Answer> {
        let answer = |byte: &u8| match self.push(*byte)? {
            Event::Answer(answer) => Some(answer),
            Event::Panic(report) => panic!("{report}"),
            Event::Ready => None,
        };
        bytes.iter().filter_map(answer).collect()
    }

    pub fn push(&mut self, byte: u8) -> Option<Event> {
        if byte == CAN {
            self.state = State::Panic(Vec::new());
            return None;
        }
        let (state, event) = match core::mem::take(&mut self.state) {
            State::Outside => match byte {
                ENQ => (State::Outside, Some(Event::Ready)),
                STX => (State::Answer(Vec::new()), None),
                _ => (State::Outside, None),
            },
            State::Answer(text) if byte == ETX => (State::Status(text), None),
            State::Answer(mut text) => {
                text.push(byte);
                (State::Answer(text), None)
            }
            State::Status(text) => {
                let answer = Answer {
                    text: String::from_utf8_lossy(&text).into_owned(),
                    has_succeeded: byte == b'0',
                };
                (State::Outside, Some(Event::Answer(answer)))
            }
            State::Panic(text) if byte == EOT => {
                let text = String::from_utf8_lossy(&text).into_owned();
                (State::Outside, Some(Event::Panic(text)))
            }
            State::Panic(mut text) => {
                text.push(byte);
                (State::Panic(text), None)
            }
        };
        self.state = state;
        event
    }
}

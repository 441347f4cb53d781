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
/// The byte with which an answer begins.
pub const STX: u8 = 0x02;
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
    /// Decodes `bytes` and returns the answers that are now complete. If the kernel has panicked, panics with the
    /// kernel's report.
    pub fn decode_answers(&mut self, bytes: &[u8]) -> Vec<Answer> {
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
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (&mut self.state, byte) {
            (State::Outside, ENQ) => return Some(Event::Ready),
            (State::Outside, STX) => self.state = State::Answer(Vec::new()),
            (State::Outside, _) => {}
            (State::Answer(bytes), ETX) => self.state = State::Status(core::mem::take(bytes)),
            (State::Status(bytes), _) => {
                let answer = Answer {
                    text: text(bytes),
                    has_succeeded: byte == b'0',
                };
                self.state = State::Outside;
                return Some(Event::Answer(answer));
            }
            (State::Panic(bytes), EOT) => {
                let report = text(bytes);
                self.state = State::Outside;
                return Some(Event::Panic(report));
            }
            (State::Answer(bytes) | State::Panic(bytes), _) => bytes.push(byte),
        }
        None
    }
}

//! Trace contexts and the W3C `traceparent` header.

use super::TraceShare;
use crate::fixed::Text;
use core::fmt;

/// A trace ID; never zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceId([u8; 16]);

/// A span ID; never zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpanId([u8; 8]);

/// The context that is propagated to child spans.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceContext {
    pub trace: TraceId,
    pub span: SpanId,
    /// Whether the spans of this trace are recorded.
    pub is_sampled: bool,
    /// Who is charged for the spans on this node. It is never sent.
    pub share: TraceShare,
}

/// The length of the header's value, which consists of `00-`, 32 digits, `-`, 16 digits, `-` and 2 digits.
const BYTES: usize = 55;

impl TraceId {
    pub fn new(bytes: [u8; 16]) -> Option<Self> {
        (bytes != [0; 16]).then_some(Self(bytes))
    }

    /// Parses exactly 32 hex digits.
    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == 32)
            .then(|| digits(text.as_bytes()))?
            .and_then(Self::new)
    }

    pub const fn bytes(self) -> [u8; 16] {
        self.0
    }

    pub fn text(self) -> Text<32> {
        Text::format(format_args!("{self}"))
    }
}

impl SpanId {
    pub fn new(bytes: [u8; 8]) -> Option<Self> {
        (bytes != [0; 8]).then_some(Self(bytes))
    }

    pub const fn bytes(self) -> [u8; 8] {
        self.0
    }
}

impl TraceContext {
    /// Parses `traceparent`; an invalid header is treated as absent (Trace Context, 3.2.2).
    pub fn parse(header: &[u8]) -> Option<Self> {
        let (known, rest) = header.split_at_checked(BYTES)?;
        let [version] = digits(&known[..2])?;
        // Later versions may append fields after a dash.
        let is_valid = match version {
            0 => rest.is_empty(),
            0xff => false,
            _ => matches!(rest, [] | [b'-', ..]),
        };
        let has_dashes = [2, 35, 52].iter().all(|at| known[*at] == b'-');
        if !is_valid || !has_dashes {
            return None;
        }
        let [flags] = digits(&known[53..])?;
        Some(Self {
            trace: TraceId::new(digits(&known[3..35])?)?,
            span: SpanId::new(digits(&known[36..52])?)?,
            is_sampled: flags & 1 != 0,
            share: TraceShare::NODE,
        })
    }

    pub const fn charged_to(self, share: TraceShare) -> Self {
        Self { share, ..self }
    }

    /// Formats the context as the value of a `traceparent` header.
    pub fn traceparent(&self) -> Text<BYTES> {
        Text::format(format_args!("{self}"))
    }
}

/// Decodes hex digits; the specification allows only lower case.
fn digits<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(text.as_chunks::<2>().0) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(f, "00-{}-{}-{flags:02x}", self.trace, self.span)
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;
    use std::string::ToString;

    /// The example header from the specification.
    const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_header_round_trips() {
        let context = TraceContext::parse(EXAMPLE.as_bytes()).unwrap();
        assert!(context.is_sampled);
        assert_eq!(context.traceparent().as_str(), EXAMPLE);
        assert_eq!(
            context.trace.to_string(),
            "4bf92f3577b34da6a3ce929d0e0e4736"
        );
    }

    #[test]
    fn a_later_version_may_append_fields() {
        let parse = |version: &str, rest: &str| {
            TraceContext::parse(std::format!("{version}{}{rest}", &EXAMPLE[2..]).as_bytes())
        };
        assert!(parse("cc", "").is_some());
        assert!(parse("cc", "-what the future will be").is_some());
        assert!(parse("cc", ".what the future will not be").is_none());
        assert!(parse("00", "-more").is_none());
        assert!(parse("ff", "").is_none());
    }

    #[test]
    fn rejects_invalid_headers() {
        for bad in [
            "",
            "00",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0x",
            "00 4bf92f3577b34da6a3ce929d0e0e4736 00f067aa0ba902b7 01",
        ] {
            assert_eq!(TraceContext::parse(bad.as_bytes()), None, "{bad}");
        }
        let mut prng = Prng::new(1);
        for _ in 0..10_000 {
            let mut bytes = EXAMPLE.as_bytes().to_vec();
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] = prng.next_u64() as u8;
            bytes.truncate(prng.below(bytes.len() as u64 + 1) as usize);
            if let Some(context) = TraceContext::parse(&bytes) {
                assert_eq!(context.traceparent().as_bytes()[3..], bytes[3..]);
            }
        }
    }
}

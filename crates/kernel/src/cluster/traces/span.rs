//! Spans as nodes exchange them, and their encoding.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::span::{AttributeValue, Span, SpanId, SpanKind, TraceContext, TraceId};
use rayos_base::time::Instant;

/// A span from any node. Its times are that node's uptime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeSpan {
    /// The recording node; 0 for a machine outside any cluster.
    pub node: u8,
    pub id: SpanId,
    pub parent: Option<SpanId>,
    pub name: String,
    pub kind: SpanKind,
    pub start: Instant,
    /// `None` while the span is open.
    pub end: Option<Instant>,
    pub error: Option<String>,
    pub attributes: Vec<(String, String)>,
    pub events: Vec<(String, Instant)>,
}

impl NodeSpan {
    pub fn of(node: u8, span: &Span, has_ended: bool) -> Self {
        let attribute = |(name, value): &(&str, AttributeValue)| {
            let value = match value {
                AttributeValue::Number(number) => number.to_string(),
                AttributeValue::Text(text) => text.as_str().into(),
            };
            ((*name).into(), value)
        };
        let event = |event: &rayos_base::span::SpanEvent| (event.name.into(), event.at);
        Self {
            node,
            id: span.context.span,
            parent: span.parent,
            name: span.name.into(),
            kind: span.kind,
            start: span.start,
            end: has_ended.then_some(span.end),
            error: span.error.as_deref().map(String::from),
            attributes: span.attributes.iter().map(attribute).collect(),
            events: span.events.iter().map(event).collect(),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.bytes(&self.id.bytes());
        out.bytes(&self.parent.map_or([0; 8], SpanId::bytes));
        out.u8(self.kind as u8).u64(self.start.as_nanos());
        out.u64(self.end.map_or(0, Instant::as_nanos));
        put(&self.name, out);
        put(self.error.as_deref().unwrap_or_default(), out);
        out.u8(self.attributes.len() as u8);
        for (name, value) in &self.attributes {
            put(name, out);
            put(value, out);
        }
        out.u8(self.events.len() as u8);
        for (name, at) in &self.events {
            put(name, out);
            out.u64(at.as_nanos());
        }
    }

    pub fn parse(node: u8, reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let id = SpanId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
        let parent = SpanId::new(reader.array()?);
        let kind = SpanKind::ALL.get(usize::from(reader.u8()?)).copied();
        let (start, end) = (reader.u64()?, reader.u64()?);
        let (name, error) = (text(reader)?, text(reader)?);
        let attributes = (0..reader.u8()?).map(|_| Ok((text(reader)?, text(reader)?)));
        let attributes = attributes.collect::<Result<_, DecodeError>>()?;
        let events = (0..reader.u8()?).map(|_| {
            let name = text(reader)?;
            Ok((name, Instant::from_nanos(reader.u64()?)))
        });
        Ok(Self {
            node,
            id,
            parent,
            name,
            kind: kind.ok_or(DecodeError::Malformed)?,
            start: Instant::from_nanos(start),
            end: (end > 0).then(|| Instant::from_nanos(end)),
            error: Some(error).filter(|error| !error.is_empty()),
            attributes,
            events: events.collect::<Result<_, DecodeError>>()?,
        })
    }
}

/// Names and attributes are shorter than 256 bytes.
fn put(text: &str, out: &mut WireWriter<'_>) {
    let length = text.floor_char_boundary(255);
    out.u8(length as u8).bytes(&text.as_bytes()[..length]);
}

fn text(reader: &mut WireReader<'_>) -> Result<String, DecodeError> {
    let length = reader.u8()?;
    let bytes = reader.bytes(length.into())?;
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

pub fn emit_context(context: TraceContext, out: &mut WireWriter<'_>) {
    out.bytes(&context.trace.bytes())
        .bytes(&context.span.bytes());
}

/// Parses a context. Only sampled ones are ever sent.
pub fn parse_context(reader: &mut WireReader<'_>) -> Result<TraceContext, DecodeError> {
    let trace = TraceId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
    let span = SpanId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
    Ok(TraceContext {
        trace,
        span,
        is_sampled: true,
    })
}

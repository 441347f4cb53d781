//! A span as any node tells it, and its bytes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::span::{Context, Kind, Span, SpanId, TraceId, Value};
use rayos_base::time::Instant;

/// Times are those of the node that tells it: how long it runs, by its own clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Known {
    /// 0 is a machine outside of any cluster.
    pub node: u8,
    pub id: SpanId,
    pub parent: Option<SpanId>,
    pub name: String,
    pub kind: Kind,
    pub start: Instant,
    /// `None` as long as it goes on.
    pub end: Option<Instant>,
    pub error: Option<String>,
    pub attributes: Vec<(String, String)>,
    pub events: Vec<(String, Instant)>,
}

impl Known {
    pub fn of(node: u8, span: &Span, is_over: bool) -> Self {
        let attribute = |(name, value): &(&str, Value)| {
            let value = match value {
                Value::Number(number) => number.to_string(),
                Value::Text(text) => text.as_str().into(),
            };
            ((*name).into(), value)
        };
        let event = |event: &rayos_base::span::Event| (event.name.into(), event.at);
        Self {
            node,
            id: span.context.span,
            parent: span.parent,
            name: span.name.into(),
            kind: span.kind,
            start: span.start,
            end: is_over.then_some(span.end),
            error: span.error.as_deref().map(String::from),
            attributes: span.attributes.iter().map(attribute).collect(),
            events: span.events.iter().map(event).collect(),
        }
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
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

    pub fn parse(node: u8, reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let id = SpanId::new(reader.array()?).ok_or(Unreadable::Malformed)?;
        let parent = SpanId::new(reader.array()?);
        let kind = Kind::ALL.get(usize::from(reader.u8()?)).copied();
        let (start, end) = (reader.u64()?, reader.u64()?);
        let (name, error) = (text(reader)?, text(reader)?);
        let attributes = (0..reader.u8()?).map(|_| Ok((text(reader)?, text(reader)?)));
        let attributes = attributes.collect::<Result<_, Unreadable>>()?;
        let events = (0..reader.u8()?).map(|_| {
            let name = text(reader)?;
            Ok((name, Instant::from_nanos(reader.u64()?)))
        });
        Ok(Self {
            node,
            id,
            parent,
            name,
            kind: kind.ok_or(Unreadable::Malformed)?,
            start: Instant::from_nanos(start),
            end: (end > 0).then(|| Instant::from_nanos(end)),
            error: Some(error).filter(|error| !error.is_empty()),
            attributes,
            events: events.collect::<Result<_, Unreadable>>()?,
        })
    }
}

/// Names and attributes are shorter than 256 bytes.
fn put(text: &str, out: &mut Writer<'_>) {
    let length = text.floor_char_boundary(255);
    out.u8(length as u8).bytes(&text.as_bytes()[..length]);
}

fn text(reader: &mut Reader<'_>) -> Result<String, Unreadable> {
    let length = reader.u8()?;
    let bytes = reader.bytes(length.into())?;
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

pub fn emit_context(context: Context, out: &mut Writer<'_>) {
    out.bytes(&context.trace.bytes())
        .bytes(&context.span.bytes());
}

/// Only those of sampled requests are sent.
pub fn parse_context(reader: &mut Reader<'_>) -> Result<Context, Unreadable> {
    let trace = TraceId::new(reader.array()?).ok_or(Unreadable::Malformed)?;
    let span = SpanId::new(reader.array()?).ok_or(Unreadable::Malformed)?;
    Ok(Context {
        trace,
        span,
        is_sampled: true,
    })
}

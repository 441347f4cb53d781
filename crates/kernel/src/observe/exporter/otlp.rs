//! Encodes spans for OpenTelemetry collectors (OTLP 1).
//!
//! Field numbers are from `trace.proto`, `common.proto` and `resource.proto` in
//! <https://github.com/open-telemetry/opentelemetry-proto>.

use crate::cmdline::VERSION;
use crate::observe::protobuf::Writer;
use rayos_base::fixed::Full;
use rayos_base::span::{AttributeValue, Span, SpanKind};
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;

const SERVICE: &str = "rayos";

/// Writes as many spans as fit into one request, and returns their number.
pub(super) fn write_request<'s>(
    out: &mut Writer<'_>,
    instance: &str,
    clock: &WallClock,
    spans: impl Iterator<Item = &'s Span>,
) -> Result<usize, Full> {
    let mut written = 0;
    out.message(1, |out| {
        out.message(1, |out| {
            attribute(out, 1, "service.name", &SERVICE.into())?;
            attribute(out, 1, "service.version", &VERSION.into())?;
            attribute(out, 1, "service.instance.id", &instance.into())
        })?;
        out.message(2, |out| {
            out.message(1, |out| out.text(1, SERVICE))?;
            written = spans
                .map_while(|span| write_span(out, clock, span).ok())
                .count();
            Ok(())
        })
    })?;
    Ok(written)
}

fn write_span(out: &mut Writer<'_>, clock: &WallClock, span: &Span) -> Result<(), Full> {
    let nanos = |at: Instant| clock.at(at).map_or(0, |time| time.as_nanos());
    out.message(2, |out| {
        out.bytes(1, &span.context.trace.bytes())?;
        out.bytes(2, &span.context.span.bytes())?;
        if let Some(parent) = span.parent {
            out.bytes(4, &parent.bytes())?;
        }
        out.text(5, span.name)?;
        let kind = match span.kind {
            SpanKind::Internal => 1,
            SpanKind::Server => 2,
            SpanKind::Client => 3,
        };
        out.uint(6, kind)?;
        out.fixed64(7, nanos(span.start))?;
        out.fixed64(8, nanos(span.end))?;

        for (key, value) in &span.attributes {
            attribute(out, 9, key, value)?;
        }
        for event in &span.events {
            out.message(11, |out| {
                out.fixed64(1, nanos(event.at))?;
                out.text(2, event.name)
            })?;
        }
        if let Some((trace, other)) = span.follows {
            out.message(13, |out| {
                out.bytes(1, &trace.bytes())?;
                out.bytes(2, &other.bytes())
            })?;
        }

        match &span.error {
            None => Ok(()),
            Some(error) => out.message(15, |out| {
                const ERROR: u64 = 2;
                out.text(2, error)?;
                out.uint(3, ERROR)
            }),
        }
    })
}

fn attribute(
    out: &mut Writer<'_>,
    field: u32,
    key: &str,
    value: &AttributeValue,
) -> Result<(), Full> {
    out.message(field, |out| {
        out.text(1, key)?;
        out.message(2, |out| match value {
            AttributeValue::Text(text) => out.text(1, text),
            AttributeValue::Number(number) => out.uint(3, *number),
        })
    })
}

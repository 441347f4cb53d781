//! JSON output: one line per report, a format that clients rely on.
//!
//! Numbers are in base units and unknown values are `null`. Released keys never change.

use super::ReportPart;
use core::fmt::{self, Write};
use rayos_base::json::{JsonEscaper, JsonString};
use rayos_base::report::{BlockKind, BlockView, Report, Value};

pub(crate) fn write_part(report: &Report, part: ReportPart, out: &mut dyn Write) -> fmt::Result {
    match (part, part.block(report)) {
        (ReportPart::Start, _) => write_start(report, out),
        (ReportPart::Open(index), Some(block)) => write_open(&block, index, out),
        (ReportPart::Row(_, row), Some(block)) => write_row(&block, row, out),
        (ReportPart::Close(_), Some(block)) => match block.kind() {
            BlockKind::Fields => out.write_str("}}"),
            _ => out.write_str("]}"),
        },
        (ReportPart::End, _) => write_end(report, out),
        _ => Ok(()),
    }
}

fn write_start(report: &Report, out: &mut dyn Write) -> fmt::Result {
    write!(out, "{{\"command\":{},", JsonString(report.command()))?;
    match report.error() {
        Some(error) => write!(out, "\"ok\":false,\"error\":{}", JsonString(error))?,
        None => out.write_str("\"ok\":true")?,
    }
    if has_block_list(report) {
        out.write_str(",\"report\":[")?;
    }
    Ok(())
}

/// The blocks of a failed command are the details of its error.
fn has_block_list(report: &Report) -> bool {
    report.error().is_none() || report.block_count() > 0
}

fn write_open(block: &BlockView<'_>, index: usize, out: &mut dyn Write) -> fmt::Result {
    let comma = if index > 0 { "," } else { "" };
    let kind = block.kind();
    write!(
        out,
        "{comma}{{\"kind\":{},\"title\":{},",
        JsonString(kind.name()),
        JsonString(block.title())
    )?;
    match kind {
        BlockKind::Fields => out.write_str("\"fields\":{"),
        BlockKind::Text => out.write_str("\"lines\":["),
        BlockKind::Table | BlockKind::Data => {
            out.write_str("\"columns\":[")?;
            for (column, name) in block.columns().iter().enumerate() {
                let comma = if column > 0 { "," } else { "" };
                write!(out, "{comma}{}", JsonString(name))?;
            }
            out.write_str("],\"rows\":[")
        }
    }
}

fn write_row(block: &BlockView<'_>, row: usize, out: &mut dyn Write) -> fmt::Result {
    if row > 0 {
        out.write_char(',')?;
    }
    match block.kind() {
        BlockKind::Fields => {
            write!(out, "{}:", JsonString(block.key(row, 1)))?;
            write_value(block.value(row, 1), out)
        }
        BlockKind::Text => write_value(block.value(row, 0), out),
        BlockKind::Table | BlockKind::Data => write_table_row(block, row, out),
    }
}

fn write_table_row(block: &BlockView<'_>, row: usize, out: &mut dyn Write) -> fmt::Result {
    for column in 0..block.columns().len() {
        out.write_char(if column == 0 { '[' } else { ',' })?;
        write_value(block.value(row, column), out)?;
    }
    out.write_char(']')
}

fn write_end(report: &Report, out: &mut dyn Write) -> fmt::Result {
    if has_block_list(report) {
        out.write_char(']')?;
    }
    if report.is_truncated() {
        out.write_str(",\"cut\":true")?;
    }
    out.write_str("}\n")
}

fn write_value(value: Value<'_>, out: &mut dyn Write) -> fmt::Result {
    match value {
        Value::Unknown | Value::Ratio { to: 0, .. } => out.write_str("null"),
        Value::Bool(value) => write!(out, "{value}"),
        Value::Count(count) => write!(out, "{count}"),
        Value::Signed(number) => write!(out, "{number}"),
        Value::Ratio { of, to } => write_ratio(u128::from(of), u128::from(to), out),
        Value::Text(text) => write!(out, "{}", JsonString(text)),
        Value::Format(text) => write_quoted(text, out),
        Value::Line(line) => write_quoted(format_args!("{line}"), out),
    }
}

fn write_quoted(text: fmt::Arguments<'_>, out: &mut dyn Write) -> fmt::Result {
    out.write_char('"')?;
    fmt::write(&mut JsonEscaper(out), text)?;
    out.write_char('"')
}

/// Writes a decimal number, rounded to six places, without trailing zeros.
fn write_ratio(of: u128, to: u128, out: &mut dyn Write) -> fmt::Result {
    const SCALE: u128 = 1_000_000;
    let millionths = (of * SCALE + to / 2) / to;
    write!(out, "{}", millionths / SCALE)?;
    let mut rest = millionths % SCALE;
    let mut width = 6;
    if rest == 0 {
        return Ok(());
    }
    while rest.is_multiple_of(10) {
        rest /= 10;
        width -= 1;
    }
    write!(out, ".{rest:0width$}")
}

#[cfg(test)]
mod tests {
    use super::super::{RenderMode, ReportRenderer};
    use super::*;
    use std::string::String;

    fn render(report: &Report) -> String {
        let mut renderer = ReportRenderer::new(RenderMode::Json);
        let mut bytes = [0; 64 * 1024];
        let count = renderer.render(report, &mut bytes);
        assert!(renderer.is_done());
        String::from_utf8(bytes[..count].to_vec()).unwrap()
    }

    #[test]
    fn a_report_has_the_documented_format() {
        let mut report = Report::new();
        report.begin("mem status");
        report
            .fields("memory")
            .count("total_bytes", 133_169_152)
            .count("heap_used_bytes", 581_632)
            .unknown("tpm");
        report
            .table("pools", &["name", "used", "high_water", "capacity"])
            .row(&["threads".into(), 9u64.into(), 11u64.into(), 64u64.into()]);
        assert_eq!(
            render(&report),
            concat!(
                r#"{"command":"mem status","ok":true,"report":["#,
                r#"{"kind":"fields","title":"memory","fields":{"total_bytes":133169152,"heap_used_bytes":581632,"tpm":null}},"#,
                r#"{"kind":"table","title":"pools","columns":["name","used","high_water","capacity"],"rows":[["threads",9,11,64]]}]}"#,
                "\n"
            )
        );
    }

    #[test]
    fn an_error_has_the_documented_format() {
        let mut report = Report::new();
        report.begin("mem staus");
        report.fail(format_args!(
            "unknown subcommand \"staus\" of mem; did you mean \"status\"?"
        ));
        assert_eq!(
            render(&report),
            concat!(
                r#"{"command":"mem staus","ok":false,"error":"unknown subcommand \"staus\" of mem; did you mean \"status\"?"}"#,
                "\n"
            )
        );
    }

    #[test]
    fn every_control_character_is_escaped() {
        let mut report = Report::new();
        let text: String = (0u32..=0xa0).filter_map(char::from_u32).collect();
        report.text("t").line(text.as_str());
        let line = render(&report);
        assert!(line.trim_end_matches('\n').chars().all(|c| !c.is_control()));
        assert!(line.contains(r"\u0000\u0001\u0002\u0003"));
        assert!(line.contains(r#"\t\n\u000b\u000c\r"#));
        assert!(line.contains(r##" !\"#"##) && line.contains(r"[\\]") && line.contains(r"~\u007f"));
    }

    #[test]
    fn a_ratio_is_a_number_and_a_cut_report_says_so() {
        let mut report = Report::new();
        report
            .fields("f")
            .value("a_ratio", Value::Ratio { of: 1, to: 8 })
            .value("b_ratio", Value::Ratio { of: 2, to: 3 })
            .value("c_ratio", Value::Ratio { of: 3, to: 3 })
            .value("d_ratio", Value::Ratio { of: 3, to: 0 });
        let line = render(&report);
        assert!(
            line.contains(r#""a_ratio":0.125,"b_ratio":0.666667,"c_ratio":1,"d_ratio":null"#),
            "{line}"
        );
        for _ in 0..1000 {
            report.fields("f");
        }
        assert!(render(&report).ends_with("],\"cut\":true}\n"));
    }
}

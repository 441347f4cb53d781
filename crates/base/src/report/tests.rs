//! Tests of a report's rows, limits and ordering.

use super::*;
use std::format;
use std::string::ToString;
use std::vec::Vec;

fn texts(report: &Report, block: usize, column: usize) -> Vec<std::string::String> {
    let block = report.block(block).unwrap();
    (0..block.row_count())
        .map(|row| match block.value(row, column) {
            Value::Text(text) => text.to_string(),
            Value::Count(count) => count.to_string(),
            _ => "?".to_string(),
        })
        .collect()
}

#[test]
fn values_round_trip() {
    let mut report = Report::new();
    report.begin("mem");
    report
        .fields("memory")
        .count("total_bytes", 5)
        .text("kind", "small")
        .unknown("tpm");
    report
        .table("pools", &["name", "used"])
        .row(&["threads".into(), 9u64.into()])
        .row(&[format_args!("pool {}", 2).into(), Value::Unknown]);
    report.text("note").line("one").line("two");
    assert_eq!(texts(&report, 0, 0), ["total_bytes", "kind", "tpm"]);
    assert_eq!(texts(&report, 0, 1), ["5", "small", "?"]);
    assert_eq!(report.block(0).unwrap().key(0, 1), "total_bytes");
    assert_eq!(texts(&report, 1, 0), ["threads", "pool 2"]);
    assert_eq!(texts(&report, 2, 0), ["one", "two"]);
    assert!(!report.is_truncated());
}

#[test]
fn a_row_that_does_not_fit_is_omitted_and_marks_truncation() {
    let mut report = Report::new();
    let mut table = report.table("t", &["a", "b", "c"]);
    for row in 0..REPORT_CELLS_MAX as u64 {
        table.row(&[row.into(), row.into(), "x".into()]);
    }
    assert!(report.is_truncated());
    assert_eq!(report.block(0).unwrap().row_count(), REPORT_CELLS_MAX / 3);
    assert_eq!(report.text.len(), REPORT_CELLS_MAX / 3);
}

#[test]
fn text_and_blocks_are_bounded_too() {
    let mut report = Report::new();
    let long = "x".repeat(REPORT_TEXT_BYTES - 1);
    report.text("a").line(long.as_str()).line("yy").line("z");
    assert_eq!(
        (report.is_truncated(), report.text.len()),
        (true, REPORT_TEXT_BYTES)
    );
    assert_eq!(report.block(0).unwrap().row_count(), 2);

    report.begin("next");
    assert!(!report.is_truncated());
    for _ in 0..=REPORT_BLOCKS_MAX {
        report.fields("f").count("n", 1);
    }
    assert_eq!(
        (report.is_truncated(), report.block_count()),
        (true, REPORT_BLOCKS_MAX)
    );
}

#[test]
fn overflows_are_counted_across_commands() {
    let mut report = Report::new();
    for _ in 0..2 {
        report.begin("x");
        let long = "x".repeat(REPORT_TEXT_BYTES);
        report.text("t").line(long.as_str()).line("y");
    }
    report.begin("x");
    let [blocks, _, text] = report.usages();
    assert_eq!(
        (blocks.used, blocks.high_water, blocks.refused),
        (Some(0), Some(1), Some(0))
    );
    assert_eq!((text.used, text.refused), (Some(0), Some(2)));
    assert_eq!(text.high_water, Some(REPORT_TEXT_BYTES as u64));
}

#[test]
fn never_reallocates() {
    let mut report = Report::new();
    let before = (
        report.blocks.capacity(),
        report.rows.capacity(),
        report.cells.capacity(),
        report.text.capacity(),
    );
    for _ in 0..2 * REPORT_CELLS_MAX {
        report.text("t").line(format!("{:0100}", 7).as_str());
    }
    let after = (
        report.blocks.capacity(),
        report.rows.capacity(),
        report.cells.capacity(),
        report.text.capacity(),
    );
    assert_eq!(before, after);
}

#[test]
fn filtering_sorting_and_limiting_affect_only_one_block() {
    let mut report = Report::new();
    for _ in 0..2 {
        let mut table = report.table("t", &["n", "name"]);
        for (number, name) in [(3u64, "c"), (1, "a"), (2, "b"), (1, "d")] {
            table.row(&[number.into(), name.into()]);
        }
    }
    report.sort_rows(0, 0, false);
    assert_eq!(texts(&report, 0, 1), ["a", "d", "b", "c"]);
    report.sort_rows(0, 0, true);
    assert_eq!(texts(&report, 0, 1), ["c", "b", "a", "d"]);
    report.sort_rows(0, 1, true);
    report.sort_rows(0, 0, false);
    assert_eq!(texts(&report, 0, 1), ["d", "a", "b", "c"]);
    report.retain_rows(0, |block, row| {
        !matches!(block.value(row, 1), Value::Text("c" | "a"))
    });
    assert_eq!(texts(&report, 0, 1), ["d", "b"]);
    report.limit_rows(0, 1);
    assert_eq!(texts(&report, 0, 1), ["d"]);
    assert_eq!(texts(&report, 1, 1), ["c", "a", "b", "d"]);
    report.retain_blocks(|block| block.row_count() == 4);
    assert_eq!(report.block_count(), 1);
}

#[test]
fn an_error_replaces_earlier_output() {
    let mut report = Report::new();
    report.begin("mem staus");
    report.fields("f").count("n", 1);
    report.fail(format_args!("unknown subcommand"));
    assert_eq!(report.error(), Some("unknown subcommand"));
    assert_eq!((report.block_count(), report.command()), (0, "mem staus"));
}

/// Keeps rows whose number ends in 7, like a filter in a shell pipeline.
fn keep_sevens(report: &mut Report) {
    for index in 0..report.block_count() {
        report.retain_rows(
            index,
            |block, row| matches!(block.value(row, 0), Value::Count(number) if number % 10 == 7),
        );
    }
}

#[test]
fn a_filter_sees_every_row_even_if_not_all_fit() {
    let mut report = Report::new();
    report.set_filter(keep_sevens);
    report.text("before").line("this line goes");
    let mut table = report.table("t", &["n", "name"]);
    let rows = 3 * REPORT_CELLS_MAX as u64;
    for row in 0..rows {
        table.row(&[row.into(), format_args!("row {row}").into()]);
    }
    assert!(!report.is_truncated());
    keep_sevens(&mut report);
    let names = texts(&report, 1, 1);
    let sevens = (0..rows).filter(|number| number % 10 == 7);
    assert_eq!(names.len(), sevens.count());
    assert_eq!((&*names[0], &*names[1]), ("row 7", "row 17"));
    let [_, cells, text] = report.usages();
    assert_eq!((cells.refused, text.refused), (Some(0), Some(0)));
}

#[test]
fn a_filter_that_keeps_everything_leaves_a_full_report_as_it_is() {
    let mut report = Report::new();
    report.set_filter(|_| {});
    let mut table = report.table("t", &["n"]);
    for row in 0..2 * REPORT_CELLS_MAX as u64 {
        table.row(&[row.into()]);
    }
    assert!(report.is_truncated());
    assert_eq!(report.block(0).unwrap().row_count(), REPORT_CELLS_MAX);
}

#[test]
fn incremental_output_continues_the_last_block() {
    let mut report = Report::new();
    for name in ["one", "two"] {
        report.continue_table("t", &["name"]).row(&[name.into()]);
    }
    report.continue_text("t").line("three");
    assert_eq!(report.block_count(), 2);
    assert_eq!(texts(&report, 0, 0), ["one", "two"]);
}

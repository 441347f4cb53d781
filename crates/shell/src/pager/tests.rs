//! Tests of the pager's keys and output.

use super::*;
use crate::line::Output;
use std::boxed::Box;
use std::string::String;

const SIZE: TerminalSize = TerminalSize {
    columns: 80,
    rows: 5,
};
const MODE: RenderMode = RenderMode::Text { columns: Some(80) };

struct Reader {
    report: Report,
    pager: Pager,
}

impl Reader {
    fn new(lines: usize) -> Self {
        let mut report = Report::new();
        let mut text = report.text("");
        for number in 0..lines {
            text.line(format_args!("text {number}"));
        }
        let pager = Pager::new(&report, MODE, SIZE).unwrap();
        Self { report, pager }
    }

    /// Presses a key and returns the terminal output.
    fn press(&mut self, key: Key) -> String {
        let mut out = Box::new(Output::new());
        let mut writer = TerminalWriter::new(&mut out);
        let outcome = self.pager.on_key(key, &self.report, &mut writer);
        assert_eq!(outcome, PagerOutcome::Continue);
        self.draw(out)
    }

    fn draw(&mut self, mut out: Box<Output>) -> String {
        while self.pager.is_drawing() {
            self.pager
                .draw(&self.report, &mut TerminalWriter::new(&mut out));
        }
        let text: String = out.iter().map(|byte| char::from(*byte)).collect();
        text.replace("\r\n", "|").replace('\x1b', "^")
    }

    fn type_text(&mut self, text: &str) {
        text.chars().for_each(|character| {
            self.press(Key::Char(character));
        });
    }

    /// Presses a key and returns the numbers of the lines that are then drawn.
    fn page(&mut self, key: Key) -> std::vec::Vec<usize> {
        let shown = self.press(key);
        let lines = shown.split("text ").skip(1);
        lines
            .map(|line| line.split('|').next().unwrap().parse().unwrap())
            .collect()
    }
}

#[test]
fn only_reports_longer_than_the_screen_are_paged() {
    let mut report = Report::new();
    let mut text = report.text("");
    for _ in 0..4 {
        text.line("x");
    }
    assert!(Pager::new(&report, MODE, SIZE).is_none());
    report.text("").line("x");
    assert!(Pager::new(&report, MODE, SIZE).is_some());
}

#[test]
fn a_page_ends_with_a_status_row_that_the_next_page_erases() {
    let mut reader = Reader::new(9);
    let first = reader.draw(Box::default());
    assert_eq!(
        first,
        "text 0|text 1|text 2|text 3|^[7mline 4 of 9 (q quits, space goes on)^[m"
    );
    let second = reader.press(Key::Char(' '));
    assert!(second.starts_with("\r^[Ktext 4|"), "{second}");
}

#[test]
fn the_keys_are_those_of_less() {
    let mut reader = Reader::new(20);
    reader.draw(Box::default());
    assert_eq!(reader.page(Key::Char(' ')), [4, 5, 6, 7]);
    assert_eq!(reader.page(Key::Char('j')), [8]);
    assert_eq!(reader.page(Key::Up), [4, 5, 6, 7]);
    assert_eq!(reader.page(Key::Char('b')), [0, 1, 2, 3]);
    assert_eq!(reader.page(Key::Char('G')), [16, 17, 18, 19]);
    assert!(reader.page(Key::PageDown).is_empty());
    assert_eq!(reader.page(Key::Char('g')), [0, 1, 2, 3]);
    reader.press(Key::Char('/'));
    reader.type_text("t 1");
    assert_eq!(reader.page(Key::Enter), [1, 2, 3, 4]);
    assert_eq!(reader.page(Key::Char('n')), [10, 11, 12, 13]);
    reader.press(Key::Char('/'));
    reader.type_text("none");
    assert!(reader.press(Key::Enter).contains("not found: none"));
    let mut out = Box::new(Output::new());
    let outcome = reader.pager.on_key(
        Key::Char('q'),
        &reader.report,
        &mut TerminalWriter::new(&mut out),
    );
    assert_eq!(outcome, PagerOutcome::Quit);
}

#[test]
fn a_search_finds_a_character_that_spans_two_chunks() {
    let mut report = Report::new();
    report.text("").line(&*("x".repeat(CHUNK - 1) + "é"));
    let lines = Lines::new(RenderMode::Text { columns: None });
    assert_eq!(lines.find("é", 0, &report), Some(0));
}

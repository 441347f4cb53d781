//! The editor's guarantees to a session: bounds, counters and recovery.

use super::{PROMPT, Rig};
use crate::limits::{PASTE_BYTES_MAX, SESSION_OUTPUT_BYTES};
use crate::line::{EditorEvent, LineEditor, LineError, STEP_OUTPUT_MAX, TerminalSize};
use rayos_base::limits::LINE_MAX;

#[test]
fn a_typed_character_costs_one_byte_and_one_in_the_middle_its_tail() {
    let mut rig = Rig::new(None);
    rig.max_output = 0;
    rig.type_bytes(b"status");
    assert_eq!(rig.max_output, 1);
    rig.type_bytes(b"\x01X");
    assert_eq!(rig.max_output, "Xstatus\x1b[9G".len());
}

#[test]
fn a_megabyte_without_a_line_end_is_one_line_refused_with_one_bell() {
    let mut rig = Rig::new(None);
    for _ in 0..1_000_000 {
        assert_eq!(rig.type_byte(b'x'), None);
    }
    rig.check();
    assert_eq!(rig.editor.line().len(), LINE_MAX);
    assert_eq!(rig.terminal.bells, 1);
    assert_eq!(
        rig.type_byte(b'\r'),
        Some(EditorEvent::Rejected(LineError::TooLong))
    );
    assert_eq!(rig.editor.dropped_char_count(), 1_000_000 - LINE_MAX as u64);
    rig.type_bytes(b"help\r");
    assert_eq!((rig.lines_run, rig.last_line.as_str()), (1, "help"));
    assert!(rig.editor.history().oldest_first().eq(["help"]));
}

#[test]
fn lost_output_is_redrawn_on_the_next_key() {
    let mut rig = Rig::new(None);
    rig.type_bytes(b"ab");
    rig.type_with_output_space(b'\x01', 2);
    rig.type_bytes(b"c");
    rig.check();
    assert_eq!(rig.editor.line(), "cab");
}

#[test]
fn a_key_without_a_start_begins_a_line_of_its_own() {
    let mut editor = LineEditor::default();
    let mut out = std::boxed::Box::default();
    let complete = super::TestCompleter;
    let now = rayos_base::time::Instant::ZERO;
    editor.redraw(&mut out);
    editor.hide(&mut out);
    assert!(out.is_empty());
    assert_eq!(editor.step(now, b'a', &complete, &mut out), None);
    assert_eq!(editor.line(), "a");
    editor.start(PROMPT, &mut out);
    assert_eq!((editor.line(), editor.cursor()), ("", 0));
}

#[test]
fn editor_size_and_step_output_are_bounded() {
    assert!(size_of::<LineEditor>() <= 16 * 1024);
    const { assert!(STEP_OUTPUT_MAX <= SESSION_OUTPUT_BYTES) };
}

#[test]
fn a_terminal_is_asked_for_its_size_and_a_long_line_scrolls_in_it() {
    let mut rig = Rig::at_terminal(60);
    rig.type_bytes(b"\r");
    rig.answer_queries();
    let size = TerminalSize {
        columns: 60,
        rows: 24,
    };
    assert_eq!(rig.editor.terminal_size(), Some(size));
    assert!(rig.terminal.has_bracketed_paste);
    rig.type_bytes(&[b'x'; 200]);
    rig.check();
    rig.type_bytes(b"\x01\x1b[C\x1b[3~y");
    rig.check();
    rig.type_bytes(b"\r");
    assert!(
        !rig.terminal.responses.is_empty(),
        "it may have another size"
    );
}

#[test]
fn size_queries_skip_programs_and_stop_for_silent_terminals() {
    let mut rig = Rig::at_terminal(80);
    rig.type_bytes(b"one\ntwo\nthree\n");
    assert!(rig.terminal.responses.is_empty());
    let response_len = "\x1b[24;80R".len();
    for _ in 0..5 {
        rig.type_bytes(b"one\r");
    }
    assert_eq!(rig.terminal.responses.len(), 2 * response_len);
    assert_eq!(rig.editor.terminal_size(), None);
    rig.type_bytes(b"\x0c");
    assert_eq!(rig.terminal.responses.len(), 3 * response_len);
}

#[test]
fn a_window_that_becomes_narrower_shows_the_line_that_is_typed() {
    let mut rig = Rig::at_terminal(80);
    rig.type_bytes(b"\r");
    rig.answer_queries();
    rig.type_bytes(&[b'x'; 70]);
    rig.type_bytes(b"\x1b[24;40R");
    assert_eq!(
        rig.editor.terminal_size().map(|size| size.columns),
        Some(40)
    );
    let (before, _) = rig.terminal.around_cursor();
    assert!(
        before.starts_with("rayos> <") && before.len() < 40,
        "{before}"
    );
}

#[test]
fn an_oversized_paste_is_rejected_entirely() {
    let mut rig = Rig::new(None);
    rig.type_bytes(b"\x1b[200~");
    for _ in 0..=PASTE_BYTES_MAX / 11 {
        rig.type_bytes(b"echo pasted\n");
    }
    rig.type_bytes(b"end\x1b[201~");
    let refused = Some(EditorEvent::Rejected(LineError::PasteTooLong));
    assert_eq!((rig.type_byte(b'\r'), rig.lines_run), (refused, 0));
    rig.type_bytes(b"\x1b[200~echo a\n");
    rig.type_bytes(&[b'x'; LINE_MAX + 1]);
    rig.type_bytes(b"\nb\x1b[201~");
    assert_eq!((rig.type_byte(b'\r'), rig.lines_run), (refused, 0));
    rig.type_bytes(b"help\r");
    assert_eq!(rig.lines_run, 1);
}

#[test]
fn a_damaged_line_is_not_run_and_can_be_corrected() {
    let mut rig = Rig::new(None);
    rig.type_bytes(b"echo o\xffne");
    let refused = Some(EditorEvent::Rejected(LineError::Damaged));
    assert_eq!(rig.type_byte(b'\r'), refused);
    rig.type_bytes(b"\x1b[A\x1b[D\x1b[D\x7f\r");
    assert_eq!((rig.lines_run, rig.last_line.as_str()), (1, "echo one"));
    rig.type_bytes(b"\x1b[200~a\xff\nb\x1b[201~");
    assert_eq!((rig.type_byte(b'\r'), rig.lines_run), (refused, 1));
}

//! Tests of the text editor's keys and screen output.

use super::*;
use crate::line::{Output, TerminalWriter};
use std::string::String;

const SIZE: TerminalSize = TerminalSize {
    columns: 21,
    rows: 4,
};

fn editor(text: &str) -> TextEditor {
    TextEditor::new("notes", text, SIZE)
}

fn press(editor: &mut TextEditor, keys: &[Key]) {
    for key in keys {
        assert_eq!(editor.on_key(*key), EditorAction::Nothing, "{key:?}");
    }
}

/// The terminal output, with `^` for ESC.
fn draw(editor: &mut TextEditor) -> String {
    let mut out = Box::new(Output::new());
    while editor.draw(&mut TerminalWriter::new(&mut out)) {}
    let bytes: Vec<u8> = out.iter().copied().collect();
    String::from_utf8(bytes).unwrap().replace('\x1b', "^")
}

#[test]
fn keys_change_the_text_where_the_cursor_is() {
    use Key::*;
    let mut editor = editor("one\ntwo\n\nfour");
    press(&mut editor, &[Down, End, Char('é'), Enter, Tab, Char('x')]);
    assert_eq!(&*editor.contents(), "one\ntwoé\n\tx\n\nfour");
    press(&mut editor, &[Backspace, Backspace, Backspace, Backspace]);
    assert_eq!(&*editor.contents(), "one\ntwo\n\nfour");
    press(
        &mut editor,
        &[Home, Delete, Control('k'), Control('u'), Control('u')],
    );
    assert_eq!(&*editor.contents(), "one\nwo\nwo\n\nfour");
}

#[test]
fn up_and_down_keep_their_column_over_shorter_lines() {
    use Key::*;
    let mut editor = editor("abcdef\na\n\tx日z\nabc");
    press(
        &mut editor,
        &[End, Left, Down, Down, Down, Up, Up, Up, Char('!')],
    );
    assert_eq!(&*editor.contents(), "abcde!f\na\n\tx日z\nabc");
    press(&mut editor, &[PageDown, PageDown, Down, Char('?')]);
    assert!(editor.contents().ends_with("abc?"));
}

#[test]
fn quitting_with_unsaved_changes_needs_confirmation() {
    use Key::*;
    let mut editor = editor("a");
    assert_eq!(editor.on_key(Control('q')), EditorAction::Quit);
    press(&mut editor, &[Char('b'), Control('q')]);
    assert!(draw(&mut editor).contains("not saved"));
    press(&mut editor, &[Char('c'), Control('q')]);
    assert_eq!(editor.on_key(Control('q')), EditorAction::Quit);
    assert_eq!(editor.on_key(Control('s')), EditorAction::Save);
    editor.on_saved(Err("the disk is full"));
    press(&mut editor, &[Control('q')]);
    editor.on_saved(Ok(()));
    assert_eq!(editor.on_key(Control('q')), EditorAction::Quit);
}

#[test]
fn only_rows_that_changed_are_written_again() {
    let mut editor = editor("one\ntwo");
    let first = draw(&mut editor);
    let expected = "^[1;1Hone^[K^[2;1Htwo^[K^[3;1H~^[K^[4;1H^[7mnotes  ^S save  ^Q q^[m^[K^[1;1H";
    assert_eq!(first, expected);
    assert_eq!(draw(&mut editor), "^[1;1H");
    press(&mut editor, &[Key::Down]);
    assert_eq!(draw(&mut editor), "^[2;1H");
    press(&mut editor, &[Key::Char('x')]);
    let changed = draw(&mut editor);
    assert!(
        changed.starts_with("^[2;1Hxtwo^[K^[4;1H^[7mnotes (changed)"),
        "{changed}"
    );
    assert!(changed.ends_with("^[2;2H"));
}

#[test]
fn the_cursor_stays_on_the_screen() {
    let text: String = (0..50)
        .map(|line| std::format!("{line} {}\n", "x".repeat(line)))
        .collect();
    let mut editor = editor(&text);
    press(&mut editor, &[Key::Down; 49]);
    assert!(draw(&mut editor).contains("49 xxx"));
    press(&mut editor, &[Key::End]);
    assert!(draw(&mut editor).ends_with("^[3;11H"));
    press(&mut editor, &[Key::Up; 49]);
    assert!(draw(&mut editor).contains("^[1;1H0 ^[K"));
    press(&mut editor, &[Key::Backspace; 9]);
    assert!(draw(&mut editor).ends_with("^[1;1H"));
}

#[test]
fn line_ends_of_other_systems_stay_as_they_are() {
    let mut dos = editor("a\r\nb\r\n");
    press(&mut dos, &[Key::End, Key::Enter]);
    assert_eq!(&*dos.contents(), "a\r\n\r\nb\r\n");
    assert_eq!(&*editor("a\r\nb\n").contents(), "a\r\nb\n");
}

#[test]
fn a_text_that_is_full_says_so() {
    let mut editor = editor(&"x".repeat(TEXT_FILE_BYTES_MAX));
    press(&mut editor, &[Key::Char('y')]);
    assert_eq!(editor.contents().len(), TEXT_FILE_BYTES_MAX);
    assert!(draw(&mut editor).contains("full"));
}

#[test]
fn text_above_the_screen_can_change_between_two_draws() {
    use Key::*;
    let mut editor = editor("a\nb\nc\nd");
    press(&mut editor, &[Down; 3]);
    draw(&mut editor);
    press(&mut editor, &[Up, Up, Up, Char('日'), Down]);
    assert!(draw(&mut editor).starts_with("^[1;1H日a^[K"));
}

//! The width of characters on a screen.

use unicode_width::UnicodeWidthChar;

/// The width in cells: 0 for combining and control characters, 2 for wide ones.
pub fn char_width(character: char) -> usize {
    match character {
        ' '..='~' | '\u{ae}'..='\u{2ff}' | char::REPLACEMENT_CHARACTER => 1,
        // This Khmer sign abbreviates three characters. `unicode-width` counts three cells for it, but terminals draw
        // one.
        '\u{17d8}' => 1,
        _ => character.width().unwrap_or(0),
    }
}

pub fn display_width(text: &str) -> usize {
    if text.is_ascii() {
        return text.bytes().filter(|b| matches!(b, b' '..=b'~')).count();
    }
    text.chars().map(char_width).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_are_measured_as_terminals_draw_them() {
        let cases = [
            ('a', 1),
            ('é', 1),
            ('\u{301}', 0),
            ('\u{200d}', 0),
            ('日', 2),
            ('😀', 2),
            ('\u{fffd}', 1),
            ('\x07', 0),
        ];
        for (character, cells) in cases {
            assert_eq!(char_width(character), cells, "{character:?}");
        }
        assert_eq!(display_width("e\u{301} 日"), 4);
        let mut short_cut = ('\u{ae}'..='\u{2ff}').chain([char::REPLACEMENT_CHARACTER]);
        assert!(short_cut.all(|character| character.width() == Some(1)));
        assert!(('\0'..=char::MAX).all(|character| char_width(character) <= 2));
    }
}

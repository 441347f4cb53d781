//! Keyboard layouts us, de and fr: three characters per key.
//!
//! The rows list the characters of the 48 printing keys in the order of `position`; a blank
//! means no character.

use pc_keyboard::KeyCode;
use rayos_base::input::Keymap;

/// Indexes of the rows.
const PLAIN: usize = 0;
const SHIFT: usize = 1;
const ALT_GR: usize = 2;
/// Each entry holds a dead key's accent, the base letters it combines with, and the resulting accented letters.
const ACCENTS: [(char, &str, &str); 4] = [
    ('^', "aeiouAEIOU", "âêîôûÂÊÎÔÛ"),
    ('´', "aeiouyAEIOUY", "áéíóúýÁÉÍÓÚÝ"),
    ('`', "aeiouAEIOU", "àèìòùÀÈÌÒÙ"),
    ('¨', "aeiouyAEIOU", "äëïöüÿÄËÏÖÜ"),
];

/// The modifiers that choose a character.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct LevelModifiers {
    pub is_shift: bool,
    pub is_alt_gr: bool,
    pub is_caps_lock: bool,
}

pub(crate) struct Layout {
    levels: [&'static str; 3],
    /// The dead keys of each level: plain, Shift and AltGr.
    dead: [&'static str; 3],
    /// Whether the right Alt key is AltGr.
    pub has_alt_gr: bool,
    /// The character of the keypad's decimal key.
    pub keypad_decimal: char,
}

/// The character of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeySymbol {
    pub character: char,
    pub is_dead: bool,
}

impl Layout {
    pub(crate) fn of(keymap: Keymap) -> &'static Self {
        match keymap {
            Keymap::Us => &US,
            Keymap::De => &DE,
            Keymap::Fr => &FR,
        }
    }

    /// The character of a key; `None` for keys that print nothing.
    pub(crate) fn symbol(&self, key: KeyCode, shifts: LevelModifiers) -> Option<KeySymbol> {
        let position = position(key)?;
        // AltGr is ignored if the key has no character for it.
        if shifts.is_alt_gr
            && let Some(symbol) = self.at(position, ALT_GR)
        {
            return Some(symbol);
        }
        let plain = self.at(position, PLAIN);
        let shifted = self.at(position, SHIFT);
        let unlocked = if shifts.is_shift { shifted } else { plain };
        let capital = plain.and_then(|plain| capital_of(plain.character));
        let Some(capital) = capital.filter(|_| shifts.is_caps_lock) else {
            return unlocked;
        };
        if !shifts.is_shift {
            Some(KeySymbol {
                character: capital,
                is_dead: false,
            })
        } else if shifted.map(|symbol| symbol.character) == Some(capital) {
            plain
        } else {
            shifted
        }
    }

    fn at(&self, position: usize, level: usize) -> Option<KeySymbol> {
        let character = self.levels[level].chars().nth(position)?;
        (character != ' ').then(|| KeySymbol {
            character,
            is_dead: self.dead[level].chars().any(|dead| dead == character),
        })
    }
}

/// Returns the upper-case form for Caps Lock, or `None` if that form has several characters, as for ß.
fn capital_of(character: char) -> Option<char> {
    let mut upper = character.to_uppercase();
    match (upper.next(), upper.next()) {
        (Some(capital), None) if capital != character => Some(capital),
        _ => None,
    }
}

/// The index of a key in the rows: left to right, top to bottom.
fn position(key: KeyCode) -> Option<usize> {
    use KeyCode::*;
    #[rustfmt::skip]
    const ORDER: [KeyCode; 48] = [
        Oem8, Key1, Key2, Key3, Key4, Key5, Key6, Key7, Key8, Key9, Key0, OemMinus, OemPlus,
        Q, W, E, R, T, Y, U, I, O, P, Oem4, Oem6,
        A, S, D, F, G, H, J, K, L, Oem1, Oem3, Oem7,
        Oem5, Z, X, C, V, B, N, M, OemComma, OemPeriod, Oem2,
    ];
    ORDER.iter().position(|&other| other == key)
}

static US: Layout = Layout {
    levels: [
        concat!(
            "`1234567890-=",
            "qwertyuiop[]",
            "asdfghjkl;'\\",
            "<zxcvbnm,./"
        ),
        concat!(
            "~!@#$%^&*()_+",
            "QWERTYUIOP{}",
            "ASDFGHJKL:\"|",
            ">ZXCVBNM<>?"
        ),
        "",
    ],
    dead: ["", "", ""],
    has_alt_gr: false,
    keypad_decimal: '.',
};

static DE: Layout = Layout {
    levels: [
        concat!(
            "^1234567890ß´",
            "qwertzuiopü+",
            "asdfghjklöä#",
            "<yxcvbnm,.-"
        ),
        concat!(
            "°!\"§$%&/()=?`",
            "QWERTZUIOPÜ*",
            "ASDFGHJKLÖÄ'",
            ">YXCVBNM;:_"
        ),
        concat!(
            "  ²³   {[]}\\ ",
            "@ €        ~",
            "            ",
            "|      µ   "
        ),
    ],
    dead: ["^´", "`", ""],
    has_alt_gr: true,
    keypad_decimal: ',',
};

static FR: Layout = Layout {
    levels: [
        concat!(
            "²&é\"'(-è_çà)=",
            "azertyuiop^$",
            "qsdfghjklmù*",
            "<wxcvbn,;:!"
        ),
        concat!(
            " 1234567890°+",
            "AZERTYUIOP¨£",
            "QSDFGHJKLM%µ",
            ">WXCVBN?./§"
        ),
        concat!(
            "  ~#{[|`\\^@]}",
            "  €        ¤",
            "            ",
            "           "
        ),
    ],
    dead: ["^", "¨", ""],
    has_alt_gr: true,
    keypad_decimal: '.',
};

pub(crate) fn compose(accent: char, letter: char) -> Option<char> {
    let (_, letters, results) = ACCENTS.iter().find(|(sign, _, _)| *sign == accent)?;
    let index = letters.chars().position(|plain| plain == letter)?;
    results.chars().nth(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_character_for_each_key() {
        for layout in [&US, &DE, &FR] {
            for level in layout.levels.iter().filter(|level| !level.is_empty()) {
                assert_eq!(level.chars().count(), 48, "{level}");
            }
        }
    }

    #[test]
    fn all_of_ascii_can_be_typed_on_every_layout() {
        for layout in [&US, &DE, &FR] {
            for character in '!'..='~' {
                let is_dead_somewhere = layout.dead.concat().contains(character);
                let is_printed = layout.levels.concat().contains(character);
                assert!(is_printed || is_dead_somewhere, "{character}");
            }
        }
    }

    #[test]
    fn caps_lock_makes_capitals_of_letters_only() {
        let symbol = |layout: &Layout, key, is_shift| {
            let shifts = LevelModifiers {
                is_shift,
                is_caps_lock: true,
                ..LevelModifiers::default()
            };
            layout.symbol(key, shifts).map(|symbol| symbol.character)
        };
        assert_eq!(symbol(&DE, KeyCode::Oem1, false), Some('Ö'));
        assert_eq!(symbol(&DE, KeyCode::Oem1, true), Some('ö'));
        assert_eq!(symbol(&DE, KeyCode::OemMinus, false), Some('ß'));
        assert_eq!(symbol(&FR, KeyCode::Key2, false), Some('É'));
        assert_eq!(symbol(&FR, KeyCode::Key2, true), Some('2'));
        assert_eq!(symbol(&US, KeyCode::Key1, false), Some('1'));
    }

    #[test]
    fn every_letter_of_the_table_has_its_result() {
        for (accent, letters, results) in ACCENTS {
            assert_eq!(letters.chars().count(), results.chars().count(), "{accent}");
        }
        assert_eq!(compose('¨', 'U'), Some('Ü'));
        assert_eq!(compose('^', 'x'), None);
        assert_eq!(compose('x', 'a'), None);
    }
}

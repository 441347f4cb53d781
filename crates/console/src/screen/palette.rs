//! The sixteen colours of the screen.

/// Red, green and blue, 0 to 255 each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rgb(pub u8, pub u8, pub u8);

/// An index into the palette (0 to 15), as in escape sequences.
pub(crate) type Colour = u8;

pub(crate) const BACKGROUND: Colour = 0;
pub(crate) const FOREGROUND: Colour = 7;

/// The colour of the cursor.
pub(crate) const CURSOR: Rgb = Rgb(0xe6, 0xb4, 0x50);

const COLOURS: [Rgb; 16] = [
    Rgb(0x12, 0x17, 0x1f),
    Rgb(0xd9, 0x6c, 0x75),
    Rgb(0x8f, 0xbf, 0x7f),
    Rgb(0xd9, 0xae, 0x6c),
    Rgb(0x6c, 0x9f, 0xd9),
    Rgb(0xb2, 0x8c, 0xd9),
    Rgb(0x6c, 0xbf, 0xc2),
    Rgb(0xc5, 0xcd, 0xd6),
    Rgb(0x7d, 0x88, 0x96),
    Rgb(0xf0, 0x8a, 0x92),
    Rgb(0xad, 0xdb, 0x9c),
    Rgb(0xf2, 0xcc, 0x8f),
    Rgb(0x8f, 0xbd, 0xf2),
    Rgb(0xcd, 0xac, 0xf0),
    Rgb(0x90, 0xdc, 0xde),
    Rgb(0xf2, 0xf5, 0xf8),
];

pub(crate) fn rgb(colour: Colour) -> Rgb {
    COLOURS[usize::from(colour & 15)]
}

/// The background of a cell. Bright backgrounds are dimmed behind bright letters, which
/// would otherwise be illegible.
pub(crate) fn cell_background(background: Colour, foreground: Colour) -> Rgb {
    let is_bright = |colour: Colour| rgb(colour).grey() > 100;
    let cell_background = rgb(background);
    if background != foreground && is_bright(background) && is_bright(foreground) {
        cell_background.blend(rgb(BACKGROUND), 1, 2)
    } else {
        cell_background
    }
}

impl Rgb {
    /// Interpolates between two colours.
    pub(crate) fn blend(self, other: Self, step: u32, steps: u32) -> Self {
        let mix = |from: u8, to: u8| {
            ((u32::from(from) * (steps - step) + u32::from(to) * step) / steps) as u8
        };
        Self(
            mix(self.0, other.0),
            mix(self.1, other.1),
            mix(self.2, other.2),
        )
    }

    /// The perceived brightness (ITU-R BT.601).
    pub(crate) fn grey(self) -> u8 {
        ((u32::from(self.0) * 77 + u32::from(self.1) * 150 + u32::from(self.2) * 29) >> 8) as u8
    }
}

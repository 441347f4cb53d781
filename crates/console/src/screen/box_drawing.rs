//! Draws box-drawing and block characters, which must fit the cell exactly.
//!
//! These characters must join their neighbours without a gap, and the glyphs of a font do not.

/// A glyph bitmap: one coverage byte per pixel. It must be blank before a glyph is drawn.
pub(crate) struct Canvas<'a> {
    pub width: usize,
    pub height: usize,
    pub pixels: &'a mut [u8],
}

impl Canvas<'_> {
    /// Fills a rectangle, clipped to the cell.
    fn fill(&mut self, x: usize, y: usize, width: usize, height: usize, coverage: u8) {
        let right = (x + width).min(self.width);
        for line in y..(y + height).min(self.height) {
            let start = line * self.width;
            if let Some(run) = self.pixels.get_mut(start + x.min(right)..start + right) {
                run.fill(coverage);
            }
        }
    }
}

/// Whether a line leads from the middle of the cell to the left, right, top and bottom.
type Arms = [bool; 4];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stroke {
    Light,
    Heavy,
    Double,
}

/// Draws the character; returns false if it is not a supported box-drawing or block character.
pub(crate) fn draw(character: char, canvas: &mut Canvas<'_>) -> bool {
    if let Some((arms, stroke)) = arms(character) {
        draw_arms(arms, stroke, canvas);
        return true;
    }
    draw_block(character, canvas)
}

/// Draws the hollow box that stands for a character that the font lacks.
pub(crate) fn draw_missing(canvas: &mut Canvas<'_>) {
    let left = 1;
    let top = canvas.height / 5;
    let width = canvas.width.saturating_sub(2);
    let height = canvas.height - 2 * top;
    canvas.fill(left, top, width, height, 0xa0);
    canvas.fill(left + 1, top + 1, width.saturating_sub(2), height - 2, 0);
}

fn arms(character: char) -> Option<(Arms, Stroke)> {
    const SHAPES: [([bool; 4], &str, &str, &str); 15] = [
        ([true, true, false, false], "─╌┄┈", "━╍┅┉", "═"),
        ([false, false, true, true], "│╎┆┊", "┃╏┇┋", "║"),
        ([false, true, false, true], "┌╭", "┏", "╔"),
        ([true, false, false, true], "┐╮", "┓", "╗"),
        ([false, true, true, false], "└╰", "┗", "╚"),
        ([true, false, true, false], "┘╯", "┛", "╝"),
        ([false, true, true, true], "├", "┣", "╠"),
        ([true, false, true, true], "┤", "┫", "╣"),
        ([true, true, false, true], "┬", "┳", "╦"),
        ([true, true, true, false], "┴", "┻", "╩"),
        ([true, true, true, true], "┼", "╋", "╬"),
        ([true, false, false, false], "╴", "╸", ""),
        ([false, false, true, false], "╵", "╹", ""),
        ([false, true, false, false], "╶", "╺", ""),
        ([false, false, false, true], "╷", "╻", ""),
    ];

    if !('\u{2500}'..='\u{257f}').contains(&character) {
        return None;
    }

    const STROKES: [Stroke; 3] = [Stroke::Light, Stroke::Heavy, Stroke::Double];
    for (arms, light, heavy, double) in &SHAPES {
        for (characters, stroke) in [light, heavy, double].into_iter().zip(STROKES) {
            if characters.chars().any(|other| other == character) {
                return Some((*arms, stroke));
            }
        }
    }
    None
}

fn draw_arms(arms: Arms, stroke: Stroke, canvas: &mut Canvas<'_>) {
    let [left, right, up, down] = arms;
    let light = (canvas.width / 8).max(1);
    let thickness = match stroke {
        Stroke::Light => light,
        Stroke::Heavy => light * 2 + 1,
        Stroke::Double => return draw_double(arms, light, canvas),
    };
    let (x, y) = middle(canvas, thickness);
    let width = canvas.width;
    let height = canvas.height;
    if left {
        canvas.fill(0, y, x + thickness, thickness, 255);
    }
    if right {
        canvas.fill(x, y, width - x, thickness, 255);
    }
    if up {
        canvas.fill(x, 0, thickness, y + thickness, 255);
    }
    if down {
        canvas.fill(x, y, thickness, height - y, 255);
    }
}

/// The upper left corner of a stroke through the middle of the cell.
fn middle(canvas: &Canvas<'_>, thickness: usize) -> (usize, usize) {
    (
        canvas.width.saturating_sub(thickness) / 2,
        canvas.height.saturating_sub(thickness) / 2,
    )
}

/// Draws each arm as two parallel strokes. A stroke stops at the near edge of the junction if a perpendicular arm is on
/// its side, and otherwise extends to the far edge.
fn draw_double([left, right, up, down]: [bool; 4], thickness: usize, canvas: &mut Canvas<'_>) {
    let width = canvas.width;
    let height = canvas.height;
    let (x, y) = middle(canvas, 3 * thickness);
    let near_x = x;
    let near_y = y;
    let far_x = x + 2 * thickness;
    let far_y = y + 2 * thickness;
    for (stroke_y, is_blocked) in [(near_y, up), (far_y, down)] {
        if left {
            let end = if is_blocked { near_x } else { far_x };
            canvas.fill(0, stroke_y, end + thickness, thickness, 255);
        }
        if right {
            let start = if is_blocked { far_x } else { near_x };
            canvas.fill(start, stroke_y, width - start, thickness, 255);
        }
    }
    for (stroke_x, is_blocked) in [(near_x, left), (far_x, right)] {
        if up {
            let end = if is_blocked { near_y } else { far_y };
            canvas.fill(stroke_x, 0, thickness, end + thickness, 255);
        }
        if down {
            let start = if is_blocked { far_y } else { near_y };
            canvas.fill(stroke_x, start, thickness, height - start, 255);
        }
    }
}

fn draw_block(character: char, canvas: &mut Canvas<'_>) -> bool {
    let width = canvas.width;
    let height = canvas.height;
    let eighths = |whole: usize, count: u32| (whole * count as usize + 4) / 8;
    let code = character as u32;
    let (x, y, fill_width, fill_height, coverage) = match code {
        0x2580 => (0, 0, width, height / 2, 255),
        0x2581..=0x2588 => {
            let filled = eighths(height, code - 0x2580);
            (0, height - filled, width, filled, 255)
        }
        0x2589..=0x258f => (0, 0, eighths(width, 0x2590 - code), height, 255),
        0x2590 => (width / 2, 0, width - width / 2, height, 255),
        0x2591..=0x2593 => (0, 0, width, height, (code - 0x2590) as u8 * 64),
        _ => return draw_arrow(character, canvas) || draw_dots(character, canvas),
    };
    canvas.fill(x, y, fill_width, fill_height, coverage);
    true
}

fn draw_arrow(character: char, canvas: &mut Canvas<'_>) -> bool {
    let (is_horizontal, is_backwards) = match character {
        '→' => (true, false),
        '←' => (true, true),
        '↓' => (false, false),
        '↑' => (false, true),
        _ => return false,
    };

    let thickness = (canvas.width / 8).max(1);
    let (middle_x, middle_y) = middle(canvas, thickness);
    let length = canvas.width - 1;
    let (start, middle) = if is_horizontal {
        (0, middle_y)
    } else {
        (middle_y.saturating_sub(length / 2), middle_x)
    };

    // Draws column by column towards the tip; the height is twice the remaining distance.
    for step in 0..length {
        let left = length - 1 - step;
        let spread = if left <= length / 3 { left } else { 0 };
        let across = middle.saturating_sub(spread);
        let size = thickness + 2 * spread;
        let position = start + if is_backwards { left } else { step };
        if is_horizontal {
            canvas.fill(position, across, 1, size, 255);
        } else {
            canvas.fill(across, position, size, 1, 255);
        }
    }
    true
}

fn draw_dots(character: char, canvas: &mut Canvas<'_>) -> bool {
    let dot = (canvas.width / 6).max(1);
    match character {
        '…' => {
            let y = canvas.height * 3 / 4 - dot;
            for third in 0..3 {
                let x = (canvas.width * (2 * third + 1) / 6).saturating_sub(dot / 2);
                canvas.fill(x, y, dot, dot, 255);
            }
        }
        '•' => {
            let size = canvas.width / 2;
            let (x, y) = middle(canvas, size);
            canvas.fill(x, y, size, size, 255);
        }
        _ => return false,
    }
    true
}

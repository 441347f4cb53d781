//! Reads text from a screendump by matching glyph shapes.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, bail};
use noto_sans_mono_bitmap::{FontWeight, RasterHeight, get_raster, get_raster_width};
use xtask::qemu::Machine;
use xtask::workspace;

use crate::poll;

/// The minimum contrast of a character cell that is not blank.
const CONTRAST_MIN: u8 = 40;
/// Maximum mean squared difference in pixel coverage at which a glyph still matches.
const DIFFERENCE_MAX: u32 = 2500;

/// A picture of the screen, in grey.
pub struct Screenshot {
    width: usize,
    pixels: Vec<u8>,
}

impl Screenshot {
    /// Parses a PPM image with three bytes per pixel.
    pub fn parse(bytes: &[u8]) -> anyhow::Result<Screenshot> {
        let mut rest = bytes;
        let mut word = || {
            let end = rest.iter().position(u8::is_ascii_whitespace)?;
            let word = std::str::from_utf8(&rest[..end]).ok();
            rest = &rest[end + 1..];
            word
        };
        let header = [word(), word(), word(), word()].map(Option::unwrap_or_default);
        let width: usize = header[1].parse()?;
        let height: usize = header[2].parse()?;
        if header[0] != "P6" || header[3] != "255" || rest.len() < width * height * 3 {
            bail!("the screendump is no PPM picture of {width}x{height}");
        }
        // Use the brightest channel, so that red text is as legible as white.
        let grey = |pixel: &[u8; 3]| pixel.iter().copied().max().unwrap_or_default();
        Ok(Screenshot {
            width,
            pixels: rest.as_chunks().0.iter().map(grey).collect(),
        })
    }

    /// The text on the screen, with trailing spaces trimmed from each line.
    pub fn text(&self) -> String {
        let readings = [
            RasterHeight::Size16,
            RasterHeight::Size20,
            RasterHeight::Size24,
        ]
        .map(|size| self.read(size));
        // With the wrong font size, almost no glyph matches.
        let best = readings
            .into_iter()
            .max_by_key(|text| text.chars().filter(char::is_ascii_graphic).count());
        best.unwrap_or_default()
    }

    /// Reads the text at this font size. The left and top margins are one glyph width.
    fn read(&self, size: RasterHeight) -> String {
        let cell_width = get_raster_width(FontWeight::Regular, size);
        let cell_height = size.val();
        let margin = cell_width;
        let height = self.pixels.len() / self.width.max(1);

        let letters: Vec<(char, Vec<u8>)> = (' '..='~')
            .filter_map(|letter| {
                let raster = get_raster(letter, FontWeight::Regular, size)?;
                Some((letter, raster.pixels().to_vec()))
            })
            .collect();

        let mut known: HashMap<Vec<u8>, char> = HashMap::new();
        let mut text = String::new();
        for top in (margin..(height + 1).saturating_sub(margin + cell_height)).step_by(cell_height)
        {
            let mut line = String::new();
            for left in
                (margin..(self.width + 1).saturating_sub(margin + cell_width)).step_by(cell_width)
            {
                let cell: Vec<u8> = (top..top + cell_height)
                    .flat_map(|y| &self.pixels[y * self.width + left..][..cell_width])
                    .copied()
                    .collect();
                line.push(
                    *known
                        .entry(cell)
                        .or_insert_with_key(|cell| recognise(cell, &letters)),
                );
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

/// The letter that a cell shows, or the replacement character.
fn recognise(cell: &[u8], letters: &[(char, Vec<u8>)]) -> char {
    let low = cell.iter().copied().min().unwrap_or_default();
    let high = cell.iter().copied().max().unwrap_or_default();
    let contrast = high - low;
    if contrast < CONTRAST_MIN {
        return ' ';
    }
    let coverage: Vec<u8> = cell
        .iter()
        .map(|grey| (u32::from(grey - low) * 255 / u32::from(contrast)) as u8)
        .collect();
    let difference = |letter: &[u8]| -> u32 {
        let squares = coverage
            .iter()
            .zip(letter)
            .map(|(a, b)| u32::from(a.abs_diff(*b)).pow(2));
        squares.sum::<u32>() / cell.len() as u32
    };
    letters
        .iter()
        .map(|(letter, shape)| (difference(shape), *letter))
        .min()
        .filter(|(difference, _)| *difference <= DIFFERENCE_MAX)
        .map_or(char::REPLACEMENT_CHARACTER, |(_, letter)| letter)
}

/// Waits until the screen shows all of these texts, and returns its full text. Saves a screenshot in
/// `target/xtask/screens`.
pub fn wait_for_text(
    machine: &mut Machine,
    wanted: &[&str],
    name: &str,
    within: Duration,
) -> anyhow::Result<String> {
    let directory = workspace::cache_root().join("screens");
    std::fs::create_dir_all(&directory)?;
    let dump = directory.join(format!("{name}.ppm"));
    let screenshot = directory.join(format!("{name}.png"));
    let mut seen = String::new();
    let found = poll::until(&format!("{wanted:?} on the screen"), within, || {
        let answer = machine.qmp().screendump(&dump);
        answer.context("the screen cannot be dumped")?;
        seen = Screenshot::parse(&std::fs::read(&dump)?)?.text();
        Ok(wanted.iter().all(|it| seen.contains(it)).then_some(()))
    });
    machine.qmp().screendump(&screenshot)?;
    std::fs::remove_file(dump)?;
    found.with_context(|| format!("the screen ({}) shows:\n{seen}", screenshot.display()))?;
    Ok(seen)
}

/// Types a line on the machine's keyboard.
pub fn type_line(machine: &mut Machine, line: &str) -> anyhow::Result<()> {
    type_text(machine, &format!("{line}\n"))
}

/// Types a command at the prompt, no faster than the guest echoes it.
///
/// QEMU's USB keyboard queues 16 presses and releases, and drops the rest. A key whose release is dropped stays down.
pub fn type_command(machine: &mut Machine, line: &str, within: Duration) -> anyhow::Result<()> {
    const KEYS_AHEAD: usize = 6;
    let scratch = workspace::TempDir::new()?;
    let dump = scratch.path().join("echo.ppm");
    for start in (0..line.len()).step_by(KEYS_AHEAD) {
        let end = line.len().min(start + KEYS_AHEAD);
        type_text(machine, &line[start..end])?;
        let typed = line[..end].trim_end();
        poll::until(&format!("the echo of {typed:?}"), within, || {
            machine.qmp().screendump(&dump)?;
            let text = Screenshot::parse(&std::fs::read(&dump)?)?.text();
            let (_, input) = text.rsplit_once("rayos>").unwrap_or_default();
            Ok(input.trim_start().starts_with(typed).then_some(()))
        })?;
    }
    type_text(machine, "\n")
}

fn type_text(machine: &mut Machine, text: &str) -> anyhow::Result<()> {
    for letter in text.chars() {
        let key = match letter {
            'a'..='z' | '0'..='9' => letter.to_string(),
            ' ' => "spc".to_string(),
            '-' => "minus".to_string(),
            '=' => "equal".to_string(),
            '\n' => "ret".to_string(),
            other => bail!("no key is known for {other:?}"),
        };
        machine.qmp().send_keys(&[&key])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders blue text on a dark background.
    fn paint(lines: &[&str], size: RasterHeight, width: usize, height: usize) -> Vec<u8> {
        let mut pixels = vec![[10, 12, 14]; width * height];
        let cell_width = get_raster_width(FontWeight::Regular, size);
        for (row, line) in lines.iter().enumerate() {
            for (column, letter) in line.chars().enumerate() {
                let raster = get_raster(letter, FontWeight::Regular, size).unwrap();
                for (y, values) in raster.pixels().chunks(cell_width).enumerate() {
                    for (x, value) in values.iter().enumerate() {
                        let at = (cell_width + row * size.val() + y) * width
                            + cell_width * (column + 1)
                            + x;
                        pixels[at][2] = 14 + (u32::from(*value) * 200 / 255) as u8;
                    }
                }
            }
        }
        let mut bytes = format!("P6\n{width} {height}\n255\n").into_bytes();
        bytes.extend(pixels.concat());
        bytes
    }

    #[test]
    fn painted_text_is_read_in_every_size() {
        for size in [
            RasterHeight::Size16,
            RasterHeight::Size20,
            RasterHeight::Size24,
        ] {
            let lines = ["rayos> version", "", "0123456789 {}[]()", "Il1|O0 .,:;"];
            let text = Screenshot::parse(&paint(&lines, size, 640, 240))
                .unwrap()
                .text();
            assert_eq!(text.trim_end(), lines.join("\n"));
        }
    }

    #[test]
    fn a_broken_picture_is_an_error() {
        for bytes in [&b""[..], b"P6\n2 2\n255\nxx", b"P5\n1 1\n255\nxxx"] {
            assert!(Screenshot::parse(bytes).is_err());
        }
    }
}

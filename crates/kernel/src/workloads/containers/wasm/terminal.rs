//! The terminal of a WebAssembly program.
//!
//! WASI gives a program no way to change a terminal's modes. So the terminal always echoes the keys, and passes input
//! to the program in whole lines.

use alloc::vec::Vec;

/// The maximum length of an input line. As in Linux, further keys are dropped.
const LINE_BYTES_MAX: usize = 4095;
const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const DELETE: u8 = 0x7f;

#[derive(Default)]
pub(crate) struct LineDiscipline {
    line: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct ProgramInput {
    pub bytes: Vec<u8>,
    pub echo: Vec<u8>,
    pub has_ended: bool,
    pub is_interrupt: bool,
}

impl LineDiscipline {
    pub(crate) fn on_keys(&mut self, keys: &[u8]) -> ProgramInput {
        let mut input = ProgramInput::default();
        for &key in keys {
            match key {
                CTRL_C => input.is_interrupt = true,
                _ if input.has_ended => {}
                CTRL_D if self.line.is_empty() => input.has_ended = true,
                CTRL_D => input.bytes.append(&mut self.line),
                b'\r' | b'\n' => {
                    self.line.push(b'\n');
                    input.bytes.append(&mut self.line);
                    input.echo.extend_from_slice(b"\r\n");
                }
                BACKSPACE | DELETE if self.line.is_empty() => {}
                BACKSPACE | DELETE => {
                    let starts_character = |byte: &u8| *byte & 0xc0 != 0x80;
                    let last = self.line.iter().rposition(starts_character);
                    self.line.truncate(last.unwrap_or(0));
                    input.echo.extend_from_slice(b"\x08 \x08");
                }
                _ if self.line.len() < LINE_BYTES_MAX => {
                    self.line.push(key);
                    input.echo.push(key);
                }
                _ => {}
            }
        }
        input
    }
}

pub(crate) fn with_carriage_returns(output: &[u8]) -> Vec<u8> {
    let mut translated = Vec::new();
    for &byte in output {
        if byte == b'\n' {
            translated.push(b'\r');
        }
        translated.push(byte);
    }
    translated
}

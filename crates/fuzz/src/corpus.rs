//! The text format of seeds and regression inputs.
//!
//! An entry is `accept` or `reject`, the name of a harness, and the input. Indented lines continue it, and lines that
//! start with `#` are comments. The input consists of:
//!
//! - hexadecimal bytes, optionally repeated: `0800`, `ff*6`
//! - text in single quotes, where `\r` and `\n` are the only escapes
//! - `|` between messages
//! - `@name` for a WebAssembly program of the simulator
//! - `$spec` for the default `ServiceSpec` in postcard's encoding, so that a new field changes no seed

use crate::{SEPARATOR, Target, messages};
use rayos_base::digest::parse_hex;
use rayos_service_spec::ServiceSpec;

pub struct Entry {
    pub is_accepted: bool,
    pub input: Vec<u8>,
}

impl Target {
    pub fn corpus_entries(&self) -> Vec<Entry> {
        let text = self.corpus.replace("\n ", " ");
        let lines = text
            .lines()
            .filter(|it| !it.is_empty() && !it.starts_with('#'));
        let parse = |line| {
            self.parse(line)
                .unwrap_or_else(|| panic!("invalid entry: {line}"))
        };
        lines.map(parse).collect()
    }

    fn parse(&self, line: &str) -> Option<Entry> {
        let (verdict, rest) = line.split_once(' ')?;
        let (name, rest) = rest.split_once(' ')?;
        let mut input = vec![self.harnesses.iter().position(|it| it.0 == name)? as u8];
        for (index, part) in rest.split('\'').enumerate() {
            if index % 2 == 1 {
                input.extend(part.replace("\\r", "\r").replace("\\n", "\n").bytes());
                continue;
            }
            for word in part.split_whitespace() {
                input.extend(parse_word(word)?);
            }
        }
        let is_accepted = verdict == "accept";
        (is_accepted || verdict == "reject").then_some(Entry { is_accepted, input })
    }

    /// Formats an input as an entry, without the verdict.
    pub fn format_entry(&self, input: &[u8]) -> String {
        let ((name, _), bytes) = self.select(input);
        let is_text =
            |byte: &u8| matches!(byte, b' '..=b'~' | b'\r' | b'\n') && !b"'\"\\".contains(byte);
        let format_run = |run: &[u8]| {
            if run.len() > 3 && is_text(&run[0]) {
                format!(" '{}' ", run.escape_ascii())
            } else {
                run.iter().map(|byte| format!("{byte:02x}")).collect()
            }
        };
        let messages: Vec<String> = messages(bytes)
            .map(|it| {
                it.chunk_by(|a, b| is_text(a) == is_text(b))
                    .map(format_run)
                    .collect()
            })
            .collect();
        format!("{name} {}", messages.join(" | "))
    }
}

fn parse_word(word: &str) -> Option<Vec<u8>> {
    if word == "|" {
        return Some(SEPARATOR.into());
    }
    if word == "$spec" {
        return postcard::to_vec(&ServiceSpec::default()).ok();
    }
    if let Some(name) = word.strip_prefix('@') {
        return rayos_sim::programs::compile(name).ok();
    }
    let (hex, count) = word.split_once('*').unwrap_or((word, "1"));
    Some(parse_hex(hex, &mut vec![0; hex.len() / 2])?.repeat(count.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use crate::TARGETS;

    #[test]
    fn every_fuzz_input_gets_its_verdict() {
        let mut wrong = Vec::new();
        for target in TARGETS {
            for entry in target.corpus_entries() {
                let line = format!(
                    "{}: {:.100}",
                    target.name,
                    target.format_entry(&entry.input)
                );
                // Print the entry first, to identify the input if the harness panics.
                println!("{line}");
                if target.run(&entry.input) != entry.is_accepted {
                    wrong.push(line);
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn every_fuzz_harness_has_a_seed_that_it_accepts() {
        for target in TARGETS {
            let mut seeds = target.corpus_entries();
            seeds.retain(|it| it.is_accepted);
            for (index, (name, _)) in (0..).zip(target.harnesses) {
                assert!(seeds.iter().any(|it| it.input[0] == index), "{name}");
            }
        }
    }

    #[test]
    fn a_printed_fuzz_input_is_read_back_unchanged() {
        for target in TARGETS {
            for entry in target.corpus_entries() {
                let line = format!("reject {}", target.format_entry(&entry.input));
                assert_eq!(target.parse(&line).unwrap().input, entry.input, "{line}");
            }
        }
    }
}

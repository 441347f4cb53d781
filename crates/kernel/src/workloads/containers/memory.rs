//! What the disk keeps of images, secrets and containers, for the next boot.
//!
//! All of it is one text. When something has changed, the text goes to the log in parts; the newest one that is there
//! whole counts.

use super::Containers;
use super::container::{Container, State};
use super::images::{Image, Images};
use super::secrets::Secret;
use super::settings::{Restart, Settings};
use crate::storage::Storage;
use crate::subsystem::Around;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, parse_hex};
use rayos_base::fixed::Text;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

pub const LOG: LogArea = LogArea::small("containers", 26, 4);
/// Of the whole text; the log has room for some of them.
pub const KEPT_BYTES_MAX: usize = 64 << 10;
const PART_BYTES: usize = 4096;
/// Between entries, and between the words of one; neither can be typed.
const ENTRY_END: char = '\0';
const WORD_END: char = '\n';

#[derive(Default)]
pub struct Memory {
    /// There is something that the log does not have.
    pub is_changed: bool,
    /// The text that goes to the log, and the parts of it that are there.
    leaving: Option<(String, usize)>,
    /// What has come of a text, and in how many parts.
    coming: (Vec<u8>, u8),
    learned: Option<String>,
    /// The disk in use was asked.
    is_known: bool,
}

impl Memory {
    /// Is there a change whose writing can begin?
    pub const fn is_due(&self) -> bool {
        self.is_changed && self.is_known && self.leaving.is_none()
    }

    /// A record of the log; its first bytes are the part's number and how many there are.
    fn learn(&mut self, record: &[u8]) {
        let [number, count, part @ ..] = record else {
            return;
        };
        if *number == 0 {
            self.coming = Default::default();
        }
        let (text, parts) = &mut self.coming;
        if number == parts {
            text.extend_from_slice(part);
            *parts += 1;
            if parts == count {
                self.learned = String::from_utf8(core::mem::take(text)).ok();
            }
        }
    }

    /// The next record, unless all is written.
    fn next_record(&self) -> Option<Vec<u8>> {
        let (text, written) = self.leaving.as_ref()?;
        let count = text.len().div_ceil(PART_BYTES).max(1);
        let part = text.as_bytes().chunks(PART_BYTES).nth(*written);
        let mut record = Vec::from([*written as u8, count as u8]);
        record.extend_from_slice(part.unwrap_or_default());
        (*written < count).then_some(record)
    }
}

impl Containers {
    /// Learns what the disk has, and tells it what is new.
    pub(super) fn remember(&mut self, around: &mut Around) {
        let now = around.now();
        around.with(|storage: &mut Storage, _| {
            let memory = &mut self.memory;
            let log = storage.step_log(&LOG, now, &mut |_, record| memory.learn(record));
            let Some(log) = log else {
                // The next disk has its own images and secrets; what runs goes on.
                if core::mem::take(&mut self.memory.is_known) {
                    self.images = Images::default();
                    self.secrets.all.clear();
                    self.memory.is_changed = !self.all.is_empty();
                }
                return;
            };
            if !log.is_open() {
                return;
            }
            let is_known = core::mem::replace(&mut self.memory.is_known, true);
            if let Some(text) = self.memory.learned.take() {
                match is_known {
                    false => self.restore(now, &text),
                    // The log was read again; it may lack what came last.
                    true => self.memory.is_changed = true,
                }
            }
            if self.memory.is_changed && self.memory.leaving.is_none() {
                self.memory.is_changed = false;
                self.memory.leaving = Some((self.kept_text(), 0));
            }
            while let Some(record) = self.memory.next_record() {
                // What a busy log does not take is tried again in the next tick.
                if log.append_newest(&record).is_err() {
                    return;
                }
                if let Some((_, written)) = &mut self.memory.leaving {
                    *written += 1;
                }
            }
            self.memory.leaving = None;
        });
    }

    /// Is all on the disk that can be?
    pub(super) fn is_remembered(&self, around: &Around) -> bool {
        let logs = around.get::<Storage>().home.logs();
        logs.is_none_or(|logs| {
            let (log, memory) = (logs.get(&LOG), &self.memory);
            let is_written = !memory.is_changed && memory.leaving.is_none();
            !log.is_open() || (is_written && log.is_safe())
        })
    }

    pub(super) fn kept_text(&self) -> String {
        let mut text = String::new();
        for image in self.images.iter() {
            let Image { name, digest, size } = image;
            text += &format!("image\n{name}\n{}\n{size}{ENTRY_END}", Hex(digest));
        }
        for (name, secret) in &self.secrets.all {
            let kind = if secret.is_encrypted {
                "sealed"
            } else {
                "secret"
            };
            text += &format!("{kind}\n{name}\n{}{ENTRY_END}", Hex(&secret.bytes));
        }
        for container in self
            .all
            .iter()
            .filter(|it| it.settings.beside.is_none() && !it.settings.is_scheduled)
        {
            let (settings, state) = (&container.settings, container.state.name());
            let ending = container.ending.replace([WORD_END, ENTRY_END], " ");
            let digest = Hex(&settings.digest);
            text += &format!("container\n{state}\n{ending}\n{}\n{digest}", settings.image);
            for word in settings.words() {
                text.push(WORD_END);
                text += &word;
            }
            text.push(ENTRY_END);
        }
        text
    }

    fn restore(&mut self, now: Instant, text: &str) {
        for entry in text.split_terminator(ENTRY_END) {
            let words: Vec<&str> = entry.split(WORD_END).collect();
            match words[..] {
                ["image", name, digest, size] => {
                    let image = digest_of(digest).zip(size.parse().ok());
                    if let Some((digest, size)) = image {
                        let name = Text::cut_from(name);
                        // There was room for it when it was written.
                        let _ = self.images.set(Image { name, digest, size });
                    }
                }
                [kind @ ("secret" | "sealed"), name, digits] => {
                    let mut value = alloc::vec![0; digits.len() / 2];
                    if digits.is_empty() || parse_hex(digits, &mut value).is_some() {
                        let secret = Secret {
                            bytes: value,
                            is_encrypted: kind == "sealed",
                        };
                        self.secrets.all.insert(name.into(), secret);
                    }
                }
                ["container", state, ending, image, digest, ref words @ ..] => {
                    if let Ok(mut settings) = Settings::parse(image, words)
                        && let Some(digest) = digest_of(digest)
                        && self.check_name(&settings).is_ok()
                    {
                        settings.digest = digest;
                        self.all.push(restored(now, settings, state, ending));
                    }
                }
                _ => {}
            }
        }
        self.high_water = self.all.len();
    }
}

/// What ran when the power went is started again, unless its policy is to never do that.
fn restored(now: Instant, settings: Settings, state: &str, ending: &str) -> Container {
    let mut container = Container::new(settings, now);
    let ended = State::ENDED.into_iter().find(|it| it.name() == state);
    (container.state, container.ending) = match ended {
        Some(state) => (state, Text::cut_from(ending)),
        None if container.settings.restart == Restart::Never => {
            (State::Stopped, Text::cut_from("the node was restarted"))
        }
        None => (State::Starting, Text::new()),
    };
    container
}

fn digest_of(text: &str) -> Option<Digest> {
    let mut digest = Digest::default();
    (parse_hex(text, &mut digest)?.len() == digest.len()).then_some(digest)
}

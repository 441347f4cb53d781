//! Persists the lists of images, secrets and containers across boots.
//!
//! The state is one text snapshot. After a change it is appended to the log in parts; the newest complete snapshot
//! wins.

use super::Containers;
use super::container::{Container, State};
use super::images::{Image, Images};
use super::secrets::Secret;
use super::settings::{ContainerSettings, RestartPolicy};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, parse_hex};
use rayos_base::fixed::Text;
use rayos_base::time::Instant;
use rayos_wal::LogArea;

pub(super) const LOG: LogArea = LogArea::small("containers", 26, 4);
/// Maximum snapshot size; the log holds several snapshots.
pub(super) const SNAPSHOT_BYTES_MAX: usize = 64 << 10;
const PART_BYTES: usize = 4096;
/// The separators between entries and between fields. Neither character can be typed in a command.
const ENTRY_END: char = '\0';
const FIELD_END: char = '\n';

#[derive(Default)]
pub(super) struct ContainerPersistence {
    /// The snapshot being written, and the number of parts written.
    writing: Option<(String, usize)>,
    /// The snapshot being replayed, and the number of parts read.
    reading: (Vec<u8>, u8),
    replayed: Option<String>,
    /// Whether the current disk's log has been replayed.
    is_loaded: bool,
}

impl ContainerPersistence {
    /// Replays a log record. Its first two bytes are the part number and the part count.
    fn replay(&mut self, record: &[u8]) {
        let [number, count, part @ ..] = record else {
            return;
        };
        if *number == 0 {
            self.reading = Default::default();
        }
        let (text, parts) = &mut self.reading;
        if number == parts {
            text.extend_from_slice(part);
            *parts += 1;
            if parts == count {
                self.replayed = String::from_utf8(core::mem::take(text)).ok();
            }
        }
    }

    /// Returns the next log record to write, or `None` if everything has been written.
    fn next_record(&self) -> Option<Vec<u8>> {
        let (text, written) = self.writing.as_ref()?;
        let count = text.len().div_ceil(PART_BYTES).max(1);
        let part = text.as_bytes().chunks(PART_BYTES).nth(*written);
        let mut record = Vec::from([*written as u8, count as u8]);
        record.extend_from_slice(part.unwrap_or_default());
        (*written < count).then_some(record)
    }
}

impl Containers {
    const fn is_dirty(&self) -> bool {
        self.table.is_dirty || self.images.is_dirty || self.secrets.is_dirty
    }

    pub(super) const fn is_snapshot_due(&self) -> bool {
        self.is_dirty() && self.persistence.is_loaded && self.persistence.writing.is_none()
    }

    /// Replays the log, and writes pending changes to it.
    pub(super) fn persist(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|storage: &mut Storage, _| {
            let persistence = &mut self.persistence;
            let log = storage.step_log(&LOG, now, &mut |_, record| persistence.replay(record));
            let Some(log) = log else {
                // The disk is gone, so forget its images and secrets. Running containers continue.
                if core::mem::take(&mut self.persistence.is_loaded) {
                    self.images = Images::default();
                    self.secrets.all.clear();
                    self.secrets.is_dirty = false;
                    self.table.is_dirty = !self.table.all.is_empty();
                }
                return;
            };
            if !log.is_open() {
                return;
            }
            let is_loaded = core::mem::replace(&mut self.persistence.is_loaded, true);
            if let Some(text) = self.persistence.replayed.take() {
                match is_loaded {
                    false => self.restore(now, &text),
                    // The log was replayed again, and may lack the latest changes.
                    true => self.table.is_dirty = true,
                }
            }
            if self.is_snapshot_due() {
                self.table.is_dirty = false;
                self.images.is_dirty = false;
                self.secrets.is_dirty = false;
                self.persistence.writing = Some((self.snapshot(), 0));
            }
            while let Some(record) = self.persistence.next_record() {
                // If the log is busy, retry in the next tick.
                if log.append_evicting(&record).is_err() {
                    return;
                }
                if let Some((_, written)) = &mut self.persistence.writing {
                    *written += 1;
                }
            }
            self.persistence.writing = None;
        });
    }

    /// Whether all changes are durable, or there is no log to write to.
    pub(super) fn is_persisted(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        logs.is_none_or(|logs| {
            let (log, persistence) = (logs.get(&LOG), &self.persistence);
            let is_written = !self.is_dirty() && persistence.writing.is_none();
            !log.is_open() || (is_written && log.is_flushed())
        })
    }

    pub(super) fn snapshot(&self) -> String {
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
            .table
            .all
            .iter()
            .filter(|it| it.settings.parent.is_none() && !it.settings.is_scheduled)
        {
            let (settings, state) = (&container.settings, container.state.name());
            let exit_reason = container.exit_reason.replace([FIELD_END, ENTRY_END], " ");
            let digest = Hex(&settings.digest);
            text += &format!(
                "container\n{state}\n{exit_reason}\n{}\n{digest}",
                settings.image
            );
            for argument in settings.to_arguments() {
                text.push(FIELD_END);
                text += &argument;
            }
            text.push(ENTRY_END);
        }
        text
    }

    fn restore(&mut self, now: Instant, text: &str) {
        let were_images_dirty = self.images.is_dirty;
        for entry in text.split_terminator(ENTRY_END) {
            let fields: Vec<&str> = entry.split(FIELD_END).collect();
            match fields[..] {
                ["image", name, digest, size] => {
                    let image = digest_of(digest).zip(size.parse().ok());
                    if let Some((digest, size)) = image {
                        let name = Text::truncated(name);
                        // Ignore the result: the image fitted in the table when the snapshot was written.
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
                [
                    "container",
                    state,
                    exit_reason,
                    image,
                    digest,
                    ref fields @ ..,
                ] => {
                    if let Ok(mut settings) = ContainerSettings::parse(image, fields)
                        && let Some(digest) = digest_of(digest)
                        && self.table.check_name(&settings).is_ok()
                    {
                        settings.digest = digest;
                        self.table
                            .all
                            .push(restored(now, settings, state, exit_reason));
                    }
                }
                _ => {}
            }
        }
        self.images.is_dirty = were_images_dirty;
        self.table.high_water = self.table.all.len();
    }
}

/// Recreates a container. One that was running is started again, unless its restart policy is `never`.
fn restored(
    now: Instant,
    settings: ContainerSettings,
    state: &str,
    exit_reason: &str,
) -> Container {
    let mut container = Container::new(settings, now);
    let ended = State::parse(state).filter(|it| !it.is_alive());
    (container.state, container.exit_reason) = match ended {
        Some(state) => (state, Text::truncated(exit_reason)),
        None if container.settings.restart == RestartPolicy::Never => {
            (State::Stopped, Text::truncated("the node was restarted"))
        }
        None => (State::Starting, Text::new()),
    };
    container
}

pub(super) fn digest_of(text: &str) -> Option<Digest> {
    parse_hex(text, &mut Digest::default())?.try_into().ok()
}

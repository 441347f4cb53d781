//! Writes the kernel log to disk.

use crate::persist::limits::CHRONICLE_SHOWN_MAX;
use rayos_base::fixed::Vec;
use rayos_base::limits::LOG_TEXT_MAX;
use rayos_base::log::{Level, Log as KernelLog, Record};
use rayos_base::time::Instant;
use rayos_wal::{Log, Lsn};

/// Messages copied per batch; their ring is locked meanwhile, with interrupts off.
const MESSAGES_PER_BATCH: usize = 16;
const SOURCE_BYTES_MAX: usize = 32;
const HEADER_BYTES: usize = 3 * 8 + 2;

#[derive(Default)]
pub struct KernelLogWriter {
    /// The newest boot with messages on the disk.
    last: Option<Boot>,
    /// The number of that boot's newest message; `before` is the boot that preceded it.
    newest: Option<u64>,
    before: Option<Boot>,
    /// The number of this boot, once the log is open.
    boot: Option<u64>,
    next: u64,
    /// Identity of the log that `boot` refers to.
    identity: u64,
    /// Identity of the previously used log, and this boot's number in it.
    previous_log: Option<(u64, u64)>,
    is_blocked: bool,
}

#[derive(Clone, Copy)]
struct Boot {
    number: u64,
    first: Lsn,
    last: Lsn,
}

/// A log message as stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PersistedMessage<'a> {
    /// Boot numbers start at 1.
    pub boot: u64,
    pub number: u64,
    pub at: Instant,
    pub level: Level,
    pub source: &'a str,
    pub text: &'a str,
}

type Bytes = Vec<u8, { HEADER_BYTES + SOURCE_BYTES_MAX + LOG_TEXT_MAX }>;

impl<'a> PersistedMessage<'a> {
    /// Decodes a record; `None` if it is malformed.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (boot, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (at, rest) = rest.split_first_chunk()?;
        let ([level, length], rest) = rest.split_first_chunk()?;
        let (source, text) = rest.split_at_checked(usize::from(*length))?;
        Some(Self {
            boot: u64::from_le_bytes(*boot),
            number: u64::from_le_bytes(*number),
            at: Instant::from_nanos(u64::from_le_bytes(*at)),
            level: Level::ALL.into_iter().find(|it| code(*it) == *level)?,
            source: str::from_utf8(source).ok()?,
            text: str::from_utf8(text).ok()?,
        })
    }
}

/// A level's on-disk code: its distance from `error`, which is 0.
const fn code(level: Level) -> u8 {
    (level as i8 - Level::Error as i8) as u8
}

fn emit(boot: u64, record: &Record) -> Bytes {
    let source = record.source.as_bytes();
    let source = &source[..source.len().min(SOURCE_BYTES_MAX)];
    let mut bytes = Bytes::new();
    let mut put = |part: &[u8]| {
        let appended = bytes.extend_from_slice(part);
        invariant!(appended.is_ok(), "a message is longer than planned");
    };
    put(&boot.to_le_bytes());
    put(&record.number.to_le_bytes());
    put(&record.at.as_nanos().to_le_bytes());
    put(&[code(record.level), source.len() as u8]);
    put(source);
    put(record.text.as_str().as_bytes());
    bytes
}

impl KernelLogWriter {
    /// Replays a record found when the log was opened.
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        let Some(message) = PersistedMessage::parse(record) else {
            return;
        };
        let first = match self.last.filter(|last| last.number == message.boot) {
            Some(last) => last.first,
            None => {
                self.before = self.last;
                lsn
            }
        };
        self.newest = Some(message.number);
        self.last = Some(Boot {
            number: message.boot,
            first,
            last: lsn,
        });
    }

    /// Forgets the current disk; the next one is replayed from scratch.
    pub fn detach(&mut self) {
        self.last = None;
        self.newest = None;
        self.before = None;
        let previous_log = self.boot.take().map(|boot| (self.identity, boot));
        self.previous_log = previous_log.or(self.previous_log);
    }

    /// Resumes after a temporary disk failure without duplicating this boot's messages. Returns this boot's number on
    /// that disk.
    fn resume(&mut self, log: &Log) -> Option<u64> {
        let is_own = |last: &Boot| self.previous_log == Some((log.identity(), last.number));
        let last = self.last.filter(is_own)?;
        self.next = self.newest? + 1;
        self.last = self.before;
        Some(last.number)
    }

    pub fn step(&mut self, log: &mut Log, messages: &KernelLog) {
        self.is_blocked = false;
        if !log.is_open() {
            return;
        }
        let known = self.boot.or_else(|| self.resume(log));
        let boot = known.unwrap_or_else(|| {
            self.next = 0;
            self.last.map_or(0, |last| last.number) + 1
        });
        self.boot = Some(boot);
        self.identity = log.identity();
        let mut visited = 0;
        messages.visit_from(self.next, |record| {
            if visited == MESSAGES_PER_BATCH || self.is_blocked {
                return;
            }
            visited += 1;
            if log.append_evicting(&emit(boot, record)).is_err() {
                self.is_blocked = true;
                return;
            }
            self.next = record.number + 1;
        });
    }

    /// Whether `step` can make progress.
    pub fn is_due(&self, log: &Log, messages: &KernelLog) -> bool {
        log.is_open() && !self.is_blocked && self.next < messages.view().written
    }

    /// The number of the next message to write.
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// The newest messages of the boot before this one.
    pub fn earlier(&self, log: &Log) -> Option<(Lsn, Lsn)> {
        let last = self.last?;
        let shown = last.last.0.saturating_sub(CHRONICLE_SHOWN_MAX as u64 - 1);
        // The oldest may have been overwritten since.
        let first = last.first.max(Lsn(shown)).max(log.first_lsn());
        (first <= last.last).then_some((first, last.last))
    }

    /// Whether the records of earlier boots have been replayed.
    pub const fn is_replayed(&self) -> bool {
        self.boot.is_some()
    }
}

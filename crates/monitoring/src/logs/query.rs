//! Which streams and lines a reader asks for.

use super::record::{LogOrigin, RecordKind};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_history::{ChunkStore, StreamInfo, TimeRange};
use serde::{Deserialize, Serialize};

/// `project` is empty outside of projects.
pub fn stream_name(project: &str, service: &str, is_bound: bool) -> String {
    format!("logs/{}/{service}/{}", group(project), scope(is_bound))
}

/// No project's name begins with a hyphen.
const fn group(project: &str) -> &str {
    if project.is_empty() { "-" } else { project }
}

const fn scope(is_bound: bool) -> &'static str {
    if is_bound { "node" } else { "cluster" }
}

pub(super) fn service_of(stream: &str) -> &str {
    stream.split('/').nth(2).unwrap_or_default()
}

/// A field that is `None` matches everything.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LogSelector {
    /// Empty for what belongs to no project.
    pub project: Option<String>,
    pub service: Option<String>,
    pub is_bound: Option<bool>,
    pub replica: Option<u64>,
    /// See `LogOrigin`.
    pub container: Option<u64>,
}

impl LogSelector {
    pub(super) fn has_stream(&self, stream: &str) -> bool {
        let wanted = [
            self.project.as_deref().map(group),
            self.service.as_deref(),
            self.is_bound.map(scope),
        ];
        let mut parts = stream.split('/').skip(1).zip(wanted);
        parts.all(|(part, wanted)| wanted.is_none_or(|it| it == part))
    }

    pub(super) fn streams(&self, store: &ChunkStore) -> Vec<StreamInfo> {
        let mut prefix = String::from("logs/");
        if let Some(project) = &self.project {
            prefix.extend([
                group(project),
                "/",
                self.service.as_deref().unwrap_or_default(),
            ]);
        }
        let mut streams = store.list(&prefix);
        streams.retain(|it| self.has_stream(&it.name));
        streams
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "TimeRange")]
struct TimeRangeFields {
    since_ns: u64,
    until_ns: u64,
}

/// The default matches everything.
#[derive(Clone, Serialize, Deserialize)]
pub struct LogQuery {
    pub source: LogSelector,
    #[serde(with = "TimeRangeFields")]
    pub range: TimeRange,
    /// What a line must contain, in any case.
    pub text: String,
    pub kind: Option<RecordKind>,
    pub has_exits: bool,
    /// Asks for this many of the last matching lines.
    pub tail: Option<usize>,
    /// Asks for one `LogPage`, in which each line takes this many bytes beside its text. Otherwise the answer has no
    /// limit, and a node sends its streams one after the other.
    pub row_bytes: Option<usize>,
}

impl Default for LogQuery {
    fn default() -> Self {
        Self {
            source: LogSelector::default(),
            range: TimeRange::ALL,
            text: String::new(),
            kind: None,
            has_exits: true,
            tail: None,
            row_bytes: None,
        }
    }
}

impl LogQuery {
    pub(super) fn has_writer(&self, origin: LogOrigin, kind: RecordKind) -> bool {
        let has_kind = match self.kind {
            Some(wanted) => wanted == kind,
            None => self.has_exits || kind != RecordKind::Exit,
        };
        has_kind
            && self.source.replica.is_none_or(|it| it == origin.replica)
            && self
                .source
                .container
                .is_none_or(|it| it == origin.container)
    }

    /// `text` must be in lower case.
    pub(super) fn has_text(&self, bytes: &[u8]) -> bool {
        self.text.is_empty()
            || String::from_utf8_lossy(bytes)
                .to_lowercase()
                .contains(self.text.as_str())
    }
}

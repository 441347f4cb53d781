//! An event, and its form on a disk and between nodes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 320;
/// Nodes notice the loss or return of another within this time. A second loss takes longer.
const SAME_OBSERVATION_NS: u64 = 2_500_000_000;

/// The `node` of a record from a machine that is in no cluster yet, or whose disk is locked. It calls itself node 1.
pub(crate) const UNNUMBERED: u8 = 0;
pub(crate) const STREAM_PREFIX: &str = "events/";

named_enum! {
    /// Records hold the position of their kind, so add new kinds at the end.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum EventKind {
        Deployed => "deployed",
        Updated => "updated",
        Scaled => "scaled",
        RolledBack => "rolled-back",
        Stopped => "stopped",
        Started => "started",
        Deleted => "deleted",
        Moved => "moved",
        Restarted => "restarted",
        Failed => "failed",
        NodeJoined => "node-joined",
        NodeLost => "node-lost",
        NodeBack => "node-back",
        NodeRemoved => "node-removed",
        NodeBooted => "node-booted",
        NodeUpdated => "node-updated",
        LeaderChanged => "leader-changed",
        BackupDone => "backup-done",
        BackupFailed => "backup-failed",
        RestoreDone => "restore-done",
        RestoreFailed => "restore-failed",
        Configured => "configured",
        AlertFired => "alert-fired",
        AlertResolved => "alert-resolved",
        JobRun => "job-run",
        JobFailed => "job-failed",
        JobMissed => "job-missed",
        Paused => "paused",
        Resumed => "resumed",
        Killed => "killed",
    }
}

impl EventKind {
    /// What can repeat without anybody's doing has a stream of its own, so that it evicts no deployment.
    pub(crate) const fn stream_suffix(self) -> &'static str {
        match self {
            Self::Failed
            | Self::Restarted
            | Self::Paused
            | Self::Resumed
            | Self::Killed
            | Self::JobFailed
            | Self::JobMissed
            | Self::AlertFired
            | Self::AlertResolved => "/failures",
            _ => "/changes",
        }
    }

    /// Even a first boot has the other kinds. They are written and sent with the next urgent event.
    pub(crate) const fn is_urgent(self) -> bool {
        !matches!(self, Self::NodeBooted | Self::LeaderChanged)
    }
}

/// What has happened. Readers see it, so it holds no secret and no output of a workload.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimelineEvent {
    pub kind: EventKind,
    pub project: Option<String>,
    /// The name of the service, job, alert or resource, or `node 2`.
    pub subject: String,
    /// `None` if the cluster acted by itself.
    pub user: Option<String>,
    /// A sentence that says what happened, and why.
    pub text: String,
    /// For an event that several nodes may record: those with the same kind, project, subject and id are shown once.
    pub id: Option<u64>,
}

impl TimelineEvent {
    pub fn new(kind: EventKind, subject: &str, text: String) -> Self {
        Self {
            kind,
            project: None,
            subject: subject.into(),
            user: None,
            text,
            id: None,
        }
    }

    pub fn of_node(kind: EventKind, node: u8, text: String) -> Self {
        Self::new(kind, &format!("node {node}"), text)
    }

    pub(crate) fn truncate(&mut self) {
        let names = [&mut self.subject]
            .into_iter()
            .chain(&mut self.project)
            .chain(&mut self.user);
        for name in names {
            name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        }
        self.text
            .truncate(self.text.floor_char_boundary(TEXT_BYTES_MAX));
    }

    /// A full store evicts from the largest group, so each project is one, and each user outside of projects.
    pub(crate) fn stream(&self) -> String {
        let suffix = self.kind.stream_suffix();
        let user = self.user.as_deref().and_then(|it| it.strip_prefix("user-"));
        match &self.project {
            Some(project) => format!("{STREAM_PREFIX}{project}{suffix}"),
            None => format!("{STREAM_PREFIX}.{}{suffix}", user.unwrap_or_default()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimelineRecord {
    pub unix_ns: u64,
    /// The node that has recorded it.
    pub node: u8,
    pub event: TimelineEvent,
}

impl TimelineRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut record: Self = postcard::from_bytes(bytes).ok()?;
        record.event.truncate();
        Some(record)
    }

    /// Gives a record that leaves its node the number that the node has by now.
    pub(crate) fn numbered(mut self, node: u8) -> Self {
        if self.node == UNNUMBERED {
            self.node = node;
            let name = format!("node {node}");
            self.event.subject = self.event.subject.replace("node 1", &name);
            self.event.text = self.event.text.replace("node 1", &name);
            self.event.truncate();
        }
        self
    }

    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        let own = &self.event;
        let theirs = &other.event;
        let distance_ns = self.unix_ns.abs_diff(other.unix_ns);
        let is_same_occasion = match own.kind {
            // They are recorded without a majority, so no replicated state could give them an id.
            EventKind::NodeLost | EventKind::NodeBack => distance_ns < SAME_OBSERVATION_NS,
            _ if own.id.is_some() => own.id == theirs.id,
            _ => distance_ns == 0 && self == other,
        };
        is_same_occasion
            && own.kind == theirs.kind
            && own.subject == theirs.subject
            && own.project == theirs.project
    }
}

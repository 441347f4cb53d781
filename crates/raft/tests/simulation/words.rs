//! Human-readable messages, entries and memberships for scenarios.

use rayos_raft::{
    AppendReject, CampaignKind, EntryPayload, MemberConfig, MemberRole, Membership, RaftEntry,
    RaftMessage, RaftMessageBody,
};

pub fn describe(message: &RaftMessage) -> String {
    let term = message.term;
    match &message.body {
        RaftMessageBody::RequestVote { kind, last } => {
            let what = match kind {
                CampaignKind::PreVote => "would you vote for me",
                CampaignKind::Election => "vote for me",
                CampaignKind::Transfer => "the leader wants you to vote for me",
            };
            format!("{what} in term {term}? my last entry is {last}")
        }
        RaftMessageBody::PreVoteGranted => "I would".to_string(),
        RaftMessageBody::VoteGranted(_) => format!("you have my vote in term {term}"),
        RaftMessageBody::Rejected => format!("no; my term is {term}"),
        RaftMessageBody::AppendEntries(append) => {
            let before = append.previous;
            let commit = append.commit;
            let entries: Vec<_> = append.entries.iter().map(describe_entry).collect();
            let entries = if entries.is_empty() {
                "nothing".to_string()
            } else {
                entries.join(", ")
            };
            let beat = if append.stamp > 0 { ", answer" } else { "" };
            format!("after {before}: {entries}; committed {commit}{beat}")
        }
        RaftMessageBody::AppendResponse(appended) => {
            let verified = appended.verified;
            let stored = appended.stored.get();
            let rejection = match appended.reject {
                None => String::new(),
                Some(AppendReject::Mismatch { previous, hint }) => {
                    format!(", not {previous}; perhaps the same at {hint}")
                }
                Some(AppendReject::Full) => ", no memory for more".to_string(),
            };
            format!("same through {verified}, stored {stored}{rejection}")
        }
        RaftMessageBody::SnapshotChunk(chunk) => {
            let number = chunk.number;
            let count = chunk.count;
            let bytes = chunk.bytes.len();
            format!(
                "snapshot {}, part {number} of {count}, {bytes} bytes",
                chunk.at
            )
        }
        RaftMessageBody::ChunkAck { index, next } => {
            format!("snapshot {index}: part {next} is next")
        }
        RaftMessageBody::TimeoutNow => format!("lead after term {term}"),
        RaftMessageBody::Removed(through) => {
            format!("no; entries through {through} have removed you")
        }
        RaftMessageBody::WrongIdentity => "I have another disk now".to_string(),
    }
}

pub fn describe_entry(entry: &RaftEntry) -> String {
    match &entry.payload {
        EntryPayload::Noop => "start".to_string(),
        EntryPayload::Data(data) if data.len() > 20 => format!("{} bytes", data.len()),
        EntryPayload::Data(data) => format!("\"{}\"", String::from_utf8_lossy(data)),
        EntryPayload::Members(members) => format!("members {}", describe_members(members)),
    }
}

/// Formats a membership as `1 2 3 +4`, where 4 is a learner, or as `1 2 3 => 1 2 4` during a change.
pub fn describe_members(members: &Membership) -> String {
    let side = |part: fn(&MemberConfig) -> MemberRole| {
        let members = members.member_configs().iter();
        let names = members.filter_map(|it| match part(it) {
            MemberRole::Absent => None,
            MemberRole::Learner => Some(format!("+{}", it.member.node)),
            MemberRole::Voter => Some(it.member.node.to_string()),
        });
        names.collect::<Vec<_>>().join(" ")
    };
    if members.is_joint() {
        format!("[{} => {}]", side(|it| it.old_role), side(|it| it.role))
    } else {
        format!("[{}]", side(|it| it.role))
    }
}

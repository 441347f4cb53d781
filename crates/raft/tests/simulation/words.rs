//! Messages, entries and members as a person reads them in a scenario.

use rayos_raft::{BallotKind, Body, Content, Entry, Membership, Message, Obstacle, Part, Seat};

pub fn describe(message: &Message) -> String {
    let term = message.term;
    match &message.body {
        Body::Ask { ballot, last } => {
            let what = match ballot {
                BallotKind::Trial => "would you vote for me",
                BallotKind::Real => "vote for me",
                BallotKind::Handover => "the leader wants you to vote for me",
            };
            format!("{what} in term {term}? my last entry is {last}")
        }
        Body::TrialGranted => "I would".to_string(),
        Body::Granted(_) => format!("you have my vote in term {term}"),
        Body::Refused => format!("no; my term is {term}"),
        Body::Append(append) => {
            let (before, commit) = (append.before, append.commit);
            let entries: Vec<_> = append.entries.iter().map(describe_entry).collect();
            let entries = match entries.is_empty() {
                true => "nothing".to_string(),
                false => entries.join(", "),
            };
            let beat = if append.stamp > 0 { ", answer" } else { "" };
            format!("after {before}: {entries}; committed {commit}{beat}")
        }
        Body::Appended(appended) => {
            let (verified, stored) = (appended.verified, appended.stored.get());
            let obstacle = match appended.obstacle {
                None => String::new(),
                Some(Obstacle::Gap { before, hint }) => {
                    format!(", not {before}; perhaps the same at {hint}")
                }
                Some(Obstacle::Full) => ", no memory for more".to_string(),
            };
            format!("same through {verified}, stored {stored}{obstacle}")
        }
        Body::Chunk(chunk) => {
            let (number, count, bytes) = (chunk.number, chunk.count, chunk.bytes.len());
            format!(
                "snapshot {}, part {number} of {count}, {bytes} bytes",
                chunk.at
            )
        }
        Body::ChunkWanted { index, next } => format!("snapshot {index}: part {next} is next"),
        Body::Lead => format!("lead after term {term}"),
        Body::Removed(through) => format!("no; entries through {through} have removed you"),
        Body::Stranger => "I have another disk now".to_string(),
    }
}

pub fn describe_entry(entry: &Entry) -> String {
    match &entry.content {
        Content::Start => "start".to_string(),
        Content::Data(data) if data.len() > 20 => format!("{} bytes", data.len()),
        Content::Data(data) => format!("\"{}\"", String::from_utf8_lossy(data)),
        Content::Members(members) => format!("members {}", describe_members(members)),
    }
}

/// `1 2 3 +4`, where 4 is a learner; `1 2 3 => 1 2 4` during a change.
pub fn describe_members(members: &Membership) -> String {
    let side = |part: fn(&Seat) -> Part| {
        let seats = members.seats().iter();
        let words = seats.filter_map(|seat| match part(seat) {
            Part::Absent => None,
            Part::Learner => Some(format!("+{}", seat.member.node)),
            Part::Voter => Some(seat.member.node.to_string()),
        });
        words.collect::<Vec<_>>().join(" ")
    };
    match members.is_joint() {
        true => format!(
            "[{} => {}]",
            side(|seat| seat.before),
            side(|seat| seat.now)
        ),
        false => format!("[{}]", side(|seat| seat.now)),
    }
}

//! What a majority has reached.

use crate::membership::{Membership, Part, Seat};
use crate::{Member, RAFT_MEMBERS_MAX};
use rayos_base::fixed::Vec;

/// The highest value that a majority has reached, of the voters before a change and of those
/// after it; 0 without voters.
pub fn agreed(members: &Membership, reached: impl Fn(Member) -> u64) -> u64 {
    let majority = |part: fn(&Seat) -> Part| {
        let mut values: Vec<u64, RAFT_MEMBERS_MAX> = Vec::new();
        for seat in members.seats() {
            if part(seat) == Part::Voter {
                let kept = values.push(reached(seat.member));
                invariant!(kept.is_ok(), "more voters than members");
            }
        }
        let middle = values.len() / 2;
        match values.is_empty() {
            true => 0,
            false => *values.select_nth_unstable_by(middle, |a, b| b.cmp(a)).1,
        }
    };
    let now = majority(|seat| seat.now);
    match members.is_joint() {
        true => now.min(majority(|seat| seat.before)),
        false => now,
    }
}

pub fn has_majority(members: &Membership, agrees: impl Fn(Member) -> bool) -> bool {
    agreed(members, |member| agrees(member).into()) == 1
}

//! Majority calculations, including joint consensus.

use crate::membership::{MemberConfig, MemberRole, Membership};
use crate::{Member, RAFT_MEMBERS_MAX};
use rayos_base::fixed::Vec;

/// The highest value reached by majorities of both the old and the new voters; 0 without voters.
pub(crate) fn agreed(members: &Membership, reached: impl Fn(Member) -> u64) -> u64 {
    let majority = |role: fn(&MemberConfig) -> MemberRole| {
        let mut values: Vec<u64, RAFT_MEMBERS_MAX> = Vec::new();
        for config in members.configs() {
            if role(config) == MemberRole::Voter {
                let pushed = values.push(reached(config.member));
                invariant!(pushed.is_ok(), "more voters than members");
            }
        }
        let middle = values.len() / 2;
        match values.is_empty() {
            true => 0,
            false => *values.select_nth_unstable_by(middle, |a, b| b.cmp(a)).1,
        }
    };
    let new = majority(|config| config.role);
    match members.is_joint() {
        true => new.min(majority(|config| config.old_role)),
        false => new,
    }
}

pub(crate) fn has_majority(members: &Membership, agrees: impl Fn(Member) -> bool) -> bool {
    agreed(members, |member| agrees(member).into()) == 1
}

//! Cluster membership: voters, learners and joint configurations.

use crate::{Member, NodeId, RAFT_MEMBERS_MAX, RAFT_VOTERS_MAX, quorum};
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::fixed::Vec;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberRole {
    Absent,
    /// Receives all entries but does not vote.
    Learner,
    Voter,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberConfig {
    pub member: Member,
    pub role: MemberRole,
    /// Equal to `role`, except during a membership change.
    pub old_role: MemberRole,
}

/// The members and their roles. During a change, elections and commits need majorities of both the old *and* the new
/// voters (joint consensus).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    configs: Vec<MemberConfig, RAFT_MEMBERS_MAX>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// Adds a learner. An existing member with the same node ID has lost its disk and is removed.
    Add(Member),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("a cluster has at most {RAFT_VOTERS_MAX} voters and {RAFT_MEMBERS_MAX} members")]
    Full,
    #[error("node {0} is not a member")]
    Unknown(NodeId),
    #[error("the cluster needs a voter")]
    NoVoters,
    #[error("nothing to change")]
    Unchanged,
}

impl Membership {
    /// Returns `None` if there are no voters or too many.
    pub(crate) fn of_voters(voters: &[Member]) -> Option<Self> {
        let mut configs = Vec::new();
        for member in voters.iter().copied() {
            let (role, old_role) = (MemberRole::Voter, MemberRole::Voter);
            configs
                .push(MemberConfig {
                    member,
                    role,
                    old_role,
                })
                .ok()?;
        }
        (1..=RAFT_VOTERS_MAX)
            .contains(&voters.len())
            .then_some(Self { configs })
    }

    pub fn configs(&self) -> &[MemberConfig] {
        &self.configs
    }

    pub fn is_joint(&self) -> bool {
        self.configs
            .iter()
            .any(|config| config.role != config.old_role)
    }

    /// The voters of both the old and the new configuration.
    pub fn voters(&self) -> impl Iterator<Item = Member> {
        let votes = |config: &&MemberConfig| {
            config.role == MemberRole::Voter || config.old_role == MemberRole::Voter
        };
        self.configs
            .iter()
            .filter(votes)
            .map(|config| config.member)
    }

    pub fn is_voter(&self, member: Member) -> bool {
        self.voters().any(|voter| voter == member)
    }

    /// Whether the members that agree are enough to elect a leader.
    pub fn has_majority(&self, agrees: impl Fn(Member) -> bool) -> bool {
        quorum::has_majority(self, agrees)
    }

    pub fn contains(&self, member: Member) -> bool {
        self.configs.iter().any(|config| config.member == member)
    }

    /// The joint configuration that applies `changes`.
    pub fn change(&self, changes: &[MembershipChange]) -> Result<Self, MembershipError> {
        let mut next = self.clone();
        for change in changes {
            match *change {
                MembershipChange::Add(member) => next.add(member)?,
                MembershipChange::Promote(node) => next.set(node, MemberRole::Voter)?,
                MembershipChange::Demote(node) => next.set(node, MemberRole::Learner)?,
                MembershipChange::Remove(node) => next.set(node, MemberRole::Absent)?,
            }
        }
        let voters = next
            .configs
            .iter()
            .filter(|config| config.role == MemberRole::Voter);
        match voters.count() {
            0 => Err(MembershipError::NoVoters),
            1..=RAFT_VOTERS_MAX if next.is_joint() => Ok(next),
            1..=RAFT_VOTERS_MAX => Err(MembershipError::Unchanged),
            _ => Err(MembershipError::Full),
        }
    }

    /// The configuration after the change completes.
    pub(crate) fn leave_joint(&self) -> Self {
        let mut configs = self.configs.clone();
        configs.retain(|config| config.role != MemberRole::Absent);
        configs
            .iter_mut()
            .for_each(|config| config.old_role = config.role);
        Self { configs }
    }

    fn add(&mut self, member: Member) -> Result<(), MembershipError> {
        let is_here =
            |config: &MemberConfig| config.member == member && config.role != MemberRole::Absent;
        if self.configs.iter().any(is_here) {
            return Ok(());
        }
        // `Unknown` is normal here: the node ID is new.
        let _ = self.set(member.node, MemberRole::Absent);
        let (role, old_role) = (MemberRole::Learner, MemberRole::Absent);
        let config = MemberConfig {
            member,
            role,
            old_role,
        };
        self.configs.push(config).map_err(|_| MembershipError::Full)
    }

    fn set(&mut self, node: NodeId, role: MemberRole) -> Result<(), MembershipError> {
        let mut configs = self.configs.iter_mut();
        let config =
            configs.find(|config| config.member.node == node && config.role != MemberRole::Absent);
        config.ok_or(MembershipError::Unknown(node))?.role = role;
        Ok(())
    }

    pub(crate) fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.configs.len() as u8);
        for config in &self.configs {
            out.put(config.member);
            out.u8(config.role as u8 | (config.old_role as u8) << 4);
        }
    }

    pub(crate) fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let mut configs = Vec::new();
        for _ in 0..reader.u8()? {
            let member = reader.get()?;
            let roles = reader.u8()?;
            let (role, old_role) = (
                MemberRole::parse(roles & 15)?,
                MemberRole::parse(roles >> 4)?,
            );
            let config = MemberConfig {
                member,
                role,
                old_role,
            };
            configs.push(config).map_err(|_| DecodeError::Malformed)?;
        }
        Ok(Self { configs })
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        1 + 10 * self.configs.len()
    }
}

impl MemberRole {
    fn parse(code: u8) -> Result<Self, DecodeError> {
        [Self::Absent, Self::Learner, Self::Voter]
            .into_iter()
            .find(|role| *role as u8 == code)
            .ok_or(DecodeError::Malformed)
    }
}

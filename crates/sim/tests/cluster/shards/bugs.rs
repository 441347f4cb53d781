//! Deliberately injected bugs, to show that the simulation detects them.
//!
//! Each bug is simulated by rewriting a node's network calls into those that a buggy node would send.

use super::runs::{Tally, run};
use rayos_kernel::cluster::kv::ProposalId;
use rayos_kernel::cluster::kv::shards::ShardMessage;
use rayos_redis::entry::{EntryBuilder, StoreEntry};
use rayos_redis::sharding::{Blob, ShardOperation, ShardWork, SlotBlockSet};

#[derive(Clone, Copy, Debug)]
pub enum Bug {
    CommitIsDropped,
    AbortCommits,
    DecisionIsForgottenEarly,
    ParticipantDecidesAlone,
    RecoveryAsksForAnotherTransaction,
    PrepareChecksNoVersions,
    PrimaryChecksNoVersions,
    GatheredValuesAreNotWrittenBack,
    SourceIsNotFrozen,
    ExportSkipsKeys,
    SourceKeepsItsKeys,
}

fn unwatch(work: &mut ShardWork) {
    let entry = StoreEntry::parse(&work.entry.0).unwrap();
    let mut builder = EntryBuilder::transaction(entry.protocol, entry.database, &[]);
    for args in entry.commands {
        builder.push(args, usize::MAX);
    }
    work.entry = Blob(builder.as_bytes().into());
}

impl Bug {
    pub fn rewrite_calls(self, mut bundle: &[u8]) -> Vec<u8> {
        let mut changed = Vec::new();
        while let Some(mut message) = ShardMessage::decode_next(&mut bundle) {
            if let ShardMessage::Call { shard, entry, .. } = &mut message {
                let (label, operation) = ProposalId::parse_prefix(&entry.0).unwrap();
                let mut operation = ShardOperation::parse(operation).unwrap();
                self.change(*shard, &mut operation);
                label.emit(&mut entry.0);
                entry.0.extend(operation.to_entry());
            }
            changed.extend(message.to_bytes());
        }
        changed
    }

    fn change(self, shard: u32, operation: &mut ShardOperation) {
        use ShardOperation::*;
        match (self, operation) {
            (Self::CommitIsDropped, Finish { is_committed, .. }) => *is_committed = false,
            (Self::AbortCommits, Finish { is_committed, .. }) => *is_committed = true,
            (Self::DecisionIsForgottenEarly, Decide { others, .. }) => others.clear(),
            (Self::ParticipantDecidesAlone, Prepare { primary, .. }) => *primary = shard,
            (Self::RecoveryAsksForAnotherTransaction, Resolve(id)) => id.boot = 0,
            (Self::PrepareChecksNoVersions, Prepare { work, .. })
            | (Self::PrimaryChecksNoVersions, Decide { work, .. }) => unwatch(work),
            (Self::GatheredValuesAreNotWrittenBack, Prepare { work, .. }) => work.items.0.clear(),
            (Self::SourceIsNotFrozen, Freeze(transfer))
            | (Self::SourceKeepsItsKeys, Release(transfer)) => {
                transfer.blocks = SlotBlockSet::default()
            }
            (Self::ExportSkipsKeys, Export(_, cursor)) => cursor.1 += 1 << 44,
            _ => {}
        }
    }
}

#[test]
fn every_planted_bug_is_found() {
    use Bug::*;
    // Each bug is paired with a seed that is known to expose it.
    for (bug, first) in [
        (CommitIsDropped, 0),
        (AbortCommits, 2),
        (DecisionIsForgottenEarly, 35),
        (ParticipantDecidesAlone, 78),
        (RecoveryAsksForAnotherTransaction, 9),
        (PrepareChecksNoVersions, 1),
        (PrimaryChecksNoVersions, 0),
        (GatheredValuesAreNotWrittenBack, 0),
        (SourceIsNotFrozen, 0),
        (ExportSkipsKeys, 0),
        (SourceKeepsItsKeys, 0),
    ] {
        let found = (first..first + 200)
            .find_map(|seed| Some((seed, run(seed, Some(bug), &mut Tally::default()).err()?)));
        println!(
            "{bug:?}: {:?}",
            found.unwrap_or_else(|| panic!("{bug:?} is not found"))
        );
    }
}

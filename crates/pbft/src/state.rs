//! The ledger state after each batch, and quorum-signed checkpoints.

use crate::batch::{LedgerRequest, RequestBatch};
use crate::consent::{Consent, LedgerMemberChange};
use crate::statement::{QuorumCertificate, Signer, Statement, StatementKind, StatementVerifier};
use crate::{BFT_MEMBERS_MAX, EpochNumber, QuorumSizes, Sequence};
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, sha256};

/// Flag in the member count. Without it, a state is encoded as before epochs existed, so old signatures stay valid.
const HAS_EPOCH: u8 = 0x80;

/// All that a member needs to continue; the entries' texts are not part of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerState {
    /// The last batch.
    pub sequence: Sequence,
    /// Total number of entries.
    pub entries: u64,
    /// Head of the entries' hash chain.
    pub head: Digest,
    /// The number of each member's last entry.
    pub numbers: Vec<u64>,
    pub epoch: EpochNumber,
    /// Consents to membership changes, at most one per member.
    pub consents: Vec<(Signer, LedgerMemberChange)>,
    /// The change that a quorum consented to; if set, this state ends its epoch.
    pub agreed_change: Option<LedgerMemberChange>,
}

impl LedgerState {
    pub(crate) fn new(members: usize) -> Self {
        Self {
            sequence: 0,
            entries: 0,
            head: Digest::default(),
            numbers: vec![0; members],
            epoch: 0,
            consents: Vec::new(),
            agreed_change: None,
        }
    }

    /// The number of that member's last entry.
    pub fn number(&self, author: Signer) -> u64 {
        self.numbers.get(author.index()).copied().unwrap_or(0)
    }

    /// Executes the next batch, skipping any request that is out of sequence for its author.
    pub fn apply(&mut self, batch: &RequestBatch) {
        self.sequence += 1;
        for request in batch.requests() {
            self.apply_request(request);
        }
    }

    /// Returns whether the request became an entry.
    pub fn apply_request(&mut self, request: &LedgerRequest) -> bool {
        if self.agreed_change.is_some() || !request.advance_number(&mut self.numbers) {
            return false;
        }
        self.entries += 1;
        self.head = chain(&self.head, &request.digest());
        if let Some(consent) = Consent::parse(&request.text).filter(|it| it.epoch == self.epoch) {
            self.count_consent(request.author, consent.change);
        }
        true
    }

    fn count_consent(&mut self, author: Signer, change: Option<LedgerMemberChange>) {
        self.consents.retain(|(signer, _)| *signer != author);
        self.consents.extend(change.map(|change| (author, change)));
        let same = self.consents.iter().filter(|(_, it)| Some(*it) == change);
        if same.count() >= QuorumSizes::of(self.numbers.len()).quorum {
            self.agreed_change = change;
            self.consents.clear();
        }
    }

    pub(crate) fn statement(&self) -> Statement {
        let mut bytes = Vec::new();
        self.emit(&mut WireWriter::new(&mut bytes, 1));
        Statement {
            kind: StatementKind::Executed,
            view: 0,
            sequence: self.sequence,
            digest: sha256(&[&bytes]),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.sequence).u64(self.entries).bytes(&self.head);
        let has_epoch = self.epoch > 0 || !self.consents.is_empty() || self.agreed_change.is_some();
        out.u8(self.numbers.len() as u8 | if has_epoch { HAS_EPOCH } else { 0 });
        for number in &self.numbers {
            out.u64(*number);
        }
        if !has_epoch {
            return;
        }
        out.u8(self.epoch).u8(self.consents.len() as u8);
        for (signer, change) in &self.consents {
            change.emit(out.u8(signer.0));
        }
        out.u8(self.agreed_change.is_some().into());
        self.agreed_change
            .iter()
            .for_each(|change| change.emit(out));
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let bounded = |count: u8| match usize::from(count) <= BFT_MEMBERS_MAX {
            true => Ok(count),
            false => Err(DecodeError::Malformed),
        };
        let mut state = Self {
            sequence: reader.number()?,
            entries: reader.number()?,
            head: reader.array()?,
            ..Self::new(0)
        };
        let count = reader.u8()?;
        for _ in 0..bounded(count & !HAS_EPOCH)? {
            state.numbers.push(reader.number()?);
        }
        if count & HAS_EPOCH != 0 {
            state.epoch = reader.u8()?;
            for _ in 0..bounded(reader.u8()?)? {
                let signer = Signer(reader.u8()?);
                state
                    .consents
                    .push((signer, LedgerMemberChange::parse(reader)?));
            }
            state.agreed_change = reader
                .flag()?
                .then(|| LedgerMemberChange::parse(reader))
                .transpose()?;
        }
        Ok(state)
    }
}

/// The head of the hash chain after appending `entry`.
pub(crate) fn chain(head: &Digest, entry: &Digest) -> Digest {
    sha256(&[head, entry])
}

/// A state signed by a quorum. An epoch's first checkpoint is unsigned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerCheckpoint {
    pub state: LedgerState,
    pub proof: QuorumCertificate,
}

impl LedgerCheckpoint {
    pub(crate) fn first(members: usize) -> Self {
        Self {
            state: LedgerState::new(members),
            proof: QuorumCertificate::default(),
        }
    }

    pub fn is_valid(&self, keys: &dyn StatementVerifier, sizes: &QuorumSizes) -> bool {
        self.state.numbers.len() == sizes.members
            && (self.proof).is_valid(&self.state.statement(), keys, sizes.quorum)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        self.state.emit(out);
        self.proof.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            state: LedgerState::parse(reader)?,
            proof: QuorumCertificate::parse(reader)?,
        })
    }
}

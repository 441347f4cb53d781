//! What the ledger comes to after each batch, and a quorum's word for it.

use crate::batch::{Batch, Request};
use crate::change::{Change, Consent};
use crate::statement::{Kind, Proof, Signer, Statement, Verifier};
use crate::{BFT_MEMBERS_MAX, EraNumber, Sequence, Sizes};
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::digest::{Digest, sha256};

/// In the count of the members. Without it a state is written as before there were eras, so its signatures stay valid.
const HAS_ERA: u8 = 0x80;

/// It says all that a member needs to go on; the texts themselves are history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct State {
    /// The last batch.
    pub sequence: Sequence,
    /// How many entries there are.
    pub entries: u64,
    /// The end of the chain of their digests.
    pub head: Digest,
    /// The number of each member's last entry.
    pub numbers: Vec<u64>,
    pub era: EraNumber,
    /// Members that agree to a change, each once.
    pub consents: Vec<(Signer, Change)>,
    /// A quorum has agreed to it, and so this state is the last one of its era.
    pub agreed: Option<Change>,
}

impl State {
    pub fn new(members: usize) -> Self {
        Self {
            sequence: 0,
            entries: 0,
            head: Digest::default(),
            numbers: vec![0; members],
            era: 0,
            consents: Vec::new(),
            agreed: None,
        }
    }

    /// The number of that member's last entry.
    pub fn number(&self, author: Signer) -> u64 {
        self.numbers.get(author.index()).copied().unwrap_or(0)
    }

    /// Executes the next batch. A request that is not its author's next one is left out, as everybody does.
    pub fn apply(&mut self, batch: &Batch) {
        self.sequence += 1;
        for request in batch.requests() {
            self.apply_request(request);
        }
    }

    /// Says whether it became an entry.
    pub fn apply_request(&mut self, request: &Request) -> bool {
        if self.agreed.is_some() || !request.count(&mut self.numbers) {
            return false;
        }
        self.entries += 1;
        self.head = chain(&self.head, &request.digest());
        if let Some(consent) = Consent::parse(&request.text).filter(|it| it.era == self.era) {
            self.count_consent(request.author, consent.change);
        }
        true
    }

    fn count_consent(&mut self, author: Signer, change: Option<Change>) {
        self.consents.retain(|(signer, _)| *signer != author);
        self.consents.extend(change.map(|change| (author, change)));
        let same = self.consents.iter().filter(|(_, it)| Some(*it) == change);
        if same.count() >= Sizes::of(self.numbers.len()).quorum {
            self.agreed = change;
            self.consents.clear();
        }
    }

    pub fn statement(&self) -> Statement {
        let mut bytes = Vec::new();
        self.emit(&mut Writer::new(&mut bytes, 1));
        Statement {
            kind: Kind::Executed,
            view: 0,
            sequence: self.sequence,
            digest: sha256(&[&bytes]),
        }
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u64(self.sequence).u64(self.entries).bytes(&self.head);
        let has_era = self.era > 0 || !self.consents.is_empty() || self.agreed.is_some();
        out.u8(self.numbers.len() as u8 | if has_era { HAS_ERA } else { 0 });
        for number in &self.numbers {
            out.u64(*number);
        }
        if !has_era {
            return;
        }
        out.u8(self.era).u8(self.consents.len() as u8);
        for (signer, change) in &self.consents {
            change.emit(out.u8(signer.0));
        }
        out.u8(self.agreed.is_some().into());
        self.agreed.iter().for_each(|change| change.emit(out));
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let bounded = |count: u8| match usize::from(count) <= BFT_MEMBERS_MAX {
            true => Ok(count),
            false => Err(Unreadable::Malformed),
        };
        let mut state = Self {
            sequence: reader.number()?,
            entries: reader.number()?,
            head: reader.array()?,
            ..Self::new(0)
        };
        let count = reader.u8()?;
        for _ in 0..bounded(count & !HAS_ERA)? {
            state.numbers.push(reader.number()?);
        }
        if count & HAS_ERA != 0 {
            state.era = reader.u8()?;
            for _ in 0..bounded(reader.u8()?)? {
                let signer = Signer(reader.u8()?);
                state.consents.push((signer, Change::parse(reader)?));
            }
            state.agreed = reader.flag()?.then(|| Change::parse(reader)).transpose()?;
        }
        Ok(state)
    }
}

/// The head of the chain behind one more entry.
pub fn chain(head: &Digest, entry: &Digest) -> Digest {
    sha256(&[head, entry])
}

/// A state that a quorum has signed. The first one of an era has no signatures.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    pub state: State,
    pub proof: Proof,
}

impl Checkpoint {
    pub fn first(members: usize) -> Self {
        Self {
            state: State::new(members),
            proof: Proof::default(),
        }
    }

    pub fn is_valid(&self, keys: &dyn Verifier, sizes: &Sizes) -> bool {
        self.state.numbers.len() == sizes.members
            && (self.proof).is_valid(&self.state.statement(), keys, sizes.quorum)
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        self.state.emit(out);
        self.proof.emit(out);
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        Ok(Self {
            state: State::parse(reader)?,
            proof: Proof::parse(reader)?,
        })
    }
}

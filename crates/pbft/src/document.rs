//! A self-contained certificate that includes the members' keys.

use super::keys::Ed25519Keyring;
use crate::{
    CertificateError, EntryCertificate, EpochChain, Keyring, LedgerCheckpoint, LedgerMembers,
};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::report::Report;

const VERSION: u8 = 1;
/// Bytes per line of hexadecimal output.
const LINE_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NotaryDocument {
    /// The membership history up to the certificate's epoch.
    epochs: EpochChain,
    pub certificate: EntryCertificate,
}

impl NotaryDocument {
    pub fn new(epochs: &EpochChain, certificate: EntryCertificate) -> Self {
        Self {
            epochs: epochs.through_epoch(certificate.checkpoint.state.epoch),
            certificate,
        }
    }

    pub fn ledger_name(&self) -> Hex<'_> {
        self.epochs.founders().ledger_name()
    }

    /// The ledger's members after this entry's batch, including any changes that the batch made.
    pub fn next_members(&self) -> LedgerMembers {
        let mut epochs = self.epochs.clone();
        epochs.push(self.certificate.checkpoint.clone());
        epochs.current().members.clone()
    }

    pub fn author(&self) -> u8 {
        let members = &self.epochs.current().members;
        members.node_of(self.certificate.author).unwrap_or_default()
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, VERSION);
        self.epochs.founders().emit(&mut out);
        self.certificate.emit(&mut out);
        for last in self.epochs.handovers() {
            last.emit(&mut out);
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let mut document = Self {
            epochs: EpochChain::new(LedgerMembers::parse(&mut reader)?),
            certificate: EntryCertificate::parse(&mut reader)?,
        };
        for _ in 0..document.certificate.checkpoint.state.epoch {
            document
                .epochs
                .push(Arc::new(LedgerCheckpoint::parse(&mut reader)?));
        }
        reader.expect_end()?;
        Ok(document)
    }

    /// Parses a document from the hexadecimal lines in a node's text or JSON output.
    pub fn from_shell_output(text: &str) -> Result<Self, DecodeError> {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric());
        let is_full_line = |word: &&str| {
            word.len() == 2 * LINE_BYTES && word.bytes().all(|it| it.is_ascii_hexdigit())
        };
        let words = words.filter(|word| !word.is_empty());
        let mut lines = words.skip_while(|word| !is_full_line(word)).peekable();
        let mut digits: String = core::iter::from_fn(|| lines.next_if(is_full_line)).collect();
        // The next word is either the short last line or unrelated output.
        let whole = read(&digits);
        digits.push_str(lines.next().unwrap_or_default());
        whole.or_else(|_| read(&digits))
    }

    pub fn verify(&self) -> Result<(), CertificateError> {
        if !self.epochs.is_valid(&Ed25519Keyring(None)) {
            return Err(CertificateError::Members);
        }
        let epoch = self.epochs.current();
        let keys = Ed25519Keyring(None).keys(epoch);
        self.certificate.verify(&*keys, &epoch.members.sizes())
    }

    pub fn signers(&self) -> impl Iterator<Item = u8> {
        let signatures = self.certificate.checkpoint.proof.0.iter();
        signatures.filter_map(|(signer, _)| self.epochs.current().members.node_of(*signer))
    }

    pub fn report(&self, report: &mut Report) {
        let mut fields = report.fields("entry");
        fields
            .value("number", self.certificate.entry_index())
            .value("node", self.author())
            .value("ledger", format_args!("{}", self.ledger_name()));
        let mut lines = report.text("certificate");
        for line in self.to_bytes().chunks(LINE_BYTES) {
            lines.line(format_args!("{}", Hex(line)));
        }
    }
}

fn read(digits: &str) -> Result<NotaryDocument, DecodeError> {
    let mut bytes = alloc::vec![0; digits.len() / 2];
    NotaryDocument::parse(parse_hex(digits, &mut bytes).ok_or(DecodeError::Malformed)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BftConfig, BftNode, BftRecovery, BftStartup, LedgerMember, LedgerMemberChange};
    use alloc::rc::Rc;
    use ed25519_dalek::SigningKey;
    use rayos_base::time::Instant;
    use rayos_wal::LogModel;

    /// Builds the document for an entry of a ledger whose founder has admitted another node.
    fn document() -> NotaryDocument {
        let secret = |node| SigningKey::from_bytes(&[node; 32]);
        let member = |node| LedgerMember {
            node,
            key: secret(node).verifying_key().to_bytes(),
        };

        let now = Instant::ZERO;
        let mut nodes = [0, 1].map(|node| {
            let start = BftStartup {
                own: member(node),
                founders: LedgerMembers::new(alloc::vec![member(0)]).expect("one member"),
                settings: BftConfig::default(),
                keyring: Rc::new(Ed25519Keyring(Some(secret(node)))),
            };
            let consensus = BftNode::new(BftRecovery::default(), start, now);
            (consensus.expect("the log is empty"), LogModel::default())
        });

        let founder = &mut nodes[0].0.bft;
        let admitted = founder.consent_to(now, Some(LedgerMemberChange::Admit(member(1))));
        admitted.expect("it is new");
        for text in ["two", "three"] {
            founder
                .append_entry(now, text.as_bytes())
                .expect("there is room");
        }

        for tick in 0..1000 {
            let now = Instant::from_nanos(tick * 10_000_000);
            let from = tick as usize % 2;
            let (consensus, log) = &mut nodes[from];
            consensus.bft.verify_inline();
            consensus.step(now, log.durable());
            consensus
                .bft
                .persist(&mut |record| Some(log.append(record)));
            log.flush(log.last_lsn());
            while let Some((_, bytes)) = nodes[from].0.next_message() {
                let received = nodes[1 - from].0.receive(now, from as u8, &bytes);
                received.expect("they understand each other");
            }
        }

        let bft = &nodes[1].0.bft;
        let certificate = bft.entries(2)[0].certificate();
        NotaryDocument::new(bft.epochs(), certificate.expect("it was agreed on"))
    }

    #[test]
    fn a_certificate_can_be_verified_from_its_text_alone() {
        let document = document();
        let mut text = String::new();
        for line in document.to_bytes().chunks(LINE_BYTES) {
            text += &alloc::format!("  \"{}\",\n", Hex(line));
        }
        assert_eq!(
            NotaryDocument::from_shell_output(&text),
            Ok(document.clone())
        );
        assert_eq!(document.verify(), Ok(()));
        assert_eq!(document.certificate.entry_index(), 2);
        assert_eq!(&*document.certificate.text, b"two");
        assert!(document.signers().eq([0, 1]));
    }

    #[test]
    fn a_saved_certificate_of_this_version_is_valid() {
        let document = NotaryDocument::from_shell_output(include_str!("certificate.txt"));
        assert_eq!(document.map(|it| it.verify()), Ok(Ok(())));
    }

    #[test]
    fn every_changed_bit_of_a_certificate_is_noticed() {
        let bytes = document().to_bytes();
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1 << (index % 8);
            let document = NotaryDocument::parse(&changed);
            assert!(
                document.is_err() || document.is_ok_and(|it| it.verify().is_err()),
                "{index}"
            );
        }
    }
}

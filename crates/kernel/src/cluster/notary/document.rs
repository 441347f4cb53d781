//! A certificate as people keep it: with the members' keys.

use super::keys::Ed25519;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::report::Report;
use rayos_pbft::{Certificate, Checkpoint, Forged, Keyring, Lineage, Members};

const VERSION: u8 = 1;
/// Of a line of digits.
const LINE_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Document {
    /// Up to the era of the certificate.
    lineage: Lineage,
    pub certificate: Certificate,
}

impl Document {
    pub fn new(lineage: &Lineage, certificate: Certificate) -> Self {
        Self {
            lineage: lineage.until(certificate.checkpoint.state.era),
            certificate,
        }
    }

    /// The ledger's name.
    pub fn ledger(&self) -> Hex<'_> {
        self.lineage.founders().name()
    }

    /// The members after this entry's batch, which may have changed them.
    pub fn next_members(&self) -> Members {
        let mut lineage = self.lineage.clone();
        lineage.push(self.certificate.checkpoint.clone());
        lineage.present().members.clone()
    }

    pub fn author(&self) -> u8 {
        let members = &self.lineage.present().members;
        members.node(self.certificate.author).unwrap_or_default()
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes, VERSION);
        self.lineage.founders().emit(&mut out);
        self.certificate.emit(&mut out);
        for last in self.lineage.handovers() {
            last.emit(&mut out);
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let mut document = Self {
            lineage: Lineage::new(Members::parse(&mut reader)?),
            certificate: Certificate::parse(&mut reader)?,
        };
        for _ in 0..document.certificate.checkpoint.state.era {
            document
                .lineage
                .push(Arc::new(Checkpoint::parse(&mut reader)?));
        }
        reader.end()?;
        Ok(document)
    }

    /// Finds the lines of digits in what a node has answered, as text or as JSON.
    pub fn find(text: &str) -> Result<Self, Unreadable> {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric());
        let is_digits = |word: &&str| word.bytes().all(|it| it.is_ascii_hexdigit());
        let is_whole = |word: &str| word.len() == 2 * LINE_BYTES;
        let words = words.filter(|word| !word.is_empty());
        let mut lines = words.skip_while(|word| !is_digits(word) || !is_whole(word));
        let mut digits = String::new();
        let last = lines.find(|line| {
            let goes_on = is_digits(line) && is_whole(line);
            if goes_on {
                digits.push_str(line);
            }
            !goes_on
        });
        // What comes behind may belong to it, or to the rest of the answer.
        let whole = read(&digits);
        digits.push_str(last.unwrap_or_default());
        whole.or_else(|_| read(&digits))
    }

    pub fn verify(&self) -> Result<(), Forged> {
        if !self.lineage.is_valid(&Ed25519(None)) {
            return Err(Forged::Members);
        }
        let era = self.lineage.present();
        let keys = Ed25519(None).keys(era);
        self.certificate.verify(&*keys, &era.members.sizes())
    }

    pub fn signers(&self) -> impl Iterator<Item = u8> {
        let signatures = self.certificate.checkpoint.proof.0.iter();
        signatures.filter_map(|(signer, _)| self.lineage.present().members.node(*signer))
    }

    pub fn report(&self, report: &mut Report) {
        let mut fields = report.fields("entry");
        fields
            .value("number", self.certificate.entry())
            .value("node", self.author())
            .value("ledger", format_args!("{}", self.ledger()));
        let mut lines = report.text("certificate");
        for line in self.bytes().chunks(LINE_BYTES) {
            lines.line(format_args!("{}", Hex(line)));
        }
    }
}

fn read(digits: &str) -> Result<Document, Unreadable> {
    let mut bytes = alloc::vec![0; digits.len() / 2];
    Document::parse(parse_hex(digits, &mut bytes).ok_or(Unreadable::Malformed)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::rc::Rc;
    use ed25519_dalek::SigningKey;
    use rayos_base::time::Instant;
    use rayos_pbft::{Change, Member, Party, Recovery, Settings, Start};
    use rayos_wal::LogModel;

    /// An entry of a ledger whose founder has admitted another node.
    fn document() -> Document {
        let secret = |node| SigningKey::from_bytes(&[node; 32]);
        let member = |node| Member {
            node,
            key: secret(node).verifying_key().to_bytes(),
        };
        let now = Instant::ZERO;
        let mut nodes = [0, 1].map(|node| {
            let start = Start {
                own: member(node),
                founders: Members::new(alloc::vec![member(0)]).expect("one member"),
                settings: Settings::default(),
                keyring: Rc::new(Ed25519(Some(secret(node)))),
            };
            let party = Party::new(Recovery::default(), start, now);
            (party.expect("the log is empty"), LogModel::default())
        });
        let founder = &mut nodes[0].0.bft;
        let admitted = founder.consent(now, Some(Change::Admit(member(1))));
        admitted.expect("it is new");
        for text in ["two", "three"] {
            founder.append(now, text.as_bytes()).expect("there is room");
        }
        for turn in 0..1000 {
            let (now, from) = (Instant::from_nanos(turn * 10_000_000), turn as usize % 2);
            let (party, log) = &mut nodes[from];
            party.bft.check_here();
            party.step(now, log.durable());
            party.bft.persist(&mut |record| Some(log.append(record)));
            log.flush(log.last_lsn());
            while let Some((_, bytes)) = nodes[from].0.next_message() {
                let heard = nodes[1 - from].0.receive(now, from as u8, &bytes);
                heard.expect("they understand each other");
            }
        }
        let bft = &nodes[1].0.bft;
        let certificate = bft.entries(2)[0].certificate();
        Document::new(bft.lineage(), certificate.expect("it was agreed on"))
    }

    #[test]
    fn a_certificate_proves_its_entry_to_who_has_only_the_text() {
        let document = document();
        let mut text = String::new();
        for line in document.bytes().chunks(LINE_BYTES) {
            text += &alloc::format!("  \"{}\",\n", Hex(line));
        }
        assert_eq!(Document::find(&text), Ok(document.clone()));
        assert_eq!(document.verify(), Ok(()));
        assert_eq!(document.certificate.entry(), 2);
        assert_eq!(&*document.certificate.text, b"two");
        assert!(document.signers().eq([0, 1]));
    }

    #[test]
    fn a_certificate_from_before_there_were_eras_is_still_valid() {
        let document = Document::find(include_str!("before_eras.txt"));
        assert_eq!(document.map(|it| it.verify()), Ok(Ok(())));
    }

    #[test]
    fn every_changed_bit_of_a_certificate_is_noticed() {
        let bytes = document().bytes();
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 1 << (place % 8);
            let document = Document::parse(&changed);
            assert!(
                document.is_err() || document.is_ok_and(|it| it.verify().is_err()),
                "{place}"
            );
        }
    }
}

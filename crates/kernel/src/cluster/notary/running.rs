//! A node with a ledger, and who waits there for certificates.

use super::document::Document;
use super::founding::Introduction;
use super::keys::Ed25519;
use super::record::Own;
use super::sealing::Secret;
use crate::cluster::Cluster;
use crate::subsystem::Around;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::job::Order;
use rayos_base::oneshot::{Answer, Reply};
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{
    Certificate, Checked, Keyring, Member, Members, Party, Recovery, Sequence, Settings, Signer,
    Start,
};
use rayos_peer::Channel;
use rayos_wal::Log;

/// The ledger's newest entries may take so much of the log: they are in it twice, beside what is being agreed on.
const AREA_PART: u64 = 6;
/// What a simulated core takes to check a signature.
const SIGNATURE_NANOS: u64 = 50_000;

pub type Certified = Result<Document, &'static str>;

pub struct Running {
    pub party: Party,
    pub own: Member,
    pub(super) secret: Secret,
    /// Who waits for own entries and for reads, by their numbers.
    pub writers: Vec<(u64, Reply<Certified>)>,
    pub readers: Vec<(u64, Reply<()>)>,
    /// Cores beside the first, and the signatures that they are checking.
    workers: usize,
    checks: Vec<Answer<Checked>>,
}

impl Running {
    pub fn new(
        around: &Around,
        (node, secret): (u8, Secret),
        founders: Members,
        recovery: Recovery,
        log: &Log,
    ) -> Result<Self, Unreadable> {
        let area = (log.view().area_sectors * SECTOR_BYTES as u64 / AREA_PART) as usize;
        let (settings, key) = (Settings::default(), secret.public());
        let own = Member { node, key };
        let start = Start {
            own,
            founders,
            settings: Settings {
                ledger_bytes_max: settings.ledger_bytes_max.min(area),
                ..settings
            },
            keyring: Rc::new(Ed25519(Some(secret.key.clone()))),
        };
        let mut party = Party::new(recovery, start, around.now())?;
        // Whoever waited for older entries has gone.
        while party.bft.next_decided().is_some() {}
        Ok(Self {
            party,
            own,
            secret,
            writers: Vec::new(),
            readers: Vec::new(),
            workers: around.cpu().cores.len().saturating_sub(1),
            checks: Vec::new(),
        })
    }

    pub const fn node(&self) -> u8 {
        self.own.node
    }

    pub fn members(&self) -> &Members {
        &self.party.bft.lineage().present().members
    }

    pub fn founders(&self) -> &Members {
        self.party.bft.lineage().founders()
    }

    pub fn is_member(&self) -> bool {
        self.members().list().contains(&self.own)
    }

    /// The certificate of an entry that is still here.
    pub fn document(&self, entry: u64) -> Option<Document> {
        let entries = self.party.bft.entries(entry);
        let found = entries.first().filter(|found| found.entry == entry)?;
        Some(Document::new(
            self.party.bft.lineage(),
            found.certificate()?,
        ))
    }

    /// Checks all that is here, on another core: how many batches, or the first one that is wrong.
    pub fn verification(
        &self,
    ) -> (
        Order,
        impl FnOnce() -> Result<usize, Sequence> + Send + 'static,
    ) {
        let decided: Vec<_> = self.party.bft.decided().cloned().collect();
        let lineage = self.party.bft.lineage().clone();
        let order = Order::long(cost(decided.len() * self.members().sizes().quorum));
        let work = move || {
            for of_era in decided.chunk_by(|a, b| a.before.era == b.before.era) {
                let era = lineage.era(of_era[0].before.era);
                let (keys, sizes) = (Ed25519(None).keys(era), era.members.sizes());
                for it in of_era {
                    let mut state = it.before.clone();
                    state.apply(&it.batch);
                    if state != it.checkpoint.state || !it.checkpoint.is_valid(&*keys, &sizes) {
                        return Err(state.sequence);
                    }
                }
            }
            Ok(decided.len())
        };
        (order, work)
    }

    pub const fn has_key_in_tpm(&self) -> bool {
        self.secret.is_in_tpm
    }

    pub fn receive(&mut self, now: Instant, cluster: &mut Cluster) {
        while let Some((from, message)) = cluster.take(Channel::Notary) {
            if !Introduction::is_one(message) {
                // What is not understood is counted.
                let _ = self.party.receive(now, from, message);
                if self.workers == 0 {
                    self.party.bft.check_here();
                }
            } else if Introduction::parse(message).is_ok_and(|it| it.founders.is_none()) {
                let answer = Introduction {
                    key: self.own.key,
                    ledger: Some(*self.founders().digest()),
                    founders: Some(self.founders().clone()),
                };
                // If it is lost, the question comes again.
                let _ = cluster.send(from, Channel::Notary, &answer.bytes());
            }
        }
    }

    /// Has the other cores check signatures.
    pub fn check(&mut self, around: &mut Around) {
        let bft = &mut self.party.bft;
        for answer in self.checks.extract_if(.., |answer| answer.has_come()) {
            if let Some(Ok(checked)) = answer.take() {
                bft.on_checked(around.now(), checked);
            }
        }
        while self.checks.len() < self.workers
            && let Some(check) = bft.next_check()
        {
            // Before the slices of workloads: other nodes wait for it.
            let order = Order {
                priority: u8::MAX,
                ..Order::usual(cost(check.signatures()))
            };
            let keys = bft.keys();
            match around.start_job(order, move || check.run(&*keys)) {
                Ok(answer) => self.checks.push(answer),
                Err(_) => bft.check_here(),
            }
        }
    }

    pub fn step(&mut self, now: Instant, log: &mut Log, cluster: &mut Cluster) {
        self.party.step(now, log.durable());
        self.party
            .bft
            .persist(&mut |record| log.append(record).ok());
        self.answer_writers();
        self.answer_readers();
        while let Some((node, bytes)) = self.party.next_message() {
            // What is lost is asked for.
            let _ = cluster.send(node, Channel::Notary, &bytes);
        }
        self.mind_log(log);
    }

    fn answer_writers(&mut self) {
        let bft = &mut self.party.bft;
        while let Some(decided) = bft.next_decided() {
            let me = bft.lineage().era(decided.before.era).signer(&self.own);
            self.writers.retain(|(number, reply)| {
                let certificate = Certificate::of(&decided, me, *number);
                let document = certificate.map(|it| Document::new(bft.lineage(), it));
                document.map(|it| reply.offer(Ok(it))).is_none()
            });
        }
        self.writers.retain(|(number, reply)| {
            let reason = match bft.view().me {
                Signer::OUTSIDER => "this node was removed from the members meanwhile",
                me if *number > bft.entries_of(me) => return !reply.is_abandoned(),
                _ => "the entry is in the ledger, but this node was away and has no proof of it",
            };
            reply.offer(Err(reason));
            false
        });
    }

    fn answer_readers(&mut self) {
        let bft = &mut self.party.bft;
        self.readers.retain(|(number, reply)| {
            let is_over = bft.is_read(*number) || reply.is_abandoned();
            if is_over {
                bft.end_read(*number);
                reply.offer(());
            }
            !is_over
        });
    }

    /// Gives up what is not needed any more. The founders and the key move to the end first.
    fn mind_log(&mut self, log: &mut Log) {
        let needed = self.party.bft.needed_from(log.durable());
        let Some(needed) = needed.filter(|_| log.durable().covers(self.secret.record)) else {
            return;
        };
        if self.secret.record >= needed {
            // An error shows in the log's own state.
            let _ = log.checkpoint(needed);
        } else if log
            .append(&Own::Founded(self.founders().clone()).bytes())
            .is_ok()
            && let Ok(record) = log.append(&self.secret.own().bytes())
        {
            self.secret.record = record;
        }
    }
}

const fn cost(signatures: usize) -> Duration {
    Duration::from_nanos(signatures as u64 * SIGNATURE_NANOS)
}

//! A running ledger, and the callers waiting for it.

use super::bootstrap::KeyAnnouncement;
use super::document::NotaryDocument;
use super::keys::Ed25519Keyring;
use super::record::NotaryRecord;
use super::sealing::NotaryKey;
use crate::cluster::Cluster;
use crate::subsystem::KernelContext;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::codec::DecodeError;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{
    BftConfig, BftNode, BftRecovery, BftStartup, EntryCertificate, Keyring, LedgerMember,
    LedgerMembers, Sequence, Signer, VerifiedMessages,
};
use rayos_peer::ClusterChannel;
use rayos_wal::Log;

/// Retained entries may use 1/N of the log area: they are logged twice, alongside the open batches.
const AREA_DIVISOR: u64 = 6;
/// Simulated cost of verifying one signature.
const SIGNATURE_NANOS: u64 = 50_000;

pub type CertifyResult = Result<NotaryDocument, &'static str>;

pub struct RunningLedger {
    pub consensus: BftNode,
    pub own: LedgerMember,
    pub(super) secret: NotaryKey,
    /// Callers waiting for entries and reads, by request number or read ID.
    pub writers: Vec<(u64, Sender<CertifyResult>)>,
    pub readers: Vec<(u64, Sender<()>)>,
    /// Number of worker cores, and the verification jobs running on them.
    workers: usize,
    verify_jobs: Vec<Receiver<VerifiedMessages>>,
}

impl RunningLedger {
    pub fn new(
        cx: &KernelContext,
        node: u8,
        secret: NotaryKey,
        founders: LedgerMembers,
        recovery: BftRecovery,
        log: &Log,
    ) -> Result<Self, DecodeError> {
        let area = (log.view().area_sectors * SECTOR_BYTES as u64 / AREA_DIVISOR) as usize;
        let (settings, key) = (BftConfig::default(), secret.public());
        let own = LedgerMember { node, key };
        let start = BftStartup {
            own,
            founders,
            settings: BftConfig {
                ledger_bytes_max: settings.ledger_bytes_max.min(area),
                ..settings
            },
            keyring: Rc::new(Ed25519Keyring(Some(secret.key.clone()))),
        };
        let mut consensus = BftNode::new(recovery, start, cx.now())?;
        // No caller waits for entries from before the restart.
        while consensus.bft.next_decided().is_some() {}
        Ok(Self {
            consensus,
            own,
            secret,
            writers: Vec::new(),
            readers: Vec::new(),
            workers: cx.cpu().cores.len().saturating_sub(1),
            verify_jobs: Vec::new(),
        })
    }

    pub const fn node(&self) -> u8 {
        self.own.node
    }

    pub fn members(&self) -> &LedgerMembers {
        &self.consensus.bft.epochs().current().members
    }

    pub fn founders(&self) -> &LedgerMembers {
        self.consensus.bft.epochs().founders()
    }

    pub fn is_member(&self) -> bool {
        self.members().list().contains(&self.own)
    }

    /// The certificate of a retained entry.
    pub fn document(&self, entry: u64) -> Option<NotaryDocument> {
        let entries = self.consensus.bft.entries(entry);
        let found = entries.first().filter(|found| found.entry == entry)?;
        Some(NotaryDocument::new(
            self.consensus.bft.epochs(),
            found.certificate()?,
        ))
    }

    /// A job that verifies all retained batches. It returns their count, or the first invalid one.
    pub fn verification_job(
        &self,
    ) -> (
        JobOptions,
        impl FnOnce() -> Result<usize, Sequence> + Send + 'static,
    ) {
        let decided: Vec<_> = self.consensus.bft.decided().cloned().collect();
        let epochs = self.consensus.bft.epochs().clone();
        let order = JobOptions::long(cost(decided.len() * self.members().sizes().quorum));
        let work = move || {
            for batches in decided.chunk_by(|a, b| a.before.epoch == b.before.epoch) {
                let epoch = epochs.epoch(batches[0].before.epoch);
                let (keys, sizes) = (Ed25519Keyring(None).keys(epoch), epoch.members.sizes());
                for it in batches {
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
        while let Some((from, message)) = cluster.take(ClusterChannel::Notary) {
            if !KeyAnnouncement::matches(message) {
                // Decode errors are counted.
                let _ = self.consensus.receive(now, from, message);
                if self.workers == 0 {
                    self.consensus.bft.verify_inline();
                }
            } else if KeyAnnouncement::parse(message).is_ok_and(|it| it.founders.is_none()) {
                let response = KeyAnnouncement {
                    key: self.own.key,
                    ledger: Some(*self.founders().digest()),
                    founders: Some(self.founders().clone()),
                };
                // If the response is lost, the peer retries.
                let _ = cluster.send(from, ClusterChannel::Notary, &response.bytes());
            }
        }
    }

    /// Collects and starts signature verification jobs on the worker cores.
    pub fn poll_verification(&mut self, cx: &mut KernelContext) {
        let bft = &mut self.consensus.bft;
        for receiver in self
            .verify_jobs
            .extract_if(.., |receiver| receiver.is_ready())
        {
            if let Some(Ok(verified)) = receiver.try_recv() {
                bft.on_verified(cx.now(), verified);
            }
        }
        while self.verify_jobs.len() < self.workers
            && let Some(job) = bft.next_verification()
        {
            // Run at a higher priority than workload time slices, because other nodes are waiting.
            let order = JobOptions {
                priority: u8::MAX,
                ..JobOptions::normal(cost(job.signatures()))
            };
            let keys = bft.keys();
            match cx.start_job(order, move || job.run(&*keys)) {
                Ok(receiver) => self.verify_jobs.push(receiver),
                Err(_) => bft.verify_inline(),
            }
        }
    }

    pub fn step(&mut self, now: Instant, log: &mut Log, cluster: &mut Cluster) {
        self.consensus.step(now, log.durable());
        self.consensus
            .bft
            .persist(&mut |record| log.append(record).ok());
        self.complete_writes();
        self.complete_reads();
        while let Some((node, bytes)) = self.consensus.next_message() {
            // Peers request lost messages again.
            let _ = cluster.send(node, ClusterChannel::Notary, &bytes);
        }
        self.truncate_log(log);
    }

    fn complete_writes(&mut self) {
        let bft = &mut self.consensus.bft;
        while let Some(decided) = bft.next_decided() {
            let me = bft.epochs().epoch(decided.before.epoch).signer(&self.own);
            self.writers.retain(|(number, reply)| {
                let certificate = EntryCertificate::of(&decided, me, *number);
                let document = certificate.map(|it| NotaryDocument::new(bft.epochs(), it));
                document.map(|it| reply.send_replace(Ok(it))).is_none()
            });
        }
        self.writers.retain(|(number, reply)| {
            let reason = match bft.status().me {
                Signer::NON_MEMBER => "this node was removed from the members meanwhile",
                me if *number > bft.entries_of(me) => return !reply.is_closed(),
                _ => "the entry is in the ledger, but this node was away and has no proof of it",
            };
            reply.send_replace(Err(reason));
            false
        });
    }

    fn complete_reads(&mut self) {
        let bft = &mut self.consensus.bft;
        self.readers.retain(|(number, reply)| {
            let is_done = bft.is_read_ready(*number) || reply.is_closed();
            if is_done {
                bft.end_read(*number);
                reply.send_replace(());
            }
            !is_done
        });
    }

    /// Truncates the log, first rewriting the founders and the key at its end.
    fn truncate_log(&mut self, log: &mut Log) {
        let needed = self.consensus.bft.needed_from(log.durable());
        let Some(needed) = needed.filter(|_| log.durable().covers(self.secret.record)) else {
            return;
        };
        if self.secret.record >= needed {
            // The log reports errors in its own status.
            let _ = log.checkpoint(needed);
        } else if log
            .append(&NotaryRecord::Bootstrapped(self.founders().clone()).bytes())
            .is_ok()
            && let Ok(record) = log.append(&self.secret.to_record().bytes())
        {
            self.secret.record = record;
        }
    }
}

const fn cost(signatures: usize) -> Duration {
    Duration::from_nanos(signatures as u64 * SIGNATURE_NANOS)
}

//! The notary: a ledger that a few dishonest nodes cannot tamper with.
//!
//! Consensus is in `bft`; this module provides its keys, log and messaging, and tracks callers waiting for
//! certificates. The heads of each node's audit trail are entries too, so history cannot be rewritten unnoticed.
//!
//! Invariants: a node's key is durable before others see it; a node that loses its log is no longer a member.

mod audit_heads;
pub mod bootstrap;
mod commands;
mod membership;
mod sealing;
mod subsystem;
mod survival;

pub use subsystem::ENTRY;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::security::Security;
use crate::security::measured::request::TpmExchange;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, uses};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use audit_heads::AuditHeads;
use bootstrap::{KeyAnnouncement, LedgerBootstrap};
use ed25519_dalek::SigningKey;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::pause::PauseCursor;
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{
    BftConfig, BftNode, BftRecovery, BftStartup, Ed25519Keyring, EntryCertificate, Keyring,
    LedgerMember, LedgerMembers, NotaryDocument, PublicKey, Sequence, Signer, VerifiedMessages,
};
use rayos_transport::ClusterChannel;
use rayos_wal::{Log, Lsn};
use sealing::NotaryKey;
use subsystem::NotaryReplay;

uses!(Notary: Security, Storage, Cluster, Database);

/// The version byte of the notary's records. It distinguishes them from consensus records, which have version 1.
const VERSION: u8 = 2;

/// The size limit for retained entries is the log area's size divided by this number. Each entry is logged twice, and
/// undecided batches need space too.
const AREA_DIVISOR: u64 = 6;
/// Simulated cost of verifying one signature.
const SIGNATURE_NANOS: u64 = 50_000;

pub struct Notary {
    /// This node's ID; 1 on a standalone node.
    node: u8,
    founders: Option<u8>,
    stage: Stage,
    replayed_through: Lsn,
    heads: AuditHeads,
    /// A command has requested a tick.
    is_woken: bool,
    /// A rescue waits for a ledger whose only member is this node.
    is_rescuing: bool,
    /// When this node next checks that the store lists it as a member.
    register_at: Instant,
    pause_cursor: PauseCursor,
}

enum Stage {
    /// No disk is in use, or its log is being read.
    Replaying(Box<NotaryReplay>),
    /// The TPM is sealing the new key.
    Sealing(SigningKey, Receiver<TpmExchange>),
    /// The new key is being written.
    WritingKey(NotaryKey),
    /// The TPM is unsealing the key.
    Unsealing(Box<NotaryReplay>, Receiver<TpmExchange>),
    /// The TPM could not provide the key.
    Locked(Failure),
    /// The TPM is needed for the key, and has not recovered from a failure yet.
    AwaitingTpm(Box<NotaryReplay>),
    Bootstrapping(NotaryKey, LedgerBootstrap),
    Running(Box<RunningLedger>),
    /// This kernel cannot decode the log, and leaves it untouched.
    Undecodable(DecodeError),
    /// The notary has crashed the kernel twice and stays off until reboot.
    Crashed,
}

const CRASHED: &str = "the notary crashed this node twice and is off; reboot to retry";

impl Notary {
    /// Returns an explanation if the notary is disabled because it crashed.
    pub fn unavailable_reason(&self) -> Option<&'static str> {
        matches!(self.stage, Stage::Crashed).then_some(CRASHED)
    }

    /// Founds a new ledger, unless this node is the only member of its present one.
    pub(super) const fn start_rescue(&mut self) {
        self.is_rescuing = true;
        self.is_woken = true;
    }

    pub(super) const fn is_rescuing(&self) -> bool {
        self.is_rescuing
    }

    /// Whether start-up is still in progress, so that it is not yet known if a ledger exists.
    fn is_starting(&self) -> bool {
        let has_key = !matches!(
            self.stage,
            Stage::Sealing(..) | Stage::WritingKey(_) | Stage::Unsealing(..)
        );
        !has_key || self.founders == Some(1) && self.is_bootstrapping()
    }

    /// Whether the node is waiting for other founders.
    fn is_bootstrapping(&self) -> bool {
        self.founders.is_some()
            && matches!(&self.stage, Stage::Bootstrapping(_, it) if it.foreign_founders().is_none())
    }

    fn running(&self) -> Result<&RunningLedger, Failure> {
        match &self.stage {
            Stage::Running(running) => Ok(running),
            stage => Err(stage.reason(self.founders)),
        }
    }

    fn running_mut(&mut self) -> Result<&mut RunningLedger, Failure> {
        self.is_woken = true;
        match &mut self.stage {
            Stage::Running(running) => Ok(running),
            stage => Err(stage.reason(self.founders)),
        }
    }
}

impl Stage {
    fn reason(&self, founders: Option<u8>) -> Failure {
        match (self, founders) {
            (Self::Undecodable(error), _) => {
                Failure::new(format_args!("the log cannot be read: {error}"))
            }
            (Self::AwaitingTpm(_), _) => {
                "this node cannot sign until its TPM answers; see tpm status".into()
            }
            (Self::Crashed, _) => CRASHED.into(),
            (Self::Locked(reason), _) => {
                Failure::new(format_args!("this node cannot sign: {}", reason.text))
            }
            (Self::Bootstrapping(_, bootstrap), _)
                if let Some(founders) = bootstrap.foreign_founders() =>
            {
                let name = founders.ledger_name();
                Failure::new(format_args!(
                    "other nodes have a ledger; to take part: bft join {name}"
                ))
            }
            (Self::Bootstrapping(..), None) => {
                "there is no ledger: boot all its members with founders=NUMBER, or see bft join"
                    .into()
            }
            (Self::Bootstrapping(_, bootstrap), Some(founders)) => Failure::new(format_args!(
                "no ledger yet: {} of {founders} founders have joined",
                bootstrap.known_node_count()
            )),
            _ => "there is no ledger: no disk is in use, or its log is damaged; see storage logs"
                .into(),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum NotaryRecord {
    /// The secret key, written before the public key is announced.
    Key([u8; 32]),
    Bootstrapped(LedgerMembers),
    /// The public key; the secret key is in the TPM.
    KeyInTpm(PublicKey),
}

impl NotaryRecord {
    pub fn is_notary_record(record: &[u8]) -> bool {
        record.first() == Some(&VERSION)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, VERSION);
        match self {
            Self::Key(key) => {
                out.u8(1).bytes(key);
            }
            Self::Bootstrapped(members) => members.emit(out.u8(2)),
            Self::KeyInTpm(key) => {
                out.u8(3).bytes(key);
            }
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Key(reader.array()?),
            2 => Self::Bootstrapped(LedgerMembers::parse(&mut reader)?),
            3 => Self::KeyInTpm(reader.array()?),
            _ => return Err(DecodeError::Malformed),
        };
        reader.expect_end()?;
        Ok(record)
    }
}

pub type CertifyResult = Result<NotaryDocument, &'static str>;

pub struct RunningLedger {
    pub consensus: BftNode,
    pub own: LedgerMember,
    secret: NotaryKey,
    /// The callers that are waiting for their entry to be certified, each with its request number.
    pub writers: Vec<(u64, Sender<CertifyResult>)>,
    pub readers: Vec<(u64, Sender<()>)>,
    /// The number of worker cores available for verifying signatures.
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
        let settings = BftConfig::default();
        let key = secret.public_key();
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
        // Discard the entries decided before the restart, because no caller is waiting for them.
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

    /// Returns the document that certifies `entry`, or `None` if the entry is not retained.
    pub fn document(&self, entry: u64) -> Option<NotaryDocument> {
        let entries = self.consensus.bft.entries(entry);
        let found = entries.first().filter(|found| found.entry == entry)?;
        Some(NotaryDocument::new(
            self.consensus.bft.epochs(),
            found.certificate()?,
        ))
    }

    /// Returns a job that verifies all retained batches. The job yields the number of batches, or reports the first
    /// invalid batch.
    pub fn verification_job(
        &self,
    ) -> (
        JobOptions,
        impl FnOnce() -> Result<usize, Sequence> + Send + 'static,
    ) {
        let decided: Vec<_> = self.consensus.bft.decided_batches().cloned().collect();
        let epochs = self.consensus.bft.epochs().clone();
        let order = JobOptions::long_running(cost(decided.len() * self.members().sizes().quorum));
        let work = move || {
            for batches in decided.chunk_by(|a, b| a.before.epoch == b.before.epoch) {
                let epoch = epochs.epoch(batches[0].before.epoch);
                let keys = Ed25519Keyring(None).keys(epoch);
                let sizes = epoch.members.sizes();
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

    pub fn receive(&mut self, now: Instant, cluster: &mut Cluster) {
        while let Some((from, message)) = cluster.next_message(ClusterChannel::Notary) {
            if !KeyAnnouncement::is_announcement(message) {
                // Ignore decoding errors, which the consensus node counts itself.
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
                let _ = cluster.send(from, ClusterChannel::Notary, &response.to_bytes());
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
                ..JobOptions::normal(cost(job.signature_count()))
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
            // Ignore a send error, because peers ask again for messages that they have missed.
            let _ = cluster.send(node, ClusterChannel::Notary, &bytes);
        }
        self.truncate_log(log);
    }

    fn complete_writes(&mut self) {
        let bft = &mut self.consensus.bft;
        while let Some(decided) = bft.next_decided() {
            let me = bft
                .epochs()
                .epoch(decided.before.epoch)
                .signer_of(&self.own);
            self.writers.retain(|(number, reply)| {
                let certificate = EntryCertificate::for_entry(&decided, me, *number);
                let Some(certificate) = certificate else {
                    return true;
                };
                reply.send_replace(Ok(NotaryDocument::new(bft.epochs(), certificate)));
                false
            });
        }
        self.writers.retain(|(number, reply)| {
            let reason = match bft.status().me {
                Signer::NON_MEMBER => "this node was removed from the members meanwhile",
                me if *number > bft.entry_count_of(me) => return !reply.is_closed(),
                _ => "the entry is in the ledger, but this node was offline and has no certificate for it",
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

    /// Appends the founders and the key to the log again, and then truncates the log.
    fn truncate_log(&mut self, log: &mut Log) {
        let needed = self.consensus.bft.oldest_needed_lsn(log.durable());
        let Some(needed) = needed else {
            return;
        };
        if !log.durable().covers(self.secret.record) {
            return;
        }
        if self.secret.record >= needed {
            // The log reports errors in its own status.
            let _ = log.checkpoint(needed);
        } else if log
            .append(&NotaryRecord::Bootstrapped(self.founders().clone()).to_bytes())
            .is_ok()
            && let Ok(record) = log.append(&self.secret.to_record().to_bytes())
        {
            self.secret.record = record;
        }
    }
}

const fn cost(signatures: usize) -> Duration {
    Duration::from_nanos(signatures as u64 * SIGNATURE_NANOS)
}

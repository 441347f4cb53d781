//! The notary's tick and registry entry.

use super::audit_heads::AuditHeads;
use super::bootstrap::{KeyAnnouncement, LedgerBootstrap};
use super::sealing::{self, NotaryKey};
use super::{CRASHED, Lookup, Notary, NotaryRecord, RunningLedger, Stage};
use crate::cluster::kv::Database;
use crate::cluster::{Cluster, is_enrollable};
use crate::security::Security;
use crate::security::measured::boot::RootOfTrust;
use crate::security::measured::request::{KeySlot, TpmExchange, TpmRequest};
use crate::storage::Storage;
use crate::subsystem::{ConfigDisk, KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use ed25519_dalek::SigningKey;
use rayos_base::codec::DecodeError;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::pause::PauseCursor;
use rayos_base::time::Instant;
use rayos_pbft::{BFT_BATCH_BYTES, BftRecovery, LedgerMember, LedgerMembers};
use rayos_transport::ClusterChannel;
use rayos_wal::limits::LOG_SMALL_BATCH_BYTES;
use rayos_wal::{Log, LogArea, Lsn};

/// The log area for the key, the members, the votes and the newest entries.
const LOG: LogArea = LogArea::small("notary", 30, 2);
/// A log record must have room for a batch, a state and the signatures of a quorum.
const _: () = assert!(BFT_BATCH_BYTES + 4096 <= LOG_SMALL_BATCH_BYTES);

/// The ID under which the crash guard counts the notary's crashes. One ID covers the whole notary, because a signed
/// batch that causes a crash cannot be skipped.
const CRASH_GUARD_ID: u64 = u64::from_le_bytes(*b"notary\0\0");

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[
        super::commands::COMMANDS,
        super::membership::COMMANDS,
        super::commands::AUDIT_COMMANDS,
    ],
    limits: &[rayos_pbft::LIMITS],
    logs: &[LOG],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Notary::new(cx)))
};

/// State replayed from the log so far.
#[derive(Default)]
pub(super) struct NotaryReplay {
    /// The key record and its LSN.
    key: Option<(Lsn, NotaryRecord)>,
    members: Option<LedgerMembers>,
    recovery: BftRecovery,
}

impl NotaryReplay {
    fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        if !NotaryRecord::is_notary_record(record) {
            return self.recovery.replay(lsn, record);
        }
        match NotaryRecord::parse(record)? {
            NotaryRecord::Bootstrapped(members) => self.members = Some(members),
            key => {
                if self.key.as_ref().is_some_and(|(_, old)| *old != key) {
                    // The earlier records belong to a ledger that this node has left.
                    *self = Self::default();
                }
                self.key = Some((lsn, key));
            }
        }
        Ok(())
    }
}

impl Notary {
    fn new(cx: &mut KernelContext) -> Self {
        let boot = cx.random_bytes();
        let config = &cx.boot_view().config.cluster;
        Self {
            node: config.node.unwrap_or(1),
            founders: config.node.map_or(Some(1), |_| config.bootstrap_nodes),
            stage: Stage::Replaying(Box::default()),
            replayed_through: Lsn(0),
            heads: AuditHeads::new(boot),
            is_woken: false,
            is_rescuing: false,
            register_at: Instant::ZERO,
            pause_cursor: PauseCursor::default(),
        }
    }

    /// Replays the next record. Starts over if the log is being read again.
    fn replay(&mut self, lsn: Lsn, record: &[u8]) {
        if lsn <= self.replayed_through || !matches!(self.stage, Stage::Replaying(_)) {
            self.stage = Stage::Replaying(Box::default());
        }
        self.replayed_through = lsn;
        if let Stage::Replaying(replayed) = &mut self.stage
            && let Err(error) = replayed.replay(lsn, record)
        {
            self.stage = Stage::Undecodable(error);
        }
    }

    /// Starts the notary once its log has been replayed, and stops it if the disk disappears.
    fn check_disk(&mut self, log: Option<&mut Log>, cx: &mut KernelContext) {
        let Some(log) = log.filter(|log| log.is_open()) else {
            if !matches!(self.stage, Stage::Replaying(_)) {
                self.stage = Stage::Replaying(Box::default());
            }
            return;
        };

        let is_recovering = cx.get::<Security>().measured.is_recovering();
        let replayed = match &mut self.stage {
            Stage::Replaying(replayed) => replayed,
            Stage::AwaitingTpm(replayed) if !is_recovering => replayed,
            _ => return,
        };
        if *cx.get::<Security>().measured.root_of_trust() == RootOfTrust::Unknown {
            // Wait until it is known whether there is a TPM, because the key may be stored there.
            return;
        }

        let mut replayed = core::mem::take(&mut **replayed);
        if log.view().counters.losses_accepted > 0 && replayed.key.is_some() {
            // A vote may have been lost, so this node must not vote again with the same key.
            let text =
                format_args!("records were lost; this node no longer takes part in the ledger");
            cx.write_log(Level::Error, "notary", text);
            replayed = NotaryReplay::default();
            // If the checkpoint fails, the log's status shows the error.
            let _ = log.checkpoint(log.view().next);
        }

        self.stage = match replayed.key {
            None | Some((_, NotaryRecord::KeyInTpm(_))) if is_recovering => {
                Stage::AwaitingTpm(Box::new(replayed))
            }
            None => {
                let key = SigningKey::from_bytes(&cx.random_bytes());
                match sealing::submit(cx, TpmRequest::StoreKey(KeySlot::Signing, key.to_bytes())) {
                    Ok(response) => Stage::Sealing(key, response),
                    // There is no TPM.
                    Err(_) => write_key(key, false, log),
                }
            }
            Some((record, NotaryRecord::Key(key))) => {
                let secret = NotaryKey::new(SigningKey::from_bytes(&key), false, record);
                self.resume(cx, secret, replayed, log)
            }
            Some(_) => match sealing::submit(cx, TpmRequest::LoadKey(KeySlot::Signing)) {
                Ok(response) => Stage::Unsealing(Box::new(replayed), response),
                Err(reason) => Stage::Locked(reason),
            },
        };
    }

    /// Resumes from the replayed state.
    fn resume(
        &self,
        cx: &KernelContext,
        secret: NotaryKey,
        replayed: NotaryReplay,
        log: &Log,
    ) -> Stage {
        let Some(members) = replayed.members else {
            let own = LedgerMember {
                node: self.node,
                key: secret.public_key(),
            };
            return Stage::Bootstrapping(secret, LedgerBootstrap::new(own, self.founders));
        };
        match RunningLedger::new(cx, self.node, secret, members, replayed.recovery, log) {
            Ok(running) => Stage::Running(Box::new(running)),
            Err(error) => Stage::Undecodable(error),
        }
    }

    /// Handles the TPM's response.
    fn on_tpm(&mut self, request: Option<TpmExchange>, log: &mut Log, cx: &KernelContext) {
        let outcome = request.ok_or_else(|| Failure::from("it was switched off"));
        let is_recovering = cx.get::<Security>().measured.is_recovering();
        match core::mem::replace(&mut self.stage, Stage::Replaying(Box::default())) {
            Stage::Sealing(..) if is_recovering => self.stage = Stage::AwaitingTpm(Box::default()),
            Stage::Unsealing(replayed, _) if is_recovering => {
                self.stage = Stage::AwaitingTpm(replayed)
            }
            Stage::Sealing(key, _) => {
                let stored = outcome.and_then(|request| sealing::check_outcome(&request));
                if let Err(reason) = &stored {
                    let text = format_args!(
                        "the TPM does not store this node's key, which is on the disk instead: {}",
                        reason.text
                    );
                    cx.write_log(Level::Warn, "notary", text);
                }
                self.stage = write_key(key, stored.is_ok(), log);
            }
            Stage::Unsealing(replayed, _) => {
                let Some((record, NotaryRecord::KeyInTpm(public))) = replayed.key else {
                    return;
                };
                let key = outcome.and_then(|request| sealing::unseal(&request, &public));
                self.stage = match key {
                    Ok(key) => self.resume(cx, NotaryKey::new(key, true, record), *replayed, log),
                    Err(reason) => Stage::Locked(reason),
                };
            }
            stage => self.stage = stage,
        }
    }

    /// Takes the node's number from its disk. Only the node that has created the cluster founds a ledger.
    fn follow_enrollment(&mut self, cx: &KernelContext) {
        let node = cx.node_number().unwrap_or(1);
        let is_founder = node == 1 && cx.get::<Database>().is_member() == Some(true);
        let founders = is_founder.then_some(1);
        if self.node == node && self.founders == founders {
            return;
        }
        self.node = node;
        self.founders = founders;
        if let Stage::Bootstrapping(secret, bootstrap) = &mut self.stage {
            let key = secret.public_key();
            *bootstrap = LedgerBootstrap::new(LedgerMember { node, key }, founders);
        }
    }

    /// No single member may change a ledger's members, so a survivor leaves its ledger and founds another.
    /// A locked ledger is kept: its members are not known, and this may be the only copy.
    fn step_rescue(&mut self, log: &mut Log) {
        match &mut self.stage {
            Stage::Running(running) if running.members().list() == [running.own] => {
                let last = Lsn(log.view().next.0 - 1);
                self.is_rescuing = !log.durable().covers(last);
            }
            Stage::Running(_) => {
                // This leads to a new key. With the old one, a sole founder would fork its ledger under the same name.
                self.stage = Stage::Replaying(Box::default());
                self.is_woken = true;
                // If the checkpoint fails, the log's status shows the error.
                let _ = log.checkpoint(log.view().next);
            }
            Stage::Bootstrapping(secret, bootstrap) => {
                let node = self.node;
                let key = secret.public_key();
                *bootstrap = LedgerBootstrap::new(LedgerMember { node, key }, Some(1));
            }
            _ => {}
        }
    }

    fn step_ledger(&mut self, now: Instant, cx: &mut KernelContext) {
        cx.with(|storage: &mut Storage, cx| {
            let is_enrollable = is_enrollable(storage, cx);
            let mut log = storage.step_log(&LOG, now, &mut |lsn, record| self.replay(lsn, record));
            if is_enrollable {
                if cx.config.disk == ConfigDisk::Loaded {
                    self.follow_enrollment(cx);
                } else if matches!(self.stage, Stage::Replaying(_)) {
                    // The node's number is not known yet.
                    return;
                }
            }
            self.check_disk(log.as_deref_mut(), cx);
            let Some(log) = log.filter(|log| log.is_open()) else {
                return;
            };
            cx.with(|cluster: &mut Cluster, cx| self.advance(now, log, cluster, cx));
            if self.is_rescuing {
                self.step_rescue(log);
            }
        });
    }

    fn advance(
        &mut self,
        now: Instant,
        log: &mut Log,
        cluster: &mut Cluster,
        cx: &mut KernelContext,
    ) {
        if let Stage::Sealing(_, response) | Stage::Unsealing(_, response) = &self.stage
            && let Some(response) = response.try_recv()
        {
            self.on_tpm(response.ok(), log, cx);
        }

        match &mut self.stage {
            Stage::WritingKey(secret) if log.durable().covers(secret.record) => {
                let secret = secret.clone();
                self.stage = self.resume(cx, secret, NotaryReplay::default(), log);
            }
            Stage::Bootstrapping(secret, bootstrap) => {
                exchange_announcements(now, bootstrap, cluster);
                let Some(members) = bootstrap.agreed_members() else {
                    return;
                };
                let record = NotaryRecord::Bootstrapped(members.clone());
                if log.append(&record.to_bytes()).is_ok() {
                    let secret = secret.clone();
                    let founded = NotaryReplay {
                        members: Some(members),
                        ..NotaryReplay::default()
                    };
                    self.stage = self.resume(cx, secret, founded, log);
                    // The new replica has messages to send immediately.
                    self.is_woken = true;
                }
            }
            Stage::Running(running) => {
                self.heads.submit(cx, running);
                running.receive(now, cluster);
                running.poll_verification(cx);
                running.step(now, log, cluster);
            }
            _ => {}
        }
    }
}

/// Writes the new key to the log; if that fails, the next tick retries.
fn write_key(key: SigningKey, is_in_tpm: bool, log: &mut Log) -> Stage {
    let mut secret = NotaryKey::new(key, is_in_tpm, Lsn(0));
    let Ok(record) = log.append(&secret.to_record().to_bytes()) else {
        return Stage::Replaying(Box::default());
    };
    secret.record = record;
    Stage::WritingKey(secret)
}

/// Sends this node's key to all peers and receives theirs.
fn exchange_announcements(now: Instant, bootstrap: &mut LedgerBootstrap, cluster: &mut Cluster) {
    while let Some((node, message)) = cluster.next_message(ClusterChannel::Notary) {
        if let Ok(introduction) = KeyAnnouncement::parse(message) {
            bootstrap.on_announcement(now, node, introduction);
        }
    }
    if let Some(introduction) = bootstrap.step(now) {
        for node in cluster.joined_nodes() {
            // A lost announcement is harmless, because announcements are repeated.
            let _ = cluster.send(node, ClusterChannel::Notary, &introduction.to_bytes());
        }
    }
}

impl Subsystem for Notary {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(pause) = cx.pauses.pause_since(now, &mut self.pause_cursor)
            && let Stage::Running(running) = &mut self.stage
        {
            running.consensus.bft.on_pause(pause);
        }
        self.is_woken = false;

        let guard = cx.machine.crash_guard();
        let step = || self.step_ledger(now, cx);
        if guard.run(CRASH_GUARD_ID, b"notary", step).is_none() {
            // Keep reading the log and discard its records, because storage waits until every log has been read.
            cx.with(|storage: &mut Storage, _| {
                storage.step_log(&LOG, now, &mut |_, _| {});
            });
            if self.unavailable_reason().is_none() {
                self.stage = Stage::Crashed;
                cx.write_log(Level::Error, "notary", format_args!("{CRASHED}"));
            }
        }

        self.register(cx);
        let members = match &self.stage {
            Stage::Running(running) => Some(running.members().list().len()),
            Stage::Bootstrapping(..) => Some(self.founders.unwrap_or(0).into()),
            _ => None,
        };
        // PBFT needs 3f + 1 members to tolerate f that lie.
        let trusts_members = members.is_some_and(|count| count < 4);
        if cx.get::<Cluster>().trusts_members != trusts_members {
            cx.get_mut::<Cluster>().trusts_members = trusts_members;
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        match &self.stage {
            _ if self.is_woken => Some(cx.now()),
            Stage::Bootstrapping(_, bootstrap) => Some(bootstrap.next_deadline()),
            Stage::Running(running) => Some(running.consensus.bft.next_deadline()),
            _ => None,
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        !matches!(self.stage, Stage::Bootstrapping(..) | Stage::Running(_))
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        let Ok(running) = self.running() else {
            return;
        };
        let view = running.consensus.bft.status();
        view.counters.visit(&[], visit);
        let measured = [
            (
                "bft_entries",
                "Entries of the ledger.",
                Value::Counter(view.entries),
            ),
            (
                "bft_view",
                "How often the ledger's leader has changed.",
                Value::Gauge(view.view),
            ),
            (
                "bft_liars",
                "Members that have signed two different votes.",
                Value::Gauge(view.equivocators.count_ones().into()),
            ),
        ];
        emit(&[], visit, &measured);
    }
}

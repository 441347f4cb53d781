//! The notary's turn in a tick, and its entry in the roster.

use super::founding::{Founding, Introduction};
use super::heads::Heads;
use super::record::Own;
use super::running::Running;
use super::sealing::{self, Secret};
use super::{CRASHED, Notary, Stage};
use crate::cluster::Cluster;
use crate::security::Security;
use crate::security::measured::boot::Root;
use crate::security::measured::request::{KeySlot, Request, TpmRequest};
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::vec::Vec;
use ed25519_dalek::SigningKey;
use rayos_base::codec::Unreadable;
use rayos_base::failure::Failure;
use rayos_base::limits::LOG_SMALL_BATCH_BYTES;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::pause::PauseCursor;
use rayos_base::time::Instant;
use rayos_pbft::{BFT_BATCH_BYTES, Member, Members, Recovery};
use rayos_peer::{Channel, PeerState};
use rayos_wal::LogArea;
use rayos_wal::{Log, Lsn};

/// The key, the members, votes and the newest entries.
const LOG: LogArea = LogArea::small("notary", 30, 2);
/// A record holds a batch, a state and the signatures of a quorum.
const _: () = assert!(BFT_BATCH_BYTES + 4096 <= LOG_SMALL_BATCH_BYTES);

/// Signed batches cannot be skipped one by one, so the crash guard covers the notary as a whole.
const CRASH_GUARD_ID: u64 = u64::from_le_bytes(*b"notary\0\0");

pub const ENTRY: Entry = Entry {
    commands: &[
        super::commands::ROWS,
        super::membership::ROWS,
        super::commands::AUDIT_ROWS,
    ],
    limits: &[rayos_pbft::OWN],
    logs: &[LOG],
    ..Entry::of(|around| Box::new(Notary::new(around)))
};

/// What the log has told so far.
#[derive(Default)]
pub struct Read {
    /// With the record that it is in.
    key: Option<(Lsn, Own)>,
    members: Option<Members>,
    recovery: Recovery,
}

impl Read {
    fn learn(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), Unreadable> {
        if !Own::is_one(record) {
            return self.recovery.learn(lsn, record);
        }
        match Own::parse(record)? {
            Own::Founded(members) => self.members = Some(members),
            key => self.key = Some((lsn, key)),
        }
        Ok(())
    }
}

impl Notary {
    fn new(around: &mut Around) -> Self {
        let boot = around.seed();
        let config = &around.boot().config.cluster;
        Self {
            node: config.node.unwrap_or(1),
            founders: config.node.map_or(Some(1), |_| config.founders),
            stage: Stage::Reading(Box::default()),
            read_through: Lsn(0),
            heads: Heads::new(boot),
            is_woken: false,
            pause_cursor: PauseCursor::default(),
        }
    }

    /// Takes the next record that the log held. A log that is read anew begins with its first one.
    fn learn(&mut self, lsn: Lsn, record: &[u8]) {
        if lsn <= self.read_through || !matches!(self.stage, Stage::Reading(_)) {
            self.stage = Stage::Reading(Box::default());
        }
        self.read_through = lsn;
        if let Stage::Reading(read) = &mut self.stage
            && let Err(error) = read.learn(lsn, record)
        {
            self.stage = Stage::Unreadable(error);
        }
    }

    /// Starts when the log was read, and stops when its disk is gone.
    fn mind_disk(&mut self, log: Option<&mut Log>, around: &mut Around) {
        let Some(log) = log.filter(|log| log.is_open()) else {
            if !matches!(self.stage, Stage::Reading(_)) {
                self.stage = Stage::Reading(Box::default());
            }
            return;
        };
        let is_recovering = around.get::<Security>().measured.is_recovering();
        let read = match &mut self.stage {
            Stage::Reading(read) => read,
            Stage::AwaitingTpm(read) if !is_recovering => read,
            _ => return,
        };
        if *around.get::<Security>().measured.root() == Root::Sought {
            // The key may be in the TPM, if there is one.
            return;
        }
        let mut read = core::mem::take(&mut **read);
        if log.view().counters.losses_accepted > 0 && read.key.is_some() {
            // It may have forgotten a vote, and must not give another one under the same name.
            let text =
                format_args!("records were lost; this node takes no part in the ledger any more");
            around.note(Level::Error, "notary", text);
            read = Read::default();
            // An error shows in the log's own state.
            let _ = log.checkpoint(log.view().next);
        }
        self.stage = match read.key {
            None | Some((_, Own::KeyInTpm(_))) if is_recovering => {
                Stage::AwaitingTpm(Box::new(read))
            }
            None => {
                let key = SigningKey::from_bytes(&around.seed());
                match sealing::ask(
                    around,
                    TpmRequest::StoreKey(KeySlot::Signing, key.to_bytes()),
                ) {
                    Ok(answer) => Stage::Sealing(key, answer),
                    // There is no TPM.
                    Err(_) => keep(key, false, log),
                }
            }
            Some((record, Own::Key(key))) => {
                let secret = Secret {
                    key: SigningKey::from_bytes(&key),
                    is_in_tpm: false,
                    record,
                };
                self.begin(around, secret, read, log)
            }
            Some(_) => match sealing::ask(around, TpmRequest::LoadKey(KeySlot::Signing)) {
                Ok(answer) => Stage::Unsealing(Box::new(read), answer),
                Err(reason) => Stage::Locked(reason),
            },
        };
    }

    /// Goes on where the log has ended.
    fn begin(&self, around: &Around, secret: Secret, read: Read, log: &Log) -> Stage {
        match read.members {
            None => self.found(secret),
            Some(members) => self.run(around, secret, members, read.recovery, log),
        }
    }

    /// The TPM has answered.
    fn on_tpm(&mut self, request: Option<Request>, log: &mut Log, around: &Around) {
        let outcome = request.ok_or_else(|| Failure::from("it was switched off"));
        let is_recovering = around.get::<Security>().measured.is_recovering();
        match core::mem::replace(&mut self.stage, Stage::Reading(Box::default())) {
            Stage::Sealing(..) if is_recovering => self.stage = Stage::AwaitingTpm(Box::default()),
            Stage::Unsealing(read, _) if is_recovering => self.stage = Stage::AwaitingTpm(read),
            Stage::Sealing(key, _) => {
                let stored = outcome.and_then(|request| sealing::is_stored(&request));
                if let Err(reason) = &stored {
                    let text = format_args!(
                        "the TPM does not store this node's key, which is on the disk instead: {}",
                        reason.text
                    );
                    around.note(Level::Warn, "notary", text);
                }
                self.stage = keep(key, stored.is_ok(), log);
            }
            Stage::Unsealing(read, _) => {
                let Some((record, Own::KeyInTpm(public))) = read.key else {
                    return;
                };
                let key = outcome.and_then(|request| sealing::unseal(&request, &public));
                self.stage = match key {
                    Ok(key) => {
                        let secret = Secret {
                            key,
                            is_in_tpm: true,
                            record,
                        };
                        self.begin(around, secret, *read, log)
                    }
                    Err(reason) => Stage::Locked(reason),
                };
            }
            stage => self.stage = stage,
        }
    }

    fn found(&self, secret: Secret) -> Stage {
        let own = Member {
            node: self.node,
            key: secret.public(),
        };
        Stage::Founding(secret, Founding::new(own, self.founders))
    }

    fn run(
        &self,
        around: &Around,
        secret: Secret,
        members: Members,
        recovery: Recovery,
        log: &Log,
    ) -> Stage {
        match Running::new(around, (self.node, secret), members, recovery, log) {
            Ok(running) => Stage::Running(Box::new(running)),
            Err(error) => Stage::Unreadable(error),
        }
    }

    fn step_ledger(&mut self, now: Instant, around: &mut Around) {
        around.with(|storage: &mut Storage, around| {
            let mut log = storage.step_log(&LOG, now, &mut |lsn, record| self.learn(lsn, record));
            self.mind_disk(log.as_deref_mut(), around);
            let Some(log) = log.filter(|log| log.is_open()) else {
                return;
            };
            around.with(|cluster: &mut Cluster, around| self.go_on(now, log, cluster, around));
        });
    }

    fn go_on(&mut self, now: Instant, log: &mut Log, cluster: &mut Cluster, around: &mut Around) {
        if let Stage::Sealing(_, answer) | Stage::Unsealing(_, answer) = &self.stage
            && let Some(answer) = answer.take()
        {
            self.on_tpm(answer.ok(), log, around);
        }
        match &mut self.stage {
            Stage::Keying(secret) if log.durable().covers(secret.record) => {
                let secret = secret.clone();
                self.stage = self.found(secret);
            }
            Stage::Founding(secret, founding) => {
                converse(now, founding, cluster);
                let Some(members) = founding.agreed() else {
                    return;
                };
                let founded = Own::Founded(members.clone());
                if log.append(&founded.bytes()).is_ok() {
                    let secret = secret.clone();
                    self.stage = self.run(around, secret, members, Recovery::default(), log);
                    // It has something to say at once.
                    self.is_woken = true;
                }
            }
            Stage::Running(running) => {
                self.heads.note(around, running);
                running.receive(now, cluster);
                running.check(around);
                running.step(now, log, cluster);
            }
            _ => {}
        }
    }
}

/// Writes the new key to the log; the next tick tries it again if the log takes nothing now.
fn keep(key: SigningKey, is_in_tpm: bool, log: &mut Log) -> Stage {
    match Secret::write(key, is_in_tpm, log) {
        Some(secret) => Stage::Keying(secret),
        None => Stage::Reading(Box::default()),
    }
}

/// Shows all nodes this one's key, and hears theirs.
fn converse(now: Instant, founding: &mut Founding, cluster: &mut Cluster) {
    while let Some((node, message)) = cluster.take(Channel::Notary) {
        if let Ok(introduction) = Introduction::parse(message) {
            founding.hear(now, node, introduction);
        }
    }
    if let Some(introduction) = founding.step(now) {
        let joined = cluster.peers().filter(|it| it.state == PeerState::Joined);
        for node in joined.map(|peer| peer.node).collect::<Vec<_>>() {
            // What is lost is said again.
            let _ = cluster.send(node, Channel::Notary, &introduction.bytes());
        }
    }
}

impl Subsystem for Notary {
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        if let Some(pause) = around.pauses.take(now, &mut self.pause_cursor)
            && let Stage::Running(running) = &mut self.stage
        {
            running.party.bft.on_pause(pause);
        }
        self.is_woken = false;
        let (guard, step) = (around.machine.crash_guard(), || {
            self.step_ledger(now, around)
        });
        if guard.run(CRASH_GUARD_ID, b"notary", step).is_none() {
            // Storage waits until every log has been read.
            around.with(|storage: &mut Storage, _| {
                storage.step_log(&LOG, now, &mut |_, _| {});
            });
            if self.problem().is_none() {
                self.stage = Stage::Crashed;
                around.note(Level::Error, "notary", format_args!("{CRASHED}"));
            }
        }
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        match &self.stage {
            _ if self.is_woken => Some(around.now()),
            Stage::Founding(_, founding) => Some(founding.next_deadline()),
            Stage::Running(running) => Some(running.party.bft.next_deadline()),
            _ => None,
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        let secret = match &self.stage {
            Stage::Founding(secret, _) => secret,
            Stage::Running(running) => &running.secret,
            _ => return,
        };
        // An earlier version created such keys when it had no entropy.
        if secret.key.to_bytes() == [0; 32] {
            let text = format_args!(
                "the notary's key is all zeros; docs/entropy.md says how to replace it"
            );
            visit("bft members", text);
        }
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        !matches!(self.stage, Stage::Founding(..) | Stage::Running(_))
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        let Ok(running) = self.running() else {
            return;
        };
        let view = running.party.bft.view();
        view.counters.visit(&[], visit);
        let measured = [
            (
                "bft_entries",
                "Entries of the ledger.",
                Value::Count(view.entries),
            ),
            (
                "bft_view",
                "How often the ledger's leader has changed.",
                Value::Level(view.view),
            ),
            (
                "bft_liars",
                "Members that have signed two different votes.",
                Value::Level(view.liars.count_ones().into()),
            ),
        ];
        hand_out(&[], visit, &measured);
    }
}

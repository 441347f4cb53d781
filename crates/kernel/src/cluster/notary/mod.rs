//! A notary: entries that a few dishonest nodes cannot forge, reorder or drop.
//!
//! Consensus is in `bft`; this module provides its keys, log and messaging, and tracks callers waiting for
//! certificates. The heads of each node's audit trail are entries too, so history cannot be rewritten unnoticed.
//!
//! Invariants: a node's key is durable before others see it; a node that loses its log is no longer a member.

mod audit_heads;
pub mod bootstrap;
mod commands;
mod document;
mod keys;
mod membership;
mod record;
mod running;
mod sealing;
mod subsystem;

pub use document::NotaryDocument;
pub use subsystem::ENTRY;

use crate::security::measured::request::TpmExchange;
use alloc::boxed::Box;
use audit_heads::AuditHeads;
use bootstrap::LedgerBootstrap;
use ed25519_dalek::SigningKey;
use rayos_base::codec::DecodeError;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Receiver;
use rayos_base::pause::PauseCursor;
use rayos_wal::Lsn;
use running::RunningLedger;
use sealing::NotaryKey;
use subsystem::NotaryReplay;

pub struct Notary {
    /// This node's ID; 1 on a standalone node.
    node: u8,
    founders: Option<u8>,
    stage: Stage,
    replayed_through: Lsn,
    heads: AuditHeads,
    /// A command has requested a tick.
    is_woken: bool,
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
    /// Why the notary was not started.
    pub fn problem(&self) -> Option<&'static str> {
        matches!(self.stage, Stage::Crashed).then_some(CRASHED)
    }

    /// Whether start-up is about to determine if a ledger exists.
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
            && matches!(&self.stage, Stage::Bootstrapping(_, it) if it.foreign_ledger().is_none())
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
                if let Some(founders) = bootstrap.foreign_ledger() =>
            {
                let name = founders.name();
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
                bootstrap.known()
            )),
            _ => "there is no ledger: no disk is in use, or its log is damaged; see storage logs"
                .into(),
        }
    }
}

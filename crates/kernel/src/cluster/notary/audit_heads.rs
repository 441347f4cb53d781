//! Records audit trail heads and TPM quotes in the ledger.
//!
//! Each anchor of the audit trail (`audit anchors`) becomes a ledger entry. Every boot starts a new trail, so the entry
//! also identifies the boot. A TPM quote follows the entry. The quote attests to the booted software and proves that
//! the anchor was in the TPM.

use super::membership::hex_array;
use super::{Lookup, RunningLedger, sealing};
use crate::security::Security;
use crate::security::measured::request::{TpmExchange, TpmRequest};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use rayos_audit::AuditChain;
use rayos_base::digest::{Digest, Hex};
use rayos_base::oneshot::Receiver;
use rayos_base::time::Instant;
use rayos_tpm::client::{Nonce, TpmOutput};

pub(super) struct AuditHeads {
    boot: [u8; 4],
    /// The sequence number of the last anchor submitted to the ledger.
    submitted: Option<u64>,
    quote: Option<Receiver<TpmExchange>>,
}

/// The result of checking the audit trail against the head hashes recorded in the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct HeadComparison {
    pub matching: u64,
    /// Number of heads whose trail entries are no longer in memory.
    pub evicted: u64,
    /// The length of the trail at the first recorded head that does not match it.
    pub differs_at: Option<u64>,
}

impl AuditHeads {
    pub(super) const fn new(boot: [u8; 4]) -> Self {
        Self {
            boot,
            submitted: None,
            quote: None,
        }
    }

    fn prefix(&self, node: u8) -> String {
        format!("audit trail of {}, ", self.boot(node))
    }

    fn boot(&self, node: u8) -> String {
        format!("node {node}, boot {}", Hex(&self.boot))
    }

    /// Submits the newest anchor once. A rejected anchor is not retried, because the next anchor covers it.
    pub(super) fn submit(&mut self, cx: &mut KernelContext, running: &mut RunningLedger) {
        self.submit_quote(cx.now(), running);
        let anchors = cx.get::<Security>().audit.anchors();
        let newest = anchors
            .newest_successful()
            .filter(|it| self.submitted < Some(it.number));
        let Some(record) = newest else {
            return;
        };
        if running.members().list().len() <= 1 {
            return;
        }
        self.submitted = Some(record.number);
        let entries = record.anchor.entries;
        let head = Hex(&record.anchor.head);
        let text = format!("{}{entries} entries: {head}", self.prefix(running.node()));
        // Ignore a rejection; `bft status` shows its cause.
        let _ = running
            .consensus
            .bft
            .append_entry(cx.now(), text.as_bytes());
        // The ledger's head is unpredictable, so as a nonce it proves that the quote is fresh.
        let mut nonce = Nonce::new();
        if nonce
            .extend_from_slice(&running.consensus.bft.state().head)
            .is_ok()
        {
            self.quote = sealing::submit(cx, TpmRequest::Quote(nonce)).ok();
        }
    }

    fn submit_quote(&mut self, now: Instant, running: &mut RunningLedger) {
        let Some(response) = self.quote.as_ref().and_then(Receiver::try_recv) else {
            return;
        };
        self.quote = None;
        if let Ok(request) = response
            && let Some(Ok(TpmOutput::Quote(quote))) = request.outcome()
        {
            let parts = [&quote.public[..], &quote.message, &quote.signature].map(Hex);
            let [key, message, signature] = parts;
            let boot = self.boot(running.node());
            let text = format!("TPM quote of {boot}: {key} {message} {signature}");
            let _ = running.consensus.bft.append_entry(now, text.as_bytes());
        }
    }

    /// Compares the heads in the ledger with the trail.
    pub(super) fn compare(&self, running: &RunningLedger, chain: &AuditChain) -> HeadComparison {
        let prefix = self.prefix(running.node());
        let mut comparison = HeadComparison::default();
        for entry in running.consensus.bft.entries(1) {
            if entry.node != running.node() {
                continue;
            }
            let text = core::str::from_utf8(&entry.request.text).ok();
            let head = text.and_then(|text| parse(text.strip_prefix(&prefix)?));
            let Some((entries, head)) = head else {
                continue;
            };
            match chain.hash_at(entries) {
                Some(hash) if *hash == head => comparison.matching += 1,
                None if entries < chain.base().entries => comparison.evicted += 1,
                _ => comparison.differs_at = comparison.differs_at.or(Some(entries)),
            }
        }
        comparison
    }
}

fn parse(text: &str) -> Option<(u64, Digest)> {
    let (entries, digits) = text.split_once(" entries: ")?;
    Some((entries.parse().ok()?, hex_array(Some(digits))?))
}

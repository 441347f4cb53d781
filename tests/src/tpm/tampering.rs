//! Corrupts each byte of the evidence in turn; a third-party verifier must reject every variant.

use anyhow::{Context, ensure};
use xtask::workspace::TempDir;
use xtask_attest::bank::hex;
use xtask_attest::evidence::Evidence;
use xtask_attest::tools;

use crate::form;

/// The name of a part of the evidence, and a function that returns that part's bytes.
type Part = (&'static str, fn(&mut Evidence) -> Vec<&mut u8>);

const PARTS: [Part; 4] = [
    ("message", |it| it.message.iter_mut().collect()),
    ("signature", |it| it.signature.iter_mut().collect()),
    ("nonce", |it| it.nonce.iter_mut().collect()),
    ("registers", |it| {
        let values = it.registers.iter_mut().map(|(_, value)| value);
        values.flatten().collect()
    }),
];

/// Checks that the evidence is accepted and every corruption is rejected; returns the number of corruptions.
///
/// The corrupted bytes of each part are `step` bytes apart.
pub fn check_tampering_detected(evidence: &Evidence, step: usize) -> anyhow::Result<usize> {
    let scratch = TempDir::new()?;
    let is_accepted = |evidence: &Evidence| -> anyhow::Result<bool> {
        let files = evidence.write(scratch.path())?;
        Ok(tools::check_quote(&files, &evidence.nonce)?.success)
    };
    ensure!(is_accepted(evidence)?, "it is refused as it is");

    let bits = form::select_cases(vec![0], || (0..8).collect());
    let mut changes = 0;
    for (name, part) in PARTS {
        let count = part(&mut evidence.clone()).len();
        ensure!(count > 0, "there is no {name}");
        for at in (0..count).step_by(step) {
            for bit in &bits {
                let mut changed = evidence.clone();
                // Vary the bit from byte to byte, so that a short run covers all bit positions.
                let bit = (bit + at) % 8;
                *part(&mut changed)[at] ^= 1 << bit;

                let is_accepted = is_accepted(&changed)
                    .with_context(|| format!("bit {bit} of byte {at} of the {name}"))?;
                ensure!(
                    !is_accepted,
                    "bit {bit} of byte {at} of the {name} does not matter: {}",
                    hex(&changed.signature)
                );
                changes += 1;
            }
        }
    }
    Ok(changes)
}

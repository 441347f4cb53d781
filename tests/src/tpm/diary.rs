//! Replays the PCR extensions in swtpm's log, which records every command and response.
//!
//! A quote covers only one PCR bank, whereas the log covers all banks.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use xtask_attest::bank::{Bank, parse_hex};
use xtask_attest::event_log::PCR_COUNT;

const PCR_EVENT: u32 = 0x13c;
const PCR_RESET: u32 = 0x13d;
const STARTUP: u32 = 0x144;
const SHUTDOWN: u32 = 0x145;
const PCR_EXTEND: u32 = 0x182;
const EVENT_SEQUENCE_COMPLETE: u32 = 0x185;

/// The PCRs of every bank after replaying the log.
pub struct PcrBanks(Vec<(Bank, Vec<Vec<u8>>)>);

impl PcrBanks {
    fn fresh() -> PcrBanks {
        let bank = |bank: Bank| {
            let mut registers = vec![vec![0; bank.digest_len()]; PCR_COUNT];
            registers[17..=22]
                .iter_mut()
                .for_each(|register| register.fill(0xff));
            (bank, registers)
        };
        PcrBanks(Bank::ALL.map(bank).to_vec())
    }

    pub fn of_bank(&self, bank: Bank) -> &[Vec<u8>] {
        let found = self.0.iter().find(|(it, _)| *it == bank);
        found.map_or(&[], |(_, registers)| registers)
    }
}

/// Replays the log of one TPM run.
pub fn read(path: &Path) -> anyhow::Result<PcrBanks> {
    let text = fs::read_to_string(path).context("the TPM keeps no diary")?;
    let mut registers = PcrBanks::fresh();
    let mut extensions = 0;
    let messages = messages(&text)?;
    for pair in messages.as_chunks::<2>().0 {
        let [(true, command), (false, response)] = pair else {
            bail!("a command without an answer");
        };
        if number(response, 6)? != 0 {
            continue;
        }

        match number(command, 6)? {
            STARTUP => registers = PcrBanks::fresh(),
            PCR_EXTEND => {
                let register = usize::try_from(number(command, 10)?)?;
                let mut at = 18 + usize::try_from(number(command, 14)?)?;
                let count = number(command, at)?;
                at += 4;

                for _ in 0..count {
                    let kind = command.get(at..at + 2).context("a digest is cut")?;
                    let kind = u16::from_be_bytes(kind.try_into()?);
                    let bank = Bank::from_algorithm_id(kind).context("an unknown bank")?;
                    let digest = command.get(at + 2..at + 2 + bank.digest_len());
                    let digest = digest.context("a digest is cut")?;
                    let (_, values) = registers.0.iter_mut().find(|it| it.0 == bank).unwrap();
                    values[register] = bank.hash(&[&values[register], digest]);
                    at += 2 + bank.digest_len();
                }
                extensions += 1;
            }
            other @ (PCR_EVENT | PCR_RESET | EVENT_SEQUENCE_COMPLETE) => {
                bail!("command {other:#x} changes registers in a way that is not read here");
            }
            _ => {}
        }
    }

    ensure!(extensions > 0, "nothing was extended");
    Ok(registers)
}

/// Whether the last command was a successful `TPM2_Shutdown`.
pub fn ends_with_a_shutdown(path: &Path) -> anyhow::Result<bool> {
    let text = fs::read_to_string(path).context("the TPM keeps no diary")?;
    let messages = messages(&text)?;
    let Some([(true, command), (false, response)]) = messages.last_chunk() else {
        bail!("the diary does not end with an answer");
    };
    Ok(number(command, 6)? == SHUTDOWN && number(response, 6)? == 0)
}

fn number(bytes: &[u8], at: usize) -> anyhow::Result<u32> {
    let bytes = bytes.get(at..at + 4).context("a message is cut")?;
    Ok(u32::from_be_bytes(bytes.try_into()?))
}

/// Commands (`true`) and responses (`false`), in order.
fn messages(text: &str) -> anyhow::Result<Vec<(bool, Vec<u8>)>> {
    let mut messages: Vec<(bool, Vec<u8>)> = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let (is_command, length) = match line.trim().split_once(": length ") {
            Some(("SWTPM_IO_Read", length)) => (true, length),
            Some(("SWTPM_IO_Write", length)) => (false, length),
            _ => continue,
        };
        let length: usize = length.trim().parse()?;
        let mut bytes = Vec::new();
        while bytes.len() < length {
            let line = lines.next().context("the diary is cut")?;
            let digits: String = line.split_whitespace().collect();
            bytes.extend(parse_hex(&digits).with_context(|| format!("no bytes: {line}"))?);
        }
        ensure!(bytes.len() == length, "more bytes than announced");
        messages.push((is_command, bytes));
    }
    Ok(messages)
}

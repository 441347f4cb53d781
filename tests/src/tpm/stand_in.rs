//! Evidence made without a kernel: a synthetic event log, extended and quoted with tpm2-tools.

use std::path::Path;

use anyhow::{Context, ensure};
use xtask_attest::bank::{Bank, hex};
use xtask_attest::event_log::{EV_IPL, EV_NO_ACTION, EV_SEPARATOR};
use xtask_attest::evidence::Evidence;
use xtask_attest::golden::{ExpectedMeasurement, GoldenValues, MeasuredValue};

use super::Tpm2Tools;

const QUOTED: &str = "sha256:0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15";
const KEY: &str = "tpm2_createprimary -Q -C o -G ecc256:ecdsa-sha256:null -c ak.ctx -a fixedtpm|fixedparent|sensitivedataorigin|userwithauth|restricted|sign";
const TEXTS: [(usize, &str, &str); 3] = [
    (8, "kernel-code", "sha256=aa bytes=1"),
    (4, "token", "none"),
    (9, "ramdisk", "none"),
];

/// Returns the measurements that the synthetic event log should contain.
pub fn golden_values() -> GoldenValues {
    let expected = TEXTS.map(|(pcr, name, text)| ExpectedMeasurement {
        name,
        pcr,
        measured: MeasuredValue::Text(text.to_string()),
    });
    GoldenValues(expected.to_vec())
}

/// Reads the PCRs of a bank from the TPM.
pub fn read_pcrs(tools: &Tpm2Tools, bank: Bank) -> anyhow::Result<Vec<Vec<u8>>> {
    let numbers: Vec<String> = (0..24).map(|number: u32| number.to_string()).collect();
    let line = format!(
        "tpm2_pcrread -Q -o registers {}:{}",
        bank.name(),
        numbers.join(",")
    );
    tools.run(&line)?;
    let bytes = tools.read_file("registers")?;
    ensure!(bytes.len() == 24 * bank.digest_len(), "half the registers");
    Ok(bytes
        .chunks(bank.digest_len())
        .map(<[u8]>::to_vec)
        .collect())
}

/// Extends the PCRs and requests a quote.
pub fn evidence(
    state: &Path,
    command_log: Option<&Path>,
    nonce: &[u8],
) -> anyhow::Result<(Evidence, Tpm2Tools)> {
    let tools = Tpm2Tools::start(state, command_log)?;
    let mut log = header();
    for register in 0..8 {
        measure(&tools, &mut log, register, EV_SEPARATOR, &[0; 4])?;
    }
    for (register, name, text) in TEXTS {
        let data = format!("rayos {name} {text}");
        measure(&tools, &mut log, register, EV_IPL, data.as_bytes())?;
    }

    tools.run(KEY)?;
    tools.run("tpm2_readpublic -Q -c ak.ctx -o ak.pub")?;
    let nonce_digits = hex(nonce);
    tools.run(&format!(
        "tpm2_quote -Q -c ak.ctx -l {QUOTED} -q {nonce_digits} -m message -s signature -g sha256"
    ))?;

    let registers = read_pcrs(&tools, Bank::Sha256)?;
    let registers = registers.into_iter().take(16).enumerate();
    let registers = registers.map(|(number, value)| {
        let value = value.try_into().ok().context("no register of SHA-256")?;
        Ok((number, value))
    });
    let evidence = Evidence {
        nonce: nonce.to_vec(),
        message: tools.read_file("message")?,
        signature: tools.read_file("signature")?,
        public: tools.read_file("ak.pub")?,
        registers: registers.collect::<anyhow::Result<_>>()?,
        log,
    };
    Ok((evidence, tools))
}

fn measure(
    tools: &Tpm2Tools,
    log: &mut Vec<u8>,
    register: usize,
    kind: u32,
    data: &[u8],
) -> anyhow::Result<()> {
    let digests = Bank::ALL.map(|bank| (bank, bank.hash(&[data])));
    let arguments = digests
        .each_ref()
        .map(|(bank, digest)| format!("{}={}", bank.name(), hex(digest)));
    tools.run(&format!(
        "tpm2_pcrextend {register}:{}",
        arguments.join(",")
    ))?;
    for number in [u32::try_from(register)?, kind, 4] {
        log.extend(number.to_le_bytes());
    }
    for (bank, digest) in digests {
        log.extend(bank.algorithm_id().to_le_bytes());
        log.extend(digest);
    }
    log.extend(u32::try_from(data.len())?.to_le_bytes());
    log.extend(data);
    Ok(())
}

fn header() -> Vec<u8> {
    let mut data = b"Spec ID Event03\0".to_vec();
    data.extend([0, 0, 0, 0, 0, 2, 0, 2, 4, 0, 0, 0]);
    for bank in Bank::ALL {
        data.extend(bank.algorithm_id().to_le_bytes());
        data.extend((bank.digest_len() as u16).to_le_bytes());
    }
    data.push(0);
    let mut log = [0, EV_NO_ACTION].map(u32::to_le_bytes).concat();
    log.extend([0; 20]);
    log.extend((data.len() as u32).to_le_bytes());
    log.extend(data);
    log
}

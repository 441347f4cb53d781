//! Capabilities of a TPM (TPM 2.0 Library, part 3, 30.2).

use super::codes::CommandCode;
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};
use super::pcr::{Bank, BankSet, PcrSelection};
use rayos_base::fixed::Text;

const CAPABILITY_PCRS: u32 = 5;
const CAPABILITY_PROPERTIES: u32 = 6;

/// The first property that is read: the manufacturer. The next seven are the vendor string
/// (four words), the vendor type and the firmware version (two words).
pub(crate) const MANUFACTURER: u32 = 0x105;
pub(crate) const IDENTITY_PROPERTIES: u32 = 8;
const VENDOR_FIRST: u32 = 0x106;
const VENDOR_LAST: u32 = 0x109;
const FIRMWARE_HIGH: u32 = 0x10b;
const FIRMWARE_LOW: u32 = 0x10c;
/// The longest list that is accepted.
const ENTRIES_MAX: u32 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CapabilityQuery {
    /// The allocated PCRs of each bank.
    Pcrs,
    /// Up to `count` properties, starting at `first`.
    Properties { first: u32, count: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GetCapability(pub CapabilityQuery);

impl TpmCommand<'_> for GetCapability {
    const CODE: CommandCode = CommandCode::GetCapability;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        let words = match self.0 {
            CapabilityQuery::Pcrs => [CAPABILITY_PCRS, 0, 1],
            CapabilityQuery::Properties { first, count } => [CAPABILITY_PROPERTIES, first, count],
        };
        words.into_iter().for_each(|word| out.u32(word));
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let capability = reader.u32("capability")?;
        let first = reader.u32("property")?;
        let count = reader.u32("property count")?;
        match capability {
            CAPABILITY_PCRS => Ok(Self(CapabilityQuery::Pcrs)),
            CAPABILITY_PROPERTIES => Ok(Self(CapabilityQuery::Properties { first, count })),
            _ => Err(Malformed("capability")),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TpmIdentity {
    /// The TCG vendor ID, such as `IBM ` or `IFX `.
    pub manufacturer: Text<4>,
    pub vendor: Text<16>,
    pub firmware_version: Option<u64>,
}

impl TpmIdentity {
    /// Parses the response to `CapabilityQuery::Properties`.
    pub fn parse(parameters: &[u8]) -> Result<Self, Malformed> {
        let (mut reader, count) = parse_header(parameters, CAPABILITY_PROPERTIES)?;
        let mut identity = Self::default();
        let mut high = None;
        let mut low = None;
        for _ in 0..count {
            let property = reader.u32("property")?;
            let value = reader.u32("property value")?;
            match property {
                MANUFACTURER => push_letters(&mut identity.manufacturer, value),
                VENDOR_FIRST..=VENDOR_LAST => push_letters(&mut identity.vendor, value),
                FIRMWARE_HIGH => high = Some(value),
                FIRMWARE_LOW => low = Some(value),
                _ => {}
            }
        }
        reader.finish("property list")?;
        if let (Some(high), Some(low)) = (high, low) {
            identity.firmware_version = Some(u64::from(high) << 32 | u64::from(low));
        }
        Ok(identity)
    }
}

/// Encodes the response to `CapabilityQuery::Properties`.
pub fn emit_properties(rows: &[(u32, u32)], out: &mut Writer<'_>) {
    emit_header(CAPABILITY_PROPERTIES, rows.len(), out);
    for (property, value) in rows {
        out.u32(*property);
        out.u32(*value);
    }
}

/// Encodes the response to `CapabilityQuery::Pcrs`.
pub fn emit_banks(selections: &[PcrSelection], out: &mut Writer<'_>) {
    emit_header(CAPABILITY_PCRS, selections.len(), out);
    selections.iter().for_each(|one| one.emit_one(out));
}

fn emit_header(capability: u32, entries: usize, out: &mut Writer<'_>) {
    out.u8(0);
    out.u32(capability);
    out.u32(entries as u32);
}

/// Appends the four characters of a word, skipping any that are not printable ASCII.
fn push_letters<const N: usize>(text: &mut Text<N>, word: u32) {
    for byte in word.to_be_bytes() {
        if byte.is_ascii_graphic() || byte == b' ' {
            text.push_truncated(char::from(byte).encode_utf8(&mut [0; 4]));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ActiveBanks {
    pub active: BankSet,
    /// The number of active banks that this kernel does not support.
    pub unknown: usize,
}

impl ActiveBanks {
    /// Parses the response to `CapabilityQuery::Pcrs`.
    pub fn parse(parameters: &[u8]) -> Result<Self, Malformed> {
        let (mut reader, count) = parse_header(parameters, CAPABILITY_PCRS)?;
        let mut banks = Self::default();
        for _ in 0..count {
            let selection = PcrSelection::parse_one(&mut reader)?;
            if selection.pcrs == 0 {
                continue;
            }
            match Bank::from_id(selection.algorithm) {
                Some(bank) => banks.active = banks.active.with(bank),
                None => banks.unknown += 1,
            }
        }
        reader.finish("PCR list")?;
        Ok(banks)
    }
}

/// Parses the header of a capability list; returns the rest and the number of entries.
fn parse_header(parameters: &[u8], capability: u32) -> Result<(Reader<'_>, u32), Malformed> {
    let mut reader = Reader::new(parameters);
    let has_more = reader.u8("more data")?;
    let kind = reader.u32("capability")?;
    let count = reader.u32("list length")?;
    if has_more <= 1 && kind == capability && count <= ENTRIES_MAX {
        Ok((reader, count))
    } else {
        Err(Malformed("capability"))
    }
}

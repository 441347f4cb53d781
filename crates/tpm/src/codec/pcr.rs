//! Reads and extends PCRs (TPM 2.0 Library, part 3, 22).

/// A bank that this kernel supports.
pub use rayos_base::hash::HashAlgorithm as Bank;

use super::codes::CommandCode;
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};
use rayos_base::digest::{DIGEST_BYTES, Digest};
use rayos_base::fixed::Vec;

/// The size in bytes of a selection bitmap for the 24 PCRs of a PC.
const SELECT_BYTES: u8 = 3;
/// Maximum number of digests in a response (`TPML_DIGEST`).
pub const DIGESTS_PER_READ: usize = 8;

pub(crate) const BANKS: [Bank; 4] = Bank::ALL;

/// A set of PCRs in one bank, stored as a bitmap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PcrSelection {
    pub algorithm: u16,
    pub pcrs: u32,
}

impl PcrSelection {
    pub const fn sha256(pcrs: u32) -> Self {
        Self {
            algorithm: Bank::Sha256.id(),
            pcrs,
        }
    }

    pub(crate) fn emit_one(&self, out: &mut Writer<'_>) {
        out.u16(self.algorithm);
        out.u8(SELECT_BYTES);
        out.bytes(&self.pcrs.to_le_bytes()[..usize::from(SELECT_BYTES)]);
    }

    pub(crate) fn parse_one(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let algorithm = reader.u16("hash")?;
        let count = reader.u8("PCR bit map")?;
        let map = reader.bytes(usize::from(count), "PCR bit map")?;
        if map.len() > 4 {
            return Err(Malformed("PCR bit map"));
        }
        let bytes = map.iter().rev();
        let pcrs = bytes.fold(0, |pcrs, byte| pcrs << 8 | u32::from(*byte));
        Ok(Self { algorithm, pcrs })
    }

    /// Encodes a list with one entry.
    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u32(1);
        self.emit_one(out);
    }

    /// Parses a list with at most one entry.
    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u32("PCR selection")? {
            0 => Ok(Self::sha256(0)),
            1 => Self::parse_one(reader),
            _ => Err(Malformed("PCR selection")),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PcrRead {
    pub selection: PcrSelection,
}

impl TpmCommand<'_> for PcrRead {
    const CODE: CommandCode = CommandCode::PcrRead;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        self.selection.emit(out);
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let selection = PcrSelection::parse(reader)?;
        Ok(Self { selection })
    }
}

/// Values of the SHA-256 bank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PcrValues {
    /// Incremented by every change of a PCR.
    pub update_counter: u32,
    /// The PCRs whose values were returned, in ascending order. The TPM leaves out PCRs that do not fit into one
    /// response.
    pub selection: PcrSelection,
    pub values: Vec<Digest, DIGESTS_PER_READ>,
}

impl PcrValues {
    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u32(self.update_counter);
        self.selection.emit(out);
        out.u32(self.values.len() as u32);
        self.values.iter().for_each(|value| out.sized(value));
    }

    pub fn parse(parameters: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(parameters);
        let update_counter = reader.u32("PCR update counter")?;
        let selection = PcrSelection::parse(&mut reader)?;
        let count = reader.u32("digest count")?;
        if count as usize > DIGESTS_PER_READ || count != selection.pcrs.count_ones() {
            return Err(Malformed("digest count"));
        }
        let mut values = Vec::new();
        for _ in 0..count {
            let value = reader.sized("digest")?.try_into();
            let value: [u8; DIGEST_BYTES] = value.map_err(|_| Malformed("digest"))?;
            values.push(value).map_err(|_| Malformed("digest count"))?;
        }
        reader.finish("PCR values")?;
        Ok(Self {
            update_counter,
            selection,
            values,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PcrExtend {
    pub pcr: u32,
    pub digests: BankDigests,
}

impl TpmCommand<'_> for PcrExtend {
    const CODE: CommandCode = CommandCode::PcrExtend;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.pcr, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        self.digests.emit(out);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let digests = BankDigests::parse(reader)?;
        Ok(Self {
            pcr: handles[0],
            digests,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BankSet(u8);

impl BankSet {
    pub const NONE: Self = Self(0);

    pub(crate) const fn with(self, bank: Bank) -> Self {
        Self(self.0 | 1 << bank as u8)
    }

    pub(crate) const fn contains(self, bank: Bank) -> bool {
        self.0 & 1 << bank as u8 != 0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(self) -> impl Iterator<Item = Bank> {
        BANKS.into_iter().filter(move |bank| self.contains(*bank))
    }
}

/// The digests to extend a PCR with, one for each bank.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BankDigests {
    pub sha1: Option<[u8; 20]>,
    pub sha256: Option<Digest>,
    pub sha384: Option<[u8; 48]>,
    pub sha512: Option<[u8; 64]>,
}

impl BankDigests {
    /// Hashes `data` for each bank.
    pub fn from_data(banks: BankSet, data: &[u8]) -> Self {
        fn digest<const N: usize>(bank: Bank, data: &[u8]) -> Option<[u8; N]> {
            bank.hash(&[data]).as_bytes().try_into().ok()
        }
        Self {
            sha1: digest(Bank::Sha1, data),
            sha256: digest(Bank::Sha256, data),
            sha384: digest(Bank::Sha384, data),
            sha512: digest(Bank::Sha512, data),
        }
        .restricted_to(banks)
    }

    pub fn for_bank(&self, bank: Bank) -> Option<&[u8]> {
        match bank {
            Bank::Sha1 => self.sha1.as_ref().map(|digest| &digest[..]),
            Bank::Sha256 => self.sha256.as_ref().map(|digest| &digest[..]),
            Bank::Sha384 => self.sha384.as_ref().map(|digest| &digest[..]),
            Bank::Sha512 => self.sha512.as_ref().map(|digest| &digest[..]),
        }
    }

    /// The digests for `banks` only.
    pub(crate) fn restricted_to(&self, banks: BankSet) -> Self {
        Self {
            sha1: self.sha1.filter(|_| banks.contains(Bank::Sha1)),
            sha256: self.sha256.filter(|_| banks.contains(Bank::Sha256)),
            sha384: self.sha384.filter(|_| banks.contains(Bank::Sha384)),
            sha512: self.sha512.filter(|_| banks.contains(Bank::Sha512)),
        }
    }

    /// The first of `banks` without a digest.
    pub(crate) fn first_missing_bank(&self, banks: BankSet) -> Option<Bank> {
        banks.iter().find(|bank| self.for_bank(*bank).is_none())
    }

    /// Encodes a `TPML_DIGEST_VALUES`.
    pub fn emit(&self, out: &mut Writer<'_>) {
        let given = || {
            BANKS
                .into_iter()
                .filter_map(|bank| Some((bank, self.for_bank(bank)?)))
        };
        out.u32(given().count() as u32);
        for (bank, digest) in given() {
            out.u16(bank.id());
            out.bytes(digest);
        }
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut digests = Self::default();
        let count = reader.u32("digest count")?;
        if count as usize > BANKS.len() {
            return Err(Malformed("digest count"));
        }
        for _ in 0..count {
            let bank = Bank::from_id(reader.u16("hash")?).ok_or(Malformed("hash"))?;
            match bank {
                Bank::Sha1 => digests.sha1 = Some(reader.array("digest")?),
                Bank::Sha256 => digests.sha256 = Some(reader.array("digest")?),
                Bank::Sha384 => digests.sha384 = Some(reader.array("digest")?),
                Bank::Sha512 => digests.sha512 = Some(reader.array("digest")?),
            }
        }
        Ok(digests)
    }
}

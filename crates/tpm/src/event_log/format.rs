//! Reads and writes event logs in the TCG's crypto-agile format.
//!
//! PC Client Platform Firmware Profile, section 10: the first event is a `TCG_PCR_EVENT`
//! with a `Spec ID Event03` that lists the algorithms; the others are `TCG_PCR_EVENT2` with
//! a digest for each algorithm. A log may come from firmware or a file, so nothing in it is
//! trusted.

use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};
use rayos_base::fixed::Vec;
use rayos_base::hash::{DIGEST_BYTES_MAX, HashAlgorithm};

/// The type of an event that describes the log itself and extends no PCR.
pub const EV_NO_ACTION: u32 = 3;
pub(crate) const EV_SEPARATOR: u32 = 4;
pub const EV_ACTION: u32 = 5;
/// The type of an event measured by a boot loader. Its data is text.
pub(crate) const EV_IPL: u32 = 0x0d;

/// The name of a type of event (PC Client Platform Firmware Profile, table 27).
pub const fn kind_name(kind: u32) -> Option<&'static str> {
    Some(match kind {
        0x0000_0001 => "EV_POST_CODE",
        EV_NO_ACTION => "EV_NO_ACTION",
        EV_SEPARATOR => "EV_SEPARATOR",
        EV_ACTION => "EV_ACTION",
        0x0000_0006 => "EV_EVENT_TAG",
        0x0000_0007 => "EV_S_CRTM_CONTENTS",
        0x0000_0008 => "EV_S_CRTM_VERSION",
        0x0000_000a => "EV_PLATFORM_CONFIG_FLAGS",
        0x0000_000b => "EV_TABLE_OF_DEVICES",
        EV_IPL => "EV_IPL",
        0x0000_000e => "EV_IPL_PARTITION_DATA",
        0x8000_0001 => "EV_EFI_VARIABLE_DRIVER_CONFIG",
        0x8000_0002 => "EV_EFI_VARIABLE_BOOT",
        0x8000_0003 => "EV_EFI_BOOT_SERVICES_APPLICATION",
        0x8000_0004 => "EV_EFI_BOOT_SERVICES_DRIVER",
        0x8000_0006 => "EV_EFI_GPT_EVENT",
        0x8000_0007 => "EV_EFI_ACTION",
        0x8000_0008 => "EV_EFI_PLATFORM_FIRMWARE_BLOB",
        0x8000_0009 => "EV_EFI_HANDOFF_TABLES",
        0x8000_000a => "EV_EFI_PLATFORM_FIRMWARE_BLOB2",
        0x8000_000b => "EV_EFI_HANDOFF_TABLES2",
        0x8000_000c => "EV_EFI_VARIABLE_BOOT2",
        0x8000_00e0 => "EV_EFI_VARIABLE_AUTHORITY",
        _ => return None,
    })
}

const SPEC_ID: &[u8; 16] = b"Spec ID Event03\0";
/// Size of the legacy event header: PCR index, event type, SHA-1 digest and data length.
const LEGACY_HEADER_BYTES: usize = 4 + 4 + 20 + 4;
/// Platform class PC Client, specification version 2.0, 64-bit `UINTN`.
const SPEC_VERSION: [u8; 8] = [0, 0, 0, 0, 0, 2, 0, 2];
/// Maximum number of PCR banks in a log; real firmware has at most five.
const BANKS_MAX: usize = 8;
/// Maximum size of an event's data. The largest real events are partition tables of a few KiB.
const DATA_BYTES_MAX: u32 = 64 * 1024;

/// The banks of a log in order, as pairs of algorithm and digest size.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogBanks(Vec<(u16, u16), BANKS_MAX>);

/// Why a log is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventLogError {
    Truncated,
    /// The log does not start with a crypto-agile header.
    NotCryptoAgile,
    TooManyBanks,
    /// The header lists no banks, or a wrong digest size for an algorithm.
    WrongBanks,
    /// The digests of an event do not match the banks in the header.
    WrongDigests,
    DataTooLong,
}

impl EventLogError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Truncated => "the log ends in the middle of an event",
            Self::NotCryptoAgile => "the log does not start with Spec ID Event03",
            Self::TooManyBanks => "the log has more than BANKS_MAX banks",
            Self::WrongBanks => "the log lists no bank, or a bank with a wrong digest size",
            Self::WrongDigests => "an event's digests do not match the banks that the log lists",
            Self::DataTooLong => "an event's data is longer than 64 KiB",
        }
    }
}

/// A parsed event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcgEvent<'a> {
    /// The whole encoded event.
    pub raw: &'a [u8],
    pub pcr: u32,
    pub kind: u32,
    /// The event's algorithm IDs and digests, in their encoded form.
    digests: &'a [u8],
    pub data: &'a [u8],
}

/// Iterates over the events; stops at the end or at the first error.
#[derive(Clone)]
pub struct TcgEvents<'a> {
    banks: LogBanks,
    rest: Reader<'a>,
    is_broken: bool,
}

impl LogBanks {
    pub fn from_algorithms(algorithms: &[HashAlgorithm]) -> Self {
        let mut banks = Self::default();
        for algorithm in algorithms {
            let bank = (algorithm.id(), algorithm.digest_len() as u16);
            // Cannot fail: there are fewer algorithms than `BANKS_MAX`.
            let _ = banks.0.push(bank);
        }
        banks
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the algorithms of these banks, skipping any that this kernel does not support.
    pub fn supported_algorithms(&self) -> impl Iterator<Item = HashAlgorithm> {
        self.0
            .iter()
            .filter_map(|(id, _)| HashAlgorithm::from_id(*id))
    }

    /// Whether this kernel supports the algorithms of all banks.
    pub fn are_all_supported(&self) -> bool {
        self.supported_algorithms().count() == self.0.len()
    }

    fn size_of(&self, id: u16) -> Option<usize> {
        let bank = self.0.iter().find(|(known, _)| *known == id)?;
        Some(usize::from(bank.1))
    }
}

impl<'a> TcgEvent<'a> {
    /// The digest for an algorithm.
    pub fn digest(&self, banks: &LogBanks, algorithm: HashAlgorithm) -> Option<&'a [u8]> {
        let mut rest = Reader::over(self.digests);
        while !rest.is_empty() {
            let id = rest.u16().ok()?;
            let digest = rest.bytes(banks.size_of(id)?).ok()?;
            if id == algorithm.id() {
                return Some(digest);
            }
        }
        None
    }

    /// The data, if it is text.
    pub fn text(&self) -> Option<&'a str> {
        let text = core::str::from_utf8(self.data).ok()?;
        let text = text.trim_end_matches('\0');
        text.chars().all(|c| !c.is_control()).then_some(text)
    }
}

/// Parses the header of a log.
pub fn read(bytes: &[u8]) -> Result<TcgEvents<'_>, EventLogError> {
    let mut rest = Reader::over(bytes);
    let mut legacy = Reader::over(rest.bytes(LEGACY_HEADER_BYTES)?);
    let pcr = legacy.u32()?;
    let kind = legacy.u32()?;
    legacy.bytes(20)?;
    let length = legacy.u32()?;
    if pcr != 0 || kind != EV_NO_ACTION {
        return Err(EventLogError::NotCryptoAgile);
    }
    let mut header = Reader::over(take_data(&mut rest, length)?);
    if header.bytes(SPEC_ID.len())? != SPEC_ID {
        return Err(EventLogError::NotCryptoAgile);
    }
    header.bytes(SPEC_VERSION.len())?;
    Ok(TcgEvents::of(read_banks(&mut header)?, rest.0))
}

fn read_banks(header: &mut Reader<'_>) -> Result<LogBanks, EventLogError> {
    let mut banks = LogBanks::default();
    for _ in 0..header.u32()?.min(BANKS_MAX as u32 + 1) {
        let id = header.u16()?;
        let size = header.u16()?;
        let algorithm = HashAlgorithm::from_id(id);
        let is_right = algorithm.is_none_or(|known| known.digest_len() == usize::from(size));
        if !is_right || usize::from(size) > DIGEST_BYTES_MAX {
            return Err(EventLogError::WrongBanks);
        }
        let pushed = banks.0.push((id, size));
        pushed.map_err(|_| EventLogError::TooManyBanks)?;
    }
    if banks.is_empty() {
        Err(EventLogError::WrongBanks)
    } else {
        Ok(banks)
    }
}

impl<'a> TcgEvents<'a> {
    /// Creates an iterator over events that are not preceded by a log header. `banks` gives the log's banks.
    pub const fn of(banks: LogBanks, bytes: &'a [u8]) -> Self {
        Self {
            banks,
            rest: Reader::over(bytes),
            is_broken: false,
        }
    }

    pub const fn banks(&self) -> &LogBanks {
        &self.banks
    }

    /// The bytes after the last event that was read.
    pub const fn remaining_bytes(&self) -> &'a [u8] {
        self.rest.0
    }

    fn read_one(&mut self) -> Result<TcgEvent<'a>, EventLogError> {
        let whole = self.rest.0;
        let rest = &mut self.rest;
        let pcr = rest.u32()?;
        let kind = rest.u32()?;
        let count = rest.u32()?;
        if count as usize != self.banks.0.len() {
            return Err(EventLogError::WrongDigests);
        }
        let begin = rest.0;
        for _ in 0..count {
            let id = rest.u16()?;
            let size = self.banks.size_of(id).ok_or(EventLogError::WrongDigests)?;
            rest.bytes(size)?;
        }
        let digests = &begin[..begin.len() - rest.0.len()];
        let length = rest.u32()?;
        let data = take_data(rest, length)?;
        Ok(TcgEvent {
            raw: &whole[..whole.len() - rest.0.len()],
            pcr,
            kind,
            digests,
            data,
        })
    }
}

impl<'a> Iterator for TcgEvents<'a> {
    type Item = Result<TcgEvent<'a>, EventLogError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_broken || self.rest.is_empty() {
            return None;
        }
        let event = self.read_one();
        self.is_broken = event.is_err();
        Some(event)
    }
}

/// Writes the header of a log with these banks.
pub fn emit_header(banks: &[HashAlgorithm], put: &mut dyn FnMut(&[u8])) {
    let data_bytes = SPEC_ID.len() + SPEC_VERSION.len() + 4 + 4 * banks.len() + 1;
    put(&0u32.to_le_bytes());
    put(&EV_NO_ACTION.to_le_bytes());
    put(&[0; 20]);
    put(&(data_bytes as u32).to_le_bytes());
    put(SPEC_ID);
    put(&SPEC_VERSION);
    put(&(banks.len() as u32).to_le_bytes());
    for bank in banks {
        put(&bank.id().to_le_bytes());
        put(&(bank.digest_len() as u16).to_le_bytes());
    }
    // No vendor information.
    put(&[0]);
}

/// Writes an event; its digest in each bank is the hash of its data.
pub fn emit_event(pcr: u8, kind: u32, data: &[u8], banks: &LogBanks, put: &mut dyn FnMut(&[u8])) {
    put(&u32::from(pcr).to_le_bytes());
    put(&kind.to_le_bytes());
    put(&(banks.len() as u32).to_le_bytes());
    for bank in banks.supported_algorithms() {
        put(&bank.id().to_le_bytes());
        put(bank.hash(&[data]).as_bytes());
    }
    put(&(data.len() as u32).to_le_bytes());
    put(data);
}

type Reader<'a> = ByteReader<'a, EventLogError, LITTLE_ENDIAN>;

impl ReadError for EventLogError {
    const TRUNCATED: Self = Self::Truncated;
}

fn take_data<'a>(rest: &mut Reader<'a>, length: u32) -> Result<&'a [u8], EventLogError> {
    if length > DATA_BYTES_MAX {
        Err(EventLogError::DataTooLong)
    } else {
        rest.bytes(length as usize)
    }
}

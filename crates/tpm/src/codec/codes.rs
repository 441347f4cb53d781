//! Command codes, handles, tags and algorithm IDs.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandCode {
    NvUndefineSpace,
    NvDefineSpace,
    CreatePrimary,
    NvWrite,
    SelfTest,
    Startup,
    Shutdown,
    NvRead,
    Quote,
    FlushContext,
    NvReadPublic,
    StartAuthSession,
    GetCapability,
    GetRandom,
    PcrRead,
    PcrExtend,
}

use CommandCode::*;

/// Each command with its number and its name in the specification.
const CODES: [(CommandCode, u32, &str); 16] = [
    (NvUndefineSpace, 0x122, "NV_UndefineSpace"),
    (NvDefineSpace, 0x12a, "NV_DefineSpace"),
    (CreatePrimary, 0x131, "CreatePrimary"),
    (NvWrite, 0x137, "NV_Write"),
    (SelfTest, 0x143, "SelfTest"),
    (Startup, 0x144, "Startup"),
    (Shutdown, 0x145, "Shutdown"),
    (NvRead, 0x14e, "NV_Read"),
    (Quote, 0x158, "Quote"),
    (FlushContext, 0x165, "FlushContext"),
    (NvReadPublic, 0x169, "NV_ReadPublic"),
    (StartAuthSession, 0x176, "StartAuthSession"),
    (GetCapability, 0x17a, "GetCapability"),
    (GetRandom, 0x17b, "GetRandom"),
    (PcrRead, 0x17e, "PCR_Read"),
    (PcrExtend, 0x182, "PCR_Extend"),
];

impl CommandCode {
    pub fn number(self) -> u32 {
        let row = CODES.iter().find(|(code, ..)| *code == self);
        row.map_or(0, |(_, number, _)| *number)
    }

    pub fn name(self) -> &'static str {
        let row = CODES.iter().find(|(code, ..)| *code == self);
        row.map_or("?", |(.., name)| name)
    }

    pub fn from_number(number: u32) -> Option<Self> {
        let row = CODES.iter().find(|(_, own, _)| *own == number)?;
        Some(row.0)
    }
}

pub mod tag {
    pub const NO_SESSIONS: u16 = 0x8001;
    pub const SESSIONS: u16 = 0x8002;
    /// The tag of a quote.
    pub(crate) const ATTEST_QUOTE: u16 = 0x8018;
}

pub mod handle {
    pub const OWNER: u32 = 0x4000_0001;
    pub(crate) const NULL: u32 = 0x4000_0007;
    /// A password in place of a session.
    pub const PASSWORD: u32 = 0x4000_0009;
    pub(crate) const ENDORSEMENT: u32 = 0x4000_000b;
    /// The first byte of HMAC session handles.
    pub const HMAC_SESSION: u8 = 0x02;
    /// The first byte of transient object handles.
    pub(crate) const TRANSIENT: u8 = 0x80;
    /// The first byte of NV index handles.
    pub(crate) const NV_INDEX: u8 = 0x01;
}

pub(crate) mod algorithm {
    pub(crate) const SHA256: u16 = 0x000b;
    pub(crate) const NULL: u16 = 0x0010;
    pub(crate) const ECDSA: u16 = 0x0018;
    pub(crate) const ECC: u16 = 0x0023;
}

pub(crate) mod curve {
    pub(crate) const NIST_P256: u16 = 0x0003;
}

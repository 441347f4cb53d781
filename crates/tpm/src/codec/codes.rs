//! Command and response codes, handles, tags and algorithm IDs.
//!
//! Response codes and their meaning (TPM 2.0 Library, part 2, 6.6).

use core::fmt;

named_enum! {
    /// Each command with its number and its name in the specification.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum CommandCode {
        NvDefineSpace = 0x12a => "NV_DefineSpace",
        CreatePrimary = 0x131 => "CreatePrimary",
        NvWrite = 0x137 => "NV_Write",
        SelfTest = 0x143 => "SelfTest",
        Startup = 0x144 => "Startup",
        Shutdown = 0x145 => "Shutdown",
        NvRead = 0x14e => "NV_Read",
        Create = 0x153 => "Create",
        Load = 0x157 => "Load",
        Quote = 0x158 => "Quote",
        Unseal = 0x15e => "Unseal",
        FlushContext = 0x165 => "FlushContext",
        NvReadPublic = 0x169 => "NV_ReadPublic",
        StartAuthSession = 0x176 => "StartAuthSession",
        GetCapability = 0x17a => "GetCapability",
        GetRandom = 0x17b => "GetRandom",
        PcrRead = 0x17e => "PCR_Read",
        PolicyPcr = 0x17f => "PolicyPCR",
        PcrExtend = 0x182 => "PCR_Extend",
    }
}

impl CommandCode {
    pub const fn number(self) -> u32 {
        self as u32
    }

    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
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
    /// The handle that selects password authorisation instead of a session.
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
    pub(crate) const AES: u16 = 0x0006;
    pub(crate) const KEYED_HASH: u16 = 0x0008;
    pub(crate) const SHA256: u16 = 0x000b;
    pub(crate) const NULL: u16 = 0x0010;
    pub(crate) const ECDSA: u16 = 0x0018;
    pub(crate) const ECC: u16 = 0x0023;
    pub(crate) const CFB: u16 = 0x0043;
}

pub(crate) mod curve {
    pub(crate) const NIST_P256: u16 = 0x0003;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResponseCode(pub u32);

/// The bit that marks a response code as "format one". In that format, bits 0 to 5 hold the error number. Bits 6 and 8
/// to 11 identify the parameter, handle or session at fault.
const FORMAT_ONE: u32 = 1 << 7;
const FORMAT_ONE_MASK: u32 = 0xbf;
const IS_PARAMETER: u32 = 1 << 6;
const IS_SESSION: u32 = 1 << 11;

/// The part of a command that an error refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorLocation {
    Parameter(u32),
    Handle(u32),
    Session(u32),
}

impl ResponseCode {
    pub(crate) const BAD_TAG: Self = Self(0x01e);
    pub const INITIALIZE: Self = Self(0x100);
    pub const FAILURE: Self = Self(0x101);
    pub(crate) const DISABLED: Self = Self(0x120);
    pub const AUTH_MISSING: Self = Self(0x125);
    pub const COMMAND_SIZE: Self = Self(0x142);
    pub const COMMAND_CODE: Self = Self(0x143);
    pub const NV_RANGE: Self = Self(0x146);
    pub(crate) const NV_LOCKED: Self = Self(0x148);
    pub const NV_AUTHORIZATION: Self = Self(0x149);
    pub const NV_UNINITIALIZED: Self = Self(0x14a);
    pub const NV_SPACE: Self = Self(0x14b);
    pub const NV_DEFINED: Self = Self(0x14c);
    pub const VALUE: Self = Self(0x084);
    pub(crate) const HIERARCHY: Self = Self(0x085);
    pub const HANDLE: Self = Self(0x08b);
    pub(crate) const AUTH_FAIL: Self = Self(0x08e);
    pub const SIZE: Self = Self(0x095);
    pub const POLICY_FAIL: Self = Self(0x09d);
    pub const INTEGRITY: Self = Self(0x09f);
    pub const BAD_AUTH: Self = Self(0x0a2);
    pub(crate) const OBJECT_MEMORY: Self = Self(0x902);
    pub const SESSION_MEMORY: Self = Self(0x903);
    pub(crate) const MEMORY: Self = Self(0x904);
    pub const SESSION_HANDLES: Self = Self(0x905);
    pub(crate) const OBJECT_HANDLES: Self = Self(0x906);
    pub(crate) const LOCALITY: Self = Self(0x907);
    pub(crate) const YIELDED: Self = Self(0x908);
    pub(crate) const CANCELED: Self = Self(0x909);
    pub(crate) const TESTING: Self = Self(0x90a);
    pub(crate) const NV_RATE: Self = Self(0x920);
    pub(crate) const LOCKOUT: Self = Self(0x921);
    pub(crate) const RETRY: Self = Self(0x922);
    pub(crate) const NV_UNAVAILABLE: Self = Self(0x923);

    pub(crate) const fn is_success(self) -> bool {
        self.0 == 0
    }

    /// Returns the code without the bits that identify a parameter, handle or session.
    pub const fn without_location(self) -> Self {
        if self.0 & FORMAT_ONE != 0 {
            Self(self.0 & FORMAT_ONE_MASK)
        } else {
            self
        }
    }

    pub(crate) const fn location(self) -> Option<ErrorLocation> {
        if self.0 & FORMAT_ONE == 0 {
            return None;
        }
        let number = self.0 >> 8;
        Some(
            match (self.0 & IS_PARAMETER != 0, self.0 & IS_SESSION != 0) {
                (true, _) => ErrorLocation::Parameter(number & 0xf),
                (false, true) => ErrorLocation::Session(number & 7),
                (false, false) => ErrorLocation::Handle(number & 7),
            },
        )
    }

    /// An error that refers to handle `number`, counted from 1.
    pub const fn for_handle(self, number: u32) -> Self {
        Self(self.0 | number << 8)
    }

    pub const fn for_session(self, number: u32) -> Self {
        Self(self.0 | IS_SESSION | number << 8)
    }

    pub const fn for_parameter(self, number: u32) -> Self {
        Self(self.0 | IS_PARAMETER | number << 8)
    }

    /// Whether the command may succeed if it is retried shortly.
    pub(crate) fn is_transient(self) -> bool {
        [Self::RETRY, Self::YIELDED, Self::TESTING, Self::NV_RATE].contains(&self)
    }

    pub(crate) fn is_wrong_secret(self) -> bool {
        [Self::AUTH_FAIL, Self::BAD_AUTH].contains(&self.without_location())
    }

    /// An explanation for the user, with advice.
    fn message(self) -> Option<&'static str> {
        Some(match self.without_location() {
            Self::BAD_TAG => "the TPM is version 1.2; switch it to 2.0 in the firmware setup",
            Self::INITIALIZE => "the TPM was reset and lost its PCRs; reboot",
            Self::FAILURE => "the TPM is in failure mode; power-cycle the machine",
            Self::DISABLED => "the command is disabled in the TPM; see the firmware setup",
            Self::AUTH_MISSING => "the TPM requires owner authorisation; set tpm-owner=",
            Self::AUTH_FAIL | Self::BAD_AUTH => "wrong owner authorisation; correct tpm-owner=",
            Self::LOCKOUT => {
                "the TPM is in dictionary attack lockout; wait, or clear it with tpm2_dictionarylockout"
            }
            Self::POLICY_FAIL => "the kernel, its settings or the firmware have changed",
            Self::INTEGRITY => "the key was sealed by another TPM, or the TPM was cleared",
            Self::COMMAND_CODE => "the TPM does not support this command",
            Self::NV_LOCKED => "the NV index is locked until the next reboot",
            Self::NV_AUTHORIZATION => "the NV index does not allow the owner to do that",
            Self::NV_UNINITIALIZED => {
                "the NV index has not been written yet; run tpm nv store first"
            }
            Self::NV_SPACE => "the TPM's NV memory is full; remove an index with tpm2_nvundefine",
            Self::NV_DEFINED => "the NV index already exists; try again",
            Self::NV_RANGE => {
                "the NV index is too small; remove it with tpm2_nvundefine and try again"
            }
            Self::NV_RATE => "the TPM is rate-limiting NV writes; try again in a minute",
            Self::NV_UNAVAILABLE => "the TPM's NV memory is temporarily unavailable; try again",
            Self::HANDLE => "no such handle in the TPM; run tpm nv store first",
            Self::HIERARCHY => "the hierarchy is disabled in the TPM; see the firmware setup",
            Self::OBJECT_MEMORY | Self::OBJECT_HANDLES | Self::MEMORY => {
                "the TPM is out of object memory; reboot"
            }
            Self::SESSION_MEMORY | Self::SESSION_HANDLES => {
                "the TPM is out of session memory; reboot"
            }
            Self::LOCALITY => {
                "the TPM does not allow this command at the operating system's locality"
            }
            Self::SIZE => "a field is too long for the TPM; use a shorter nonce",
            Self::YIELDED | Self::RETRY | Self::TESTING => "the TPM is busy; try again",
            Self::CANCELED => "the TPM cancelled the command; try again",
            _ => return None,
        })
    }
}

impl fmt::Display for ResponseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.message() {
            Some(message) => f.write_str(message)?,
            None => f.write_str("the TPM refused the command")?,
        }
        write!(f, " (code {:#05x}", self.0)?;
        match self.location() {
            Some(ErrorLocation::Parameter(number)) => write!(f, ", parameter {number}")?,
            Some(ErrorLocation::Handle(number)) => write!(f, ", handle {number}")?,
            Some(ErrorLocation::Session(number)) => write!(f, ", session {number}")?,
            None => {}
        }
        f.write_str(")")
    }
}

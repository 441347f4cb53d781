//! The jobs of the TPM client, their results and errors.

use crate::codec::attest::{
    MESSAGE_BYTES_MAX, NONCE_BYTES_MAX, PUBLIC_BYTES_MAX, SIGNATURE_BYTES_MAX,
};
use crate::codec::codes::{CommandCode, ResponseCode};
use crate::codec::packet::Malformed;
use crate::codec::pcr::{Bank, BankDigests, PcrSelection};
use crate::limits::{PCRS_SHOWN, TPM_NV_BYTES};
use alloc::boxed::Box;
use core::fmt;
use rayos_base::digest::Digest;
use rayos_base::fixed::Vec;
use rayos_base::time::Duration;
use rayos_base::token::Secret;
use rayos_base::tpm::TpmFault;

/// Maximum random bytes per job; every TPM can return this many at once.
pub(crate) const RANDOM_BYTES_MAX: usize = 32;

/// The number of a job; never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TpmJobId(pub(super) u64);

/// The contents of an NV index.
pub type NvData = Vec<u8, TPM_NV_BYTES>;
pub type Nonce = Vec<u8, NONCE_BYTES_MAX>;

#[derive(Clone, Debug)]
pub enum TpmJob {
    /// Extends a PCR. The job needs a digest for each active bank.
    Extend {
        pcr: u32,
        digests: BankDigests,
    },
    /// Reads PCRs 0 to 15 of the SHA-256 bank as a consistent set.
    ReadPcrs,
    /// Gets up to `RANDOM_BYTES_MAX` random bytes.
    Random {
        bytes: usize,
    },
    /// Signs PCRs 0 to 15 of the SHA-256 bank.
    Quote {
        nonce: Nonce,
    },
    /// Writes an NV index; creates it if it is missing.
    NvStore {
        index: u32,
        owner: Option<Secret>,
        data: [u8; TPM_NV_BYTES],
    },
    NvLoad {
        index: u32,
    },
    /// Seals a secret to a policy from `pcr_policy`.
    Seal {
        secret: Digest,
        policy: Digest,
    },
    Unseal {
        sealed: alloc::vec::Vec<u8>,
        selection: PcrSelection,
    },
}

impl TpmJob {
    /// Returns how long the job may run once it has started.
    pub(super) const fn duration_max(&self) -> Duration {
        match self {
            // These jobs create their key each time, which is slow on some TPMs.
            Self::Quote { .. } | Self::Seal { .. } | Self::Unseal { .. } => {
                Duration::from_secs(120)
            }
            _ => Duration::from_secs(30),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TpmOutput {
    Extended,
    Pcrs(Box<PcrReport>),
    Random(Vec<u8, RANDOM_BYTES_MAX>),
    Quote(Box<QuoteReport>),
    NvStored {
        /// Whether the index was created.
        is_new: bool,
    },
    NvLoaded(Box<NvData>),
    Sealed(alloc::vec::Vec<u8>),
    Unsealed(Digest),
}

/// A consistent set of PCR values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PcrReport {
    pub update_counter: u32,
    pub values: [Digest; PCRS_SHOWN],
}

/// A signed quote, with the public key and the PCR values needed to verify it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuoteReport {
    pub nonce: Nonce,
    /// The signed message, a `TPMS_ATTEST`.
    pub message: Vec<u8, MESSAGE_BYTES_MAX>,
    /// The signature, encoded as a `TPMT_SIGNATURE`.
    pub signature: Vec<u8, SIGNATURE_BYTES_MAX>,
    /// The public part of the signing key, a `TPM2B_PUBLIC`.
    pub public: Vec<u8, PUBLIC_BYTES_MAX>,
    /// The signed values.
    pub pcrs: PcrReport,
}

/// Why a job failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TpmError {
    #[error("no TPM available; see status all")]
    Absent,
    #[error("{0}")]
    Fault(#[from] TpmFault),
    #[error("{0}; try again")]
    Malformed(#[from] Malformed),
    #[error(fmt = refused)]
    Refused {
        command: CommandCode,
        code: ResponseCode,
    },
    /// The HMAC of a response is wrong: it does not come from the TPM, or was modified.
    #[error("the answer's HMAC is wrong: something between the processor and the TPM modifies it")]
    Forged,
    /// The PCRs changed during every attempt to read them.
    #[error("the PCRs changed while being read; try again")]
    PcrsChanged,
    #[error("the TPM timed out; try again")]
    TimedOut,
    #[error("no digest for the TPM's {} bank", .0.name())]
    NoDigestFor(Bank),
    #[error("the TPM has no active SHA-256 bank; enable it in the firmware setup")]
    NoSha256Bank,
    #[error("at most {RANDOM_BYTES_MAX} bytes at a time")]
    TooManyBytes,
    #[error("the sealed key is damaged")]
    NotSealed,
    /// The index does not exist.
    #[error("nothing stored at NV index {index:#010x}; run tpm nv store first")]
    NotStored { index: u32 },
    /// The index was created by another system.
    #[error("NV index {index:#010x} belongs to another system; remove it with tpm2_nvundefine")]
    Foreign { index: u32 },
}

impl TpmError {
    /// Returns whether a retry may succeed. This is the case if the TPM gave no usable response.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Fault(_) | Self::Malformed(_) | Self::TimedOut => true,
            Self::Refused { code, .. } => code.is_transient(),
            _ => false,
        }
    }
}

fn refused(command: &CommandCode, code: &ResponseCode, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match command {
        // Creating a key needs the authorisation of the endorsement hierarchy, not the owner's.
        CommandCode::CreatePrimary if code.is_wrong_secret() => f.write_str(
            "the TPM's endorsement hierarchy has an authorisation value; \
             clear it with tpm2_changeauth -c endorsement",
        ),
        _ => write!(f, "{}: {code}", command.name()),
    }
}

//! NV memory (TPM 2.0 Library, part 3, 31).

use super::codes::{CommandCode, algorithm, handle};
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};
use rayos_base::digest::{DIGEST_BYTES, sha256};

/// Bits of `TPMA_NV` (part 2, 13.4).
pub mod attribute {
    pub const OWNER_WRITE: u32 = 1 << 1;
    pub(crate) const OWNER_READ: u32 = 1 << 17;
    pub(crate) const AUTH_READ: u32 = 1 << 18;
    pub(crate) const NO_DICTIONARY_ATTACK_LOCK: u32 = 1 << 25;
    pub const WRITTEN: u32 = 1 << 29;
}

/// The attributes of an index that the owner can write and everyone can read.
pub(crate) const OWNED_ATTRIBUTES: u32 = attribute::OWNER_WRITE
    | attribute::OWNER_READ
    | attribute::AUTH_READ
    | attribute::NO_DICTIONARY_ATTACK_LOCK;

/// The size of a SHA-256 name: algorithm ID and digest.
pub(crate) const NAME_BYTES: usize = 2 + DIGEST_BYTES;
const PUBLIC_BYTES_MAX: usize = 14;

/// The public area of an NV index without a policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NvPublic {
    pub index: u32,
    pub name_algorithm: u16,
    pub attributes: u32,
    pub has_policy: bool,
    pub bytes: u16,
}

impl NvPublic {
    /// An index that the owner can write and everyone can read.
    pub(crate) const fn owned(index: u32, bytes: u16) -> Self {
        Self {
            index,
            name_algorithm: algorithm::SHA256,
            attributes: OWNED_ATTRIBUTES,
            has_policy: false,
            bytes,
        }
    }

    pub fn is_written(&self) -> bool {
        self.attributes & attribute::WRITTEN != 0
    }

    /// Returns whether the index has the settings that `NvPublic::owned` would give it. The `WRITTEN` flag is ignored.
    pub(crate) fn is_owned(&self) -> bool {
        let own = Self::owned(self.index, self.bytes);
        let attributes = self.attributes & !attribute::WRITTEN;
        own == Self {
            attributes,
            ..*self
        }
    }

    fn emit(&self, out: &mut Writer<'_>) {
        out.u32(self.index);
        out.u16(self.name_algorithm);
        out.u32(self.attributes);
        out.sized(&[]);
        out.u16(self.bytes);
    }

    pub fn emit_sized(&self, out: &mut Writer<'_>) {
        out.length_prefixed(2, |out| self.emit(out));
    }

    /// Parses the contents of a `TPM2B_NV_PUBLIC`.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let index = reader.u32("NV index")?;
        let name_algorithm = reader.u16("NV name algorithm")?;
        let attributes = reader.u32("NV attributes")?;
        let policy = reader.sized("NV policy")?;
        let bytes = reader.u16("NV size")?;
        reader.finish("NV description")?;
        if index.to_be_bytes()[0] != handle::NV_INDEX {
            return Err(Malformed("NV index"));
        }
        Ok(Self {
            index,
            name_algorithm,
            attributes,
            has_policy: !policy.is_empty(),
            bytes,
        })
    }

    /// Returns the index's TPM name, which is the hash of its public area. Session HMACs include this name (part 1,
    /// 16).
    pub fn name(&self) -> [u8; NAME_BYTES] {
        let mut buffer = [0; PUBLIC_BYTES_MAX];
        let mut out = Writer::new(&mut buffer);
        self.emit(&mut out);
        let digest = sha256(&[out.written_from(0)]);
        let mut name = [0; NAME_BYTES];
        name[..2].copy_from_slice(&algorithm::SHA256.to_be_bytes());
        name[2..].copy_from_slice(&digest);
        name
    }
}

/// The `NV_ReadPublic` command (part 3, 31.6). The response holds the index's public area and name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NvReadPublic {
    pub index: u32,
}

impl TpmCommand<'_> for NvReadPublic {
    const CODE: CommandCode = CommandCode::NvReadPublic;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.index, 0]
    }

    fn emit_parameters(&self, _: &mut Writer<'_>) {}

    fn parse(handles: [u32; HANDLES_MAX], _: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { index: handles[0] })
    }
}

/// Parses the response to `NvReadPublic`. If the index matches `NvPublic::owned`, also verifies its name.
pub fn parse_nv_public(parameters: &[u8]) -> Result<NvPublic, Malformed> {
    let mut reader = Reader::new(parameters);
    let public = NvPublic::parse(reader.sized("NV description")?)?;
    let name = reader.sized("NV name")?;
    reader.finish("NV name")?;
    if public.is_owned() && name != public.name() {
        return Err(Malformed("NV name"));
    }
    Ok(public)
}

/// Creates an NV index (part 3, 31.3).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NvDefineSpace {
    /// The handle that authorises the command. The client uses the owner hierarchy.
    pub auth_handle: u32,
    pub public: NvPublic,
}

impl TpmCommand<'_> for NvDefineSpace {
    const CODE: CommandCode = CommandCode::NvDefineSpace;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.auth_handle, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        // The index has no authorisation value; only the owner can write it.
        out.sized(&[]);
        self.public.emit_sized(out);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if !reader.sized("NV authorisation")?.is_empty() {
            return Err(Malformed("NV authorisation"));
        }
        let public = NvPublic::parse(reader.sized("NV description")?)?;
        Ok(Self {
            auth_handle: handles[0],
            public,
        })
    }
}

/// Writes to an NV index (part 3, 31.7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NvWrite<'a> {
    pub auth_handle: u32,
    pub index: u32,
    pub data: &'a [u8],
    pub offset: u16,
}

impl<'a> TpmCommand<'a> for NvWrite<'a> {
    const CODE: CommandCode = CommandCode::NvWrite;
    const HANDLES: usize = 2;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.auth_handle, self.index]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.sized(self.data);
        out.u16(self.offset);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let data = reader.sized("NV data")?;
        let offset = reader.u16("NV offset")?;
        Ok(Self {
            auth_handle: handles[0],
            index: handles[1],
            data,
            offset,
        })
    }
}

/// The `NV_Read` command (part 3, 31.13). The response is one `TPM2B_MAX_NV_BUFFER`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NvRead {
    /// The handle that authorises the command. The client uses the index's own handle.
    pub auth_handle: u32,
    pub index: u32,
    pub bytes: u16,
    pub offset: u16,
}

impl TpmCommand<'_> for NvRead {
    const CODE: CommandCode = CommandCode::NvRead;
    const HANDLES: usize = 2;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.auth_handle, self.index]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u16(self.bytes);
        out.u16(self.offset);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.u16("NV size")?;
        let offset = reader.u16("NV offset")?;
        Ok(Self {
            auth_handle: handles[0],
            index: handles[1],
            bytes,
            offset,
        })
    }
}

//! A simulated TPM with SHA-256 PCRs, random numbers, NV memory and sessions.
//!
//! It accepts commands directly instead of through device registers, and cannot produce quotes. It identifies itself
//! with interface `simulated` and manufacturer `SIM`.

mod sealing;

use rayos_base::digest::{Digest, sha256};
use rayos_base::fixed::Vec as FixedVec;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};
use rayos_tpm::codec::capability::{CapabilityQuery, GetCapability, emit_banks, emit_properties};
use rayos_tpm::codec::codes::{CommandCode, ResponseCode, handle, tag};
use rayos_tpm::codec::nv::{NvDefineSpace, NvPublic, NvRead, NvReadPublic, NvWrite, attribute};
use rayos_tpm::codec::packet::{CommandPacket, Malformed, TpmCommand, Writer, emit_error};
use rayos_tpm::codec::pcr::{DIGESTS_PER_READ, PcrExtend, PcrRead, PcrSelection, PcrValues};
use rayos_tpm::codec::session::{AuthArea, Session, StartAuthSession, command_hash, response_hash};
use rayos_tpm::codec::simple::{FlushContext, GetRandom, SelfTest, Shutdown, Startup};
use rayos_tpm::limits::TPM_MESSAGE_BYTES_MAX;
use std::collections::BTreeMap;

const PCRS: usize = 24;
const ALL_PCRS: u32 = (1 << PCRS) - 1;
/// Maximum `GetRandom` size, as in TPMs whose longest hash is SHA-256.
const RANDOM_BYTES_MAX: usize = 32;
/// Transport timeout for a stalled TPM.
const TIMEOUT: Duration = Duration::from_millis(5000);

const INDICES_MAX: usize = 8;
const BYTES_MAX: u16 = 2048;

const SESSIONS_MAX: usize = 3;
/// The `continueSession` attribute.
const CONTINUE: u8 = 1;

/// Configuration of a simulated TPM.
#[derive(Clone, Debug)]
pub struct TpmSettings {
    /// The owner's secret; empty for none.
    pub owner: String,
    /// Time from a command to its response.
    pub latency: Duration,
    /// The command at which the TPM enters failure mode. Commands are numbered from 1.
    pub fails_from: Option<u64>,
    /// The sequence number of the command at which the TPM stops responding.
    pub stalls_from: Option<u64>,
    /// The sequence number of a command that the TPM executes but answers too late.
    pub late_at: Option<u64>,
}

impl Default for TpmSettings {
    fn default() -> Self {
        Self {
            owner: String::new(),
            latency: Duration::from_millis(1),
            fails_from: None,
            stalls_from: None,
            late_at: None,
        }
    }
}

pub struct SimTpm {
    settings: TpmSettings,
    prng: Prng,
    is_started: bool,
    is_shut_down: bool,
    pcrs: [Digest; PCRS],
    update_counter: u32,
    memory: NvMemory,
    sealing: sealing::Sealing,
    owner: OwnerHierarchy,
    commands: u64,
    faults: u64,
    /// The pending response and its due time.
    pending: Option<(Instant, Result<Vec<u8>, TpmFault>)>,
}

/// The bytes of a successful response, or an error code.
pub(crate) type Body = Result<Vec<u8>, ResponseCode>;

impl SimTpm {
    pub fn new(settings: TpmSettings, seed: u64) -> Self {
        Self {
            owner: OwnerHierarchy::new(settings.owner.as_bytes()),
            settings,
            prng: Prng::new(seed),
            is_started: false,
            is_shut_down: false,
            pcrs: [[0; 32]; PCRS],
            update_counter: 0,
            memory: NvMemory::default(),
            sealing: sealing::Sealing::default(),
            commands: 0,
            faults: 0,
            pending: None,
        }
    }

    /// Cycles the power; only NV memory survives.
    pub fn restart(&mut self) {
        self.is_started = false;
        self.is_shut_down = false;
        self.pcrs = [[0; 32]; PCRS];
        self.update_counter = 0;
        self.owner.forget_sessions();
        self.sealing.restart();
        self.pending = None;
    }

    pub fn pcr(&self, pcr: usize) -> Option<Digest> {
        self.pcrs.get(pcr).copied()
    }

    /// Extends a PCR without the kernel's knowledge.
    pub fn tamper_pcr(&mut self, pcr: usize, digest: &Digest) {
        self.pcrs[pcr] = sha256(&[&self.pcrs[pcr], digest]);
        self.update_counter += 1;
    }

    /// The data of an NV index, for tests that corrupt it.
    pub fn nv_mut(&mut self, index: u32) -> Option<&mut Vec<u8>> {
        self.memory.data_mut(index)
    }

    pub fn settings_mut(&mut self) -> &mut TpmSettings {
        &mut self.settings
    }

    /// Whether the last command was `Shutdown`.
    pub const fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    pub const fn command_count(&self) -> u64 {
        self.commands
    }

    /// Executes a command and returns the response.
    pub fn execute(&mut self, bytes: &[u8]) -> Vec<u8> {
        if let Some(from) = self.settings.fails_from
            && self.commands >= from
        {
            return error_response(ResponseCode::FAILURE);
        }
        let Ok(command) = CommandPacket::new_checked(bytes) else {
            return error_response(ResponseCode::COMMAND_SIZE);
        };
        let Some(code) = CommandCode::from_number(command.code) else {
            return error_response(ResponseCode::COMMAND_CODE);
        };
        if !self.is_started && code != CommandCode::Startup {
            return error_response(ResponseCode::INITIALIZE);
        }
        self.is_shut_down = false;
        self.dispatch(code, &command).unwrap_or_else(error_response)
    }

    fn dispatch(&mut self, code: CommandCode, command: &CommandPacket<'_>) -> Body {
        match code {
            CommandCode::Startup => self.startup(command),
            CommandCode::Shutdown => {
                parse::<Shutdown>(command)?;
                self.is_shut_down = true;
                Ok(plain(&[]))
            }
            CommandCode::SelfTest => parse::<SelfTest>(command).map(|_| plain(&[])),
            CommandCode::GetCapability => capability(command),
            CommandCode::GetRandom => self.random(command),
            CommandCode::PcrRead => self.pcr_read(command),
            CommandCode::PcrExtend => self.pcr_extend(command),
            CommandCode::NvReadPublic => {
                let (NvReadPublic { index }, _) = parse(command)?;
                self.memory.read_public(index).map(|body| plain(&body))
            }
            CommandCode::NvRead => {
                let (read, area) = parse::<NvRead>(command)?;
                self.check_empty_password(area)?;
                self.memory.read(&read).map(|body| with_password(&body))
            }
            CommandCode::StartAuthSession => {
                let (StartAuthSession { nonce, is_policy }, _) = parse(command)?;
                if is_policy {
                    return self.sealing.start_session();
                }
                self.owner.start_session(nonce, self.prng.next_u64())
            }
            CommandCode::FlushContext => {
                let (FlushContext { handle }, _) = parse(command)?;
                if self.sealing.flush(handle) {
                    return Ok(plain(&[]));
                }
                self.owner.flush_session(handle).map(|()| plain(&[]))
            }
            CommandCode::NvDefineSpace => self
                .as_owner::<NvDefineSpace>(command, |memory, request| {
                    memory.define(request.public)
                }),
            CommandCode::NvWrite => self.as_owner::<NvWrite<'_>>(command, NvMemory::write),
            CommandCode::CreatePrimary => self.sealing.create_primary(command),
            CommandCode::Create => self.sealing.create(command, self.prng.next_u64()),
            CommandCode::Load => self.sealing.load(command),
            CommandCode::PolicyPcr => self.sealing.policy_pcr(command, &self.pcrs),
            CommandCode::Unseal => self.sealing.unseal(command),
            CommandCode::Quote => Err(ResponseCode::COMMAND_CODE),
        }
    }

    fn startup(&mut self, command: &CommandPacket<'_>) -> Body {
        parse::<Startup>(command)?;
        if self.is_started {
            Err(ResponseCode::INITIALIZE)
        } else {
            self.is_started = true;
            Ok(plain(&[]))
        }
    }

    fn random(&mut self, command: &CommandPacket<'_>) -> Body {
        let (GetRandom { bytes }, _) = parse(command)?;
        let mut random = vec![0; usize::from(bytes).min(RANDOM_BYTES_MAX)];
        self.prng.fill(&mut random);
        Ok(plain(&sized(&random)))
    }

    fn pcr_read(&mut self, command: &CommandPacket<'_>) -> Body {
        let (PcrRead { selection }, _) = parse(command)?;
        let mut values = FixedVec::new();
        let mut pcrs = 0;
        let is_here = selection.algorithm == PcrSelection::sha256(0).algorithm;
        for (pcr, value) in self.pcrs.iter().enumerate() {
            let is_wanted = is_here && selection.pcrs & 1 << pcr != 0;
            if is_wanted && values.len() < DIGESTS_PER_READ && values.push(*value).is_ok() {
                pcrs |= 1 << pcr;
            }
        }
        let response = PcrValues {
            update_counter: self.update_counter,
            selection: PcrSelection { pcrs, ..selection },
            values,
        };
        Ok(plain(&written(|out| response.emit(out))))
    }

    fn pcr_extend(&mut self, command: &CommandPacket<'_>) -> Body {
        let (PcrExtend { pcr, digests }, area) = parse(command)?;
        self.check_empty_password(area)?;
        let target = self.pcrs.get_mut(pcr as usize);
        let target = target.ok_or(ResponseCode::VALUE.for_handle(1))?;
        if let Some(digest) = digests.sha256 {
            *target = sha256(&[target, &digest]);
            self.update_counter += 1;
        }
        Ok(with_password(&[]))
    }

    /// Checks that the password is empty, as is required to access an object that has no secret.
    fn check_empty_password(&self, area: Option<AuthArea<'_>>) -> Result<(), ResponseCode> {
        let area = area.ok_or(ResponseCode::AUTH_MISSING)?;
        if area.handle == handle::PASSWORD && area.hmac.is_empty() {
            Ok(())
        } else {
            Err(ResponseCode::BAD_AUTH.for_session(1))
        }
    }

    /// Runs a command that needs owner authorisation.
    fn as_owner<'a, R: TpmCommand<'a>>(
        &mut self,
        command: &CommandPacket<'a>,
        act: impl FnOnce(&mut NvMemory, R) -> Result<(), ResponseCode>,
    ) -> Body {
        let (request, _) = parse::<R>(command)?;
        let parts = command.parts(R::HANDLES).map_err(on_malformed)?;
        let area = parts.authorisation.ok_or(ResponseCode::AUTH_MISSING)?;
        let handles = &parts.handles[..R::HANDLES];
        if handles.first() != Some(&handle::OWNER) {
            return Err(ResponseCode::VALUE.for_handle(1));
        }
        let name = self.memory.name(handles.get(1).copied());
        let proof = self
            .owner
            .check_auth(R::CODE, handles, &name, parts.parameters, &area)?;
        act(&mut self.memory, request)?;
        Ok(self
            .owner
            .signed_response(R::CODE, &proof, self.prng.next_u64()))
    }
}

fn capability(command: &CommandPacket<'_>) -> Body {
    const PROPERTIES: [(u32, u32); 4] = [
        (0x105, u32::from_be_bytes(*b"SIM\0")),
        (0x106, u32::from_be_bytes(*b"simu")),
        (0x107, u32::from_be_bytes(*b"late")),
        (0x108, u32::from_be_bytes(*b"d\0\0\0")),
    ];
    let (GetCapability(query), _) = parse(command)?;
    let body = written(|out| match query {
        CapabilityQuery::Pcrs => emit_banks(&[PcrSelection::sha256(ALL_PCRS)], out),
        CapabilityQuery::Properties { first, count } => {
            let end = first.saturating_add(count);
            let rows = PROPERTIES.into_iter();
            let rows: Vec<_> = rows.filter(|row| (first..end).contains(&row.0)).collect();
            emit_properties(&rows, out);
        }
    });
    Ok(plain(&body))
}

fn parse<'a, R: TpmCommand<'a>>(
    command: &CommandPacket<'a>,
) -> Result<(R, Option<AuthArea<'a>>), ResponseCode> {
    command.parse().map_err(on_malformed)
}

fn on_malformed(_: Malformed) -> ResponseCode {
    ResponseCode::SIZE.for_parameter(1)
}

fn error_response(code: ResponseCode) -> Vec<u8> {
    let mut bytes = [0; 16];
    let length = emit_error(code, &mut bytes).unwrap_or(0);
    bytes[..length].to_vec()
}

/// Collects the output of `write`.
pub(crate) fn written(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = vec![0; TPM_MESSAGE_BYTES_MAX];
    let mut out = Writer::new(&mut bytes);
    write(&mut out);
    let length = out.length();
    bytes.truncate(length);
    bytes
}

pub(crate) fn sized(bytes: &[u8]) -> Vec<u8> {
    written(|out| out.sized(bytes))
}

/// A successful response without sessions.
pub(crate) fn plain(body: &[u8]) -> Vec<u8> {
    written(|out| {
        out.u16(tag::NO_SESSIONS);
        out.u32((10 + body.len()) as u32);
        out.u32(0);
        out.bytes(body);
    })
}

/// A successful response followed by an authorisation area.
pub(crate) fn with_session(body: &[u8], area: &AuthArea<'_>) -> Vec<u8> {
    let area = written(|out| area.emit_response(out));
    written(|out| {
        out.u16(tag::SESSIONS);
        out.u32((14 + body.len() + area.len()) as u32);
        out.u32(0);
        out.u32(body.len() as u32);
        out.bytes(body);
        out.bytes(&area);
    })
}

fn with_password(body: &[u8]) -> Vec<u8> {
    let area = AuthArea {
        handle: 0,
        nonce: &[],
        attributes: 1,
        hmac: &[],
    };
    with_session(body, &area)
}

impl TpmPort for SimTpm {
    fn info(&self) -> TpmInfo {
        TpmInfo {
            interface: "simulated",
            vendor_id: 0,
            device_id: 0,
            revision: 0,
            faults: self.faults,
        }
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.pending.is_some() {
            return Err(TpmFault::Busy);
        }
        self.commands += 1;
        let is_stalled = self
            .settings
            .stalls_from
            .is_some_and(|from| self.commands >= from);
        let is_late = self.settings.late_at == Some(self.commands);
        if is_late {
            self.execute(command);
        }
        self.pending = Some(if is_stalled || is_late {
            let waited_for = "answer";
            (now + TIMEOUT, Err(TpmFault::TimedOut { waited_for }))
        } else {
            (now + self.settings.latency, Ok(self.execute(command)))
        });
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        let (_, result) = self.pending.take_if(|(at, _)| *at <= now)?;
        let result = result.and_then(|bytes| match response.get_mut(..bytes.len()) {
            Some(target) => {
                target.copy_from_slice(&bytes);
                Ok(bytes.len())
            }
            None => Err(TpmFault::TooLong {
                bytes: bytes.len() as u64,
            }),
        });
        self.faults += u64::from(result.is_err());
        Some(result)
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.pending.as_ref().map(|(at, _)| *at)
    }
}

#[derive(Default)]
pub struct NvMemory(BTreeMap<u32, (NvPublic, Vec<u8>)>);

const MISSING: ResponseCode = ResponseCode(ResponseCode::HANDLE.0 | 1 << 8);

impl NvMemory {
    pub fn data_mut(&mut self, index: u32) -> Option<&mut Vec<u8>> {
        self.0.get_mut(&index).map(|(_, data)| data)
    }

    /// The TPM name of an index; empty if it is undefined.
    pub fn name(&self, index: Option<u32>) -> Vec<u8> {
        let entry = index.and_then(|index| self.0.get(&index));
        entry.map_or_else(Vec::new, |(public, _)| public.name().to_vec())
    }

    pub fn read_public(&self, index: u32) -> Body {
        let (public, _) = self.0.get(&index).ok_or(MISSING)?;
        let mut body = written(|out| public.emit_sized(out));
        body.extend(sized(&public.name()));
        Ok(body)
    }

    pub fn define(&mut self, public: NvPublic) -> Result<(), ResponseCode> {
        if self.0.contains_key(&public.index) {
            return Err(ResponseCode::NV_DEFINED);
        }
        if self.0.len() >= INDICES_MAX || public.bytes > BYTES_MAX {
            return Err(ResponseCode::NV_SPACE);
        }
        let data = vec![0xff; usize::from(public.bytes)];
        self.0.insert(public.index, (public, data));
        Ok(())
    }

    pub fn write(&mut self, request: NvWrite<'_>) -> Result<(), ResponseCode> {
        let (public, data) = self.0.get_mut(&request.index).ok_or(MISSING)?;
        if public.attributes & attribute::OWNER_WRITE == 0 {
            return Err(ResponseCode::NV_AUTHORIZATION);
        }
        let start = usize::from(request.offset);
        let target = data.get_mut(start..start + request.data.len());
        target
            .ok_or(ResponseCode::NV_RANGE)?
            .copy_from_slice(request.data);
        public.attributes |= attribute::WRITTEN;
        Ok(())
    }

    pub fn read(&self, request: &NvRead) -> Body {
        let (public, data) = self.0.get(&request.index).ok_or(MISSING)?;
        if !public.is_written() {
            return Err(ResponseCode::NV_UNINITIALIZED);
        }
        let start = usize::from(request.offset);
        let range = start..start + usize::from(request.bytes);
        let bytes = data.get(range).ok_or(ResponseCode::NV_RANGE)?;
        Ok(sized(bytes))
    }
}

pub struct OwnerHierarchy {
    secret: Vec<u8>,
    sessions: Vec<Session>,
}

/// How the owner was authenticated.
pub enum AuthProof {
    Password,
    Session { handle: u32, attributes: u8 },
}

impl OwnerHierarchy {
    pub fn new(secret: &[u8]) -> Self {
        Self {
            secret: secret.to_vec(),
            sessions: Vec::new(),
        }
    }

    pub fn forget_sessions(&mut self) {
        self.sessions.clear();
    }

    pub fn start_session(&mut self, nonce: Digest, random: u64) -> Body {
        if self.sessions.len() == SESSIONS_MAX {
            return Err(ResponseCode::SESSION_HANDLES);
        }
        let is_free = |handle: &u32| self.sessions.iter().all(|own| own.handle != *handle);
        let first = u32::from(handle::HMAC_SESSION) << 24;
        let handle = (first..).find(is_free).unwrap_or(first);
        let own_nonce = fresh_nonce(random);
        let session = Session::new(handle, &own_nonce);
        let mut session = session.ok_or(ResponseCode::SESSION_MEMORY)?;
        session.nonce_caller = nonce;
        self.sessions.push(session);
        let mut body = handle.to_be_bytes().to_vec();
        body.extend(sized(&own_nonce));
        Ok(plain(&body))
    }

    pub fn flush_session(&mut self, handle: u32) -> Result<(), ResponseCode> {
        let index = self.sessions.iter().position(|own| own.handle == handle);
        let index = index.ok_or(ResponseCode::HANDLE.for_parameter(1))?;
        self.sessions.remove(index);
        Ok(())
    }

    pub fn check_auth(
        &mut self,
        code: CommandCode,
        handles: &[u32],
        index_name: &[u8],
        parameters: &[u8],
        area: &AuthArea<'_>,
    ) -> Result<AuthProof, ResponseCode> {
        let wrong = ResponseCode::BAD_AUTH.for_session(1);
        if area.handle == handle::PASSWORD {
            let is_right = area.hmac == self.secret;
            return is_right.then_some(AuthProof::Password).ok_or(wrong);
        }
        let sessions = &mut self.sessions;
        let session = sessions.iter_mut().find(|own| own.handle == area.handle);
        let session = session.ok_or(ResponseCode::HANDLE.for_session(1))?;
        let hash = command_hash(code, handles, index_name, parameters);
        if session.verify_command(&self.secret, &hash, area) {
            Ok(AuthProof::Session {
                handle: area.handle,
                attributes: area.attributes,
            })
        } else {
            Err(wrong)
        }
    }

    /// Builds an authenticated success response that has no parameters.
    pub fn signed_response(
        &mut self,
        code: CommandCode,
        proof: &AuthProof,
        random: u64,
    ) -> Vec<u8> {
        let AuthProof::Session { handle, attributes } = *proof else {
            return with_password(&[]);
        };
        let nonce = fresh_nonce(random);
        let hash = response_hash(code, &[]);
        let session = self.sessions.iter_mut().find(|own| own.handle == handle);
        let hmac = session.map_or([0; 32], |session| {
            session.response_hmac(&self.secret, &hash, &nonce, attributes)
        });
        if attributes & CONTINUE == 0 {
            self.sessions.retain(|own| own.handle != handle);
        }
        let area = AuthArea {
            handle: 0,
            nonce: &nonce,
            attributes,
            hmac: &hmac,
        };
        with_session(&[], &area)
    }
}

fn fresh_nonce(random: u64) -> Digest {
    sha256(&[b"simulated nonce", &random.to_be_bytes()])
}

//! Sealed objects and policy sessions of the simulated TPM.
//!
//! A sealed object is only a random name here; its secret and policy stay in the TPM.

use super::{Body, parse, plain, sized, with_password};
use rayos_base::digest::Digest;
use rayos_tpm::codec::codes::ResponseCode;
use rayos_tpm::codec::packet::CommandPacket;
use rayos_tpm::codec::seal::{Create, CreateStorageKey, Load, PolicyPcr, Unseal, pcr_policy};
use std::collections::BTreeMap;

/// There is room for one of each, so a client that does not flush them fails.
const STORAGE_KEY: u32 = 0x8000_0000;
const OBJECT: u32 = 0x8000_0001;
const SESSION: u32 = 0x0300_0000;

#[derive(Default)]
pub(super) struct Sealing {
    objects: BTreeMap<Vec<u8>, Create>,
    /// The open handles, with the name of the object or the digest of the session.
    handles: BTreeMap<u32, Vec<u8>>,
}

impl Sealing {
    pub(super) fn restart(&mut self) {
        self.handles.clear();
    }

    pub(super) fn flush(&mut self, handle: u32) -> bool {
        self.handles.remove(&handle).is_some()
    }

    fn open(&mut self, handle: u32, state: &[u8]) -> Body {
        match self.handles.insert(handle, state.into()) {
            Some(_) => Err(ResponseCode::SESSION_MEMORY),
            None => Ok(plain(&handle.to_be_bytes())),
        }
    }

    fn state(&self, handle: u32) -> Result<&Vec<u8>, ResponseCode> {
        self.handles.get(&handle).ok_or(ResponseCode::HANDLE)
    }

    pub(super) fn start_session(&mut self) -> Body {
        self.open(SESSION, &[])
    }

    pub(super) fn create_primary(&mut self, command: &CommandPacket<'_>) -> Body {
        parse::<CreateStorageKey>(command).or(Err(ResponseCode::COMMAND_CODE))?;
        self.open(STORAGE_KEY, &[])
    }

    pub(super) fn create(&mut self, command: &CommandPacket<'_>, random: u64) -> Body {
        let (request, _) = parse::<Create>(command)?;
        self.state(request.parent)?;
        let name = [sized(&random.to_be_bytes()), sized(&request.policy)].concat();
        self.objects.insert(name.clone(), request);
        Ok(with_password(&name))
    }

    pub(super) fn load(&mut self, command: &CommandPacket<'_>) -> Body {
        let (Load { parent, sealed }, _) = parse(command)?;
        self.state(parent)?;
        self.objects.get(sealed).ok_or(ResponseCode::INTEGRITY)?;
        self.open(OBJECT, sealed)
    }

    pub(super) fn policy_pcr(&mut self, command: &CommandPacket<'_>, pcrs: &[Digest]) -> Body {
        let (PolicyPcr { session, selection }, _) = parse(command)?;
        self.state(session)?;
        self.handles
            .insert(session, pcr_policy(selection, pcrs).into());
        Ok(plain(&[]))
    }

    pub(super) fn unseal(&self, command: &CommandPacket<'_>) -> Body {
        let (Unseal { object }, area) = parse(command)?;
        let object = self
            .objects
            .get(self.state(object)?)
            .ok_or(ResponseCode::HANDLE)?;
        if *self.state(area.ok_or(ResponseCode::AUTH_MISSING)?.handle)? == object.policy {
            Ok(with_password(&sized(&object.secret)))
        } else {
            Err(ResponseCode::POLICY_FAIL.for_session(1))
        }
    }
}

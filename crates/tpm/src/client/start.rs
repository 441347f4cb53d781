//! Starts the TPM: startup, self-test, identity and active banks.

use super::job::TpmError;
use super::procedure::{Response, Tpm};
use crate::codec::capability::{
    ActiveBanks, CapabilityQuery, GetCapability, IDENTITY_PROPERTIES, MANUFACTURER, TpmIdentity,
};
use crate::codec::codes::ResponseCode;
use crate::codec::simple::{SelfTest, Startup};
use alloc::rc::Rc;

pub(crate) type StartResult = Result<(TpmIdentity, ActiveBanks), TpmError>;

pub(crate) async fn start(tpm: Rc<Tpm>) -> StartResult {
    // The firmware may have started the TPM already.
    let response = tpm.send(&Startup { is_clear: true }).await;
    tolerate(response, ResponseCode::INITIALIZE)?;
    // The test continues in the background; commands that depend on it wait.
    let response = tpm.send(&SelfTest { is_full: true }).await;
    tolerate(response, ResponseCode::TESTING)?;
    let query = CapabilityQuery::Properties {
        first: MANUFACTURER,
        count: IDENTITY_PROPERTIES,
    };
    let response = tpm.send(&GetCapability(query)).await?;
    let identity = TpmIdentity::parse(response.parts().parameters)?;
    let response = tpm.send(&GetCapability(CapabilityQuery::Pcrs)).await?;
    Ok((identity, ActiveBanks::parse(response.parts().parameters)?))
}

/// Treats the error code `tolerated` as success.
fn tolerate(response: Result<Response, TpmError>, tolerated: ResponseCode) -> Result<(), TpmError> {
    match response {
        Ok(_) => Ok(()),
        Err(TpmError::Refused { code, .. }) if code == tolerated => Ok(()),
        Err(error) => Err(error),
    }
}

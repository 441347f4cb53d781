//! Starts the TPM: startup, self-test, identity and active banks.

use super::job::{TpmError, TpmOutput};
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::capability::{
    ActiveBanks, CapabilityQuery, GetCapability, IDENTITY_PROPERTIES, MANUFACTURER, TpmIdentity,
};
use crate::codec::packet::ResponseParts;
use crate::codec::response_code::ResponseCode;
use crate::codec::simple::{SelfTest, Startup};

#[derive(Default)]
pub(crate) struct Start {
    stage: Stage,
    pub identity: TpmIdentity,
    pub banks: ActiveBanks,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Begin,
    Startup,
    Test,
    Identity,
    Banks,
}

impl Start {
    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        let Some(response) = response else {
            self.stage = Stage::Startup;
            return out.without_auth(&Startup { is_clear: true });
        };
        match self.on_response(response) {
            Ok(Stage::Test) => out.without_auth(&SelfTest { is_full: true }),
            Ok(Stage::Identity) => out.without_auth(&GetCapability(CapabilityQuery::Properties {
                first: MANUFACTURER,
                count: IDENTITY_PROPERTIES,
            })),
            Ok(Stage::Banks) => out.without_auth(&GetCapability(CapabilityQuery::Pcrs)),
            // The startup is not a job, so the output is ignored.
            Ok(Stage::Begin | Stage::Startup) => Next::End(Ok(TpmOutput::Extended)),
            Err(error) => error.into(),
        }
    }

    /// Decides on the next stage; `Begin` when everything is known.
    fn on_response(
        &mut self,
        response: Result<ResponseParts<'_>, TpmError>,
    ) -> Result<Stage, TpmError> {
        self.stage = match self.stage {
            Stage::Begin | Stage::Startup => {
                // The firmware may have started the TPM already.
                tolerate(response, ResponseCode::INITIALIZE)?;
                Stage::Test
            }
            Stage::Test => {
                // The test continues in the background; commands that depend on it wait.
                tolerate(response, ResponseCode::TESTING)?;
                Stage::Identity
            }
            Stage::Identity => {
                self.identity = TpmIdentity::parse(response?.parameters)?;
                Stage::Banks
            }
            Stage::Banks => {
                self.banks = ActiveBanks::parse(response?.parameters)?;
                Stage::Begin
            }
        };
        Ok(self.stage)
    }
}

/// Accepts success or this one error code.
fn tolerate(
    response: Result<ResponseParts<'_>, TpmError>,
    tolerated: ResponseCode,
) -> Result<(), TpmError> {
    match response {
        Ok(_) => Ok(()),
        Err(TpmError::Refused { code, .. }) if code == tolerated => Ok(()),
        Err(error) => Err(error),
    }
}

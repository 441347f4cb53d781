//! Starts the TPM: startup, self-test, identity and active banks.

use super::job::{Answer, TpmError};
use super::procedure::{Came, Next, Outgoing};
use crate::codec::capability::{
    Asked, Banks, GetCapability, IDENTITY_PROPERTIES, Identity, MANUFACTURER,
};
use crate::codec::packet::ResponseParts;
use crate::codec::response_code::ResponseCode;
use crate::codec::simple::{SelfTest, Startup};

#[derive(Default)]
pub struct Start {
    stage: Stage,
    pub identity: Identity,
    pub banks: Banks,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Begin,
    SwitchOn,
    Test,
    Identity,
    Banks,
}

impl Start {
    pub fn step(&mut self, came: Came<'_>, out: &mut Outgoing<'_>) -> Next {
        let Some(came) = came else {
            self.stage = Stage::SwitchOn;
            return out.plain(&Startup { is_clear: true });
        };
        match self.on_answer(came) {
            Ok(Stage::Test) => out.plain(&SelfTest { is_full: true }),
            Ok(Stage::Identity) => out.plain(&GetCapability(Asked::Properties {
                first: MANUFACTURER,
                count: IDENTITY_PROPERTIES,
            })),
            Ok(Stage::Banks) => out.plain(&GetCapability(Asked::Pcrs)),
            // The startup is not a job, so the answer is ignored.
            Ok(Stage::Begin | Stage::SwitchOn) => Next::End(Ok(Answer::Extended)),
            Err(error) => error.into(),
        }
    }

    /// Decides on the next stage; `Begin` when everything is known.
    fn on_answer(&mut self, came: Result<ResponseParts<'_>, TpmError>) -> Result<Stage, TpmError> {
        self.stage = match self.stage {
            Stage::Begin | Stage::SwitchOn => {
                // The firmware may have started it already.
                passed_over(came, ResponseCode::INITIALIZE)?;
                Stage::Test
            }
            Stage::Test => {
                // The test continues in the background; commands that depend on it wait.
                passed_over(came, ResponseCode::TESTING)?;
                Stage::Identity
            }
            Stage::Identity => {
                self.identity = Identity::parse(came?.parameters)?;
                Stage::Banks
            }
            Stage::Banks => {
                self.banks = Banks::parse(came?.parameters)?;
                Stage::Begin
            }
        };
        Ok(self.stage)
    }
}

/// Accepts success or this one error code.
fn passed_over(
    came: Result<ResponseParts<'_>, TpmError>,
    good: ResponseCode,
) -> Result<(), TpmError> {
    match came {
        Ok(_) => Ok(()),
        Err(TpmError::Refused { code, .. }) if code == good => Ok(()),
        Err(error) => Err(error),
    }
}

//! Gets a quote: create the key, read, sign, read again, flush the key.
//!
//! A quote contains only a digest of the PCRs, so their values are read before and after.
//! Values are returned only if they match the signed digest.

use super::job::{Nonce, QuoteReport, TpmError, TpmOutput};
use super::pcrs::{PcrCollector, SHOWN};
use super::procedure::{CommandWriter, LastResponse, Next};
use crate::codec::attest::{self, Attest, Quoted};
use crate::codec::bytes::Malformed;
use crate::codec::key::{CreatePrimary, QuoteKey};
use crate::codec::packet::ResponseParts;
use crate::codec::pcr::PcrSelection;
use crate::codec::simple::FlushContext;
use alloc::boxed::Box;
use core::mem::take;
use rayos_base::digest::sha256;

pub(crate) struct Quote {
    stage: Stage,
    report: Box<QuoteReport>,
    /// The handle of the key while it is loaded.
    key: Option<u32>,
    before: PcrCollector,
    after: PcrCollector,
    result: Result<(), TpmError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Begin,
    CreateKey,
    ReadBefore,
    Sign,
    ReadAfter,
    FlushKey,
}

impl Quote {
    pub(crate) fn new(nonce: Nonce) -> Self {
        Self {
            stage: Stage::Begin,
            report: Box::new(QuoteReport {
                nonce,
                ..QuoteReport::default()
            }),
            key: None,
            before: PcrCollector::default(),
            after: PcrCollector::default(),
            result: Ok(()),
        }
    }

    pub(crate) fn step(&mut self, response: LastResponse<'_>, out: &mut CommandWriter<'_>) -> Next {
        if self.stage == Stage::FlushKey {
            // A failure to flush the key does not change the result.
            return self.end();
        }
        let result = match response {
            None => Ok(Stage::CreateKey),
            Some(response) => response.and_then(|parts| self.on_response(&parts)),
        };
        self.stage = result.unwrap_or_else(|error| {
            self.result = Err(error);
            Stage::FlushKey
        });
        self.send(out)
    }

    fn send(&mut self, out: &mut CommandWriter<'_>) -> Next {
        let key = self.key.unwrap_or_default();
        let read = match self.stage {
            Stage::ReadAfter => self.after.missing(),
            _ => self.before.missing(),
        };
        match (self.stage, read) {
            (Stage::Begin | Stage::CreateKey, _) => out.with_empty_password(&CreatePrimary),
            (Stage::ReadBefore | Stage::ReadAfter, Some(read)) => out.without_auth(&read),
            (Stage::Sign, _) => out.with_empty_password(&attest::Quote {
                key,
                nonce: &self.report.nonce,
                selection: PcrSelection::sha256(SHOWN),
            }),
            _ => match self.key.take() {
                Some(handle) => {
                    self.stage = Stage::FlushKey;
                    out.without_auth(&FlushContext { handle })
                }
                None => self.end(),
            },
        }
    }

    fn end(&mut self) -> Next {
        let report = take(&mut self.report);
        Next::End(self.result.map(|()| TpmOutput::Quote(report)))
    }

    /// Decides on the next stage.
    fn on_response(&mut self, parts: &ResponseParts<'_>) -> Result<Stage, TpmError> {
        match self.stage {
            Stage::CreateKey => {
                // The key must be flushed even if the rest of the response is invalid.
                self.key = parts.handle;
                self.report.public = QuoteKey::parse(parts.handle, parts.parameters)?.public;
                Ok(Stage::ReadBefore)
            }
            Stage::ReadBefore => {
                self.before.add(parts.parameters)?;
                Ok(match self.before.missing() {
                    Some(_) => Stage::ReadBefore,
                    None => Stage::Sign,
                })
            }
            Stage::Sign => {
                self.store_quote(parts.parameters)?;
                Ok(Stage::ReadAfter)
            }
            Stage::ReadAfter => {
                self.after.add(parts.parameters)?;
                match self.after.missing() {
                    Some(_) => Ok(Stage::ReadAfter),
                    None => self.verify(),
                }
            }
            Stage::Begin | Stage::FlushKey => Ok(Stage::FlushKey),
        }
    }

    fn store_quote(&mut self, parameters: &[u8]) -> Result<(), TpmError> {
        let quoted = Quoted::parse(parameters)?;
        let report = &mut self.report;
        report.message.clear();
        report.signature.clear();
        let copied = report.message.extend_from_slice(quoted.message);
        let copied = copied.and(report.signature.extend_from_slice(quoted.signature));
        copied.map_err(|_| Malformed("quote").into())
    }

    /// Checks the PCR values against the signed digest; starts again if they changed meanwhile.
    fn verify(&mut self) -> Result<Stage, TpmError> {
        let attest = Attest::parse(&self.report.message)?;
        if attest.nonce != &self.report.nonce[..] {
            return Err(Malformed("quote nonce").into());
        }
        if attest.selection != PcrSelection::sha256(SHOWN) {
            return Err(Malformed("quote selection").into());
        }
        let values = self.before.report().values;
        let is_signed = attest.pcr_digest == sha256(&[values.as_flattened()]);
        if self.before.report() == self.after.report() {
            self.report.pcrs = *self.before.report();
            return match is_signed {
                true => Ok(Stage::FlushKey),
                false => Err(Malformed("quote digest").into()),
            };
        }
        self.before.restart()?;
        self.after.restart()?;
        Ok(Stage::ReadBefore)
    }
}

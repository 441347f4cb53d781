//! The gate: every command is authorised here before it runs.
//!
//! It checks the security policy for the command, then the capabilities that the command needs, which a user's role may
//! supply. Denials, changes, and reads that need a capability are recorded in the audit trail.

use super::Security;
use crate::handlers::DeviceHandlers;
use rayos_audit::{Outcome, TrailEvent};
use rayos_base::capability::{
    Capability, CapabilityDenial, CapabilityRequest, CapabilitySet, Grants,
};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_policy::{Decision, Effect, Name, Object, Verb};
use rayos_shell::parse::redact_environment;

/// A command to authorise.
pub struct GateRequest<'a> {
    pub subject: Subject,
    /// The policy's name for the command.
    pub name: &'a Name,
    pub needs: CapabilitySet,
    pub is_change: bool,
    /// Whether the subject's role supplies the capabilities for this command.
    pub is_in_role: bool,
    /// The line as it was typed.
    pub line: &'a str,
}

impl GateRequest<'_> {
    const fn verb(&self) -> Verb {
        if self.is_change && self.needs.contains(Capability::Administer) {
            Verb::Administer
        } else if self.is_change {
            Verb::Execute
        } else if self.needs.is_empty() {
            Verb::Look
        } else {
            Verb::Read
        }
    }
}

/// Why a command was denied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GateDenial {
    #[error("is not allowed for {subject} by the security policy (stage {}); see security check {subject} {verb} OBJECT --why", .decision.stage().name())]
    Policy {
        subject: Subject,
        verb: Verb,
        decision: Decision,
    },
    #[error("needs {1}; on a console that has ADMIN, run: cap grant {0} {1} 1h")]
    NotHeld(Subject, CapabilitySet),
    #[error("is outside the role or the limits of {0}; see help user")]
    Role(Subject),
    #[error("needs {1}, which {0} cannot use now: {2}")]
    Unusable(Subject, CapabilitySet, CapabilityDenial),
}

counters! {
    /// Command authorisation decisions since boot.
    #[derive(Copy)]
    pub struct GateCounts: "gate" {
        /// Commands that were allowed.
        allowed,
        /// Commands that were denied.
        denied,
    }
}

impl Security {
    /// Authorises one run of a command.
    pub fn authorize_command(
        &mut self,
        now: Instant,
        grants: &mut Grants,
        request: &GateRequest<'_>,
    ) -> Result<(), GateDenial> {
        let result = self.decide(now, grants, request);
        let outcome = match &result {
            Ok(effect) => {
                self.gate.allowed += 1;
                let is_audited = !request.needs.is_empty() || *effect == Effect::Audit;
                is_audited.then_some(Outcome::Allowed)
            }
            Err(_) => {
                self.gate.denied += 1;
                Some(Outcome::Denied)
            }
        };
        if let Some(outcome) = outcome {
            let line = redact_environment(request.line);
            let event = TrailEvent::command(request.subject, request.name, &line, outcome);
            self.audit.append(now, event);
        }
        result.map(drop)
    }

    /// Whether `authorize_command` would add an entry to the audit trail.
    pub(super) fn would_record(&self, request: &GateRequest<'_>) -> bool {
        if !request.needs.is_empty() {
            return true;
        }
        let decision = self.check_policy(request);
        !decision.is_allowed() || decision.effect == Effect::Audit
    }

    fn check_policy(&self, request: &GateRequest<'_>) -> Decision {
        let object = Object::command(request.name);
        self.policy.check(request.subject, request.verb(), &object)
    }

    fn decide(
        &mut self,
        now: Instant,
        grants: &mut Grants,
        request: &GateRequest<'_>,
    ) -> Result<Effect, GateDenial> {
        let subject = request.subject;
        let verb = request.verb();
        let decision = self.check_policy(request);
        self.policy.record_decision(&decision);
        if !decision.is_allowed() {
            return Err(GateDenial::Policy {
                subject,
                verb,
                decision,
            });
        }

        let supplied = if request.is_in_role {
            grants.policy_limit(subject)
        } else {
            CapabilitySet::NONE
        };
        for capability in request.needs.without(supplied).iter() {
            let checked = grants.check(now, &CapabilityRequest::of(subject, capability));
            let passed = checked.map_err(|denial| match denial {
                CapabilityDenial::NotHeld if matches!(subject, Subject::User(_)) => {
                    GateDenial::Role(subject)
                }
                CapabilityDenial::NotHeld => GateDenial::NotHeld(subject, capability.into()),
                _ => GateDenial::Unusable(subject, capability.into(), denial),
            })?;
            // Release the ticket at once. Any long-running work that the command starts has its own quotas.
            if let Some(ticket) = passed.ticket {
                grants.release(ticket);
            }
        }
        Ok(decision.effect)
    }

    /// Recomputes the capability masks for device operations. Does nothing unless the policy has changed or a tenant
    /// has received its first right.
    pub fn sync_capability_masks(&mut self, handlers: &mut DeviceHandlers) {
        let state = (self.policy.epoch(), handlers.grants().subjects().len());
        let done = match self.enforced.replace(state) {
            Some((epoch, count)) if epoch == state.0 => count,
            _ => 0,
        };
        for index in done..state.1 {
            let subject = handlers.grants().subjects()[index];
            // ADMIN does not apply to devices; the policy is checked for each command that
            // needs it.
            let allowed = self.policy.mandatory_mask(subject);
            let unmasked = CapabilitySet::ALL.without(rayos_policy::Policy::MASKED);
            handlers
                .grants_mut()
                .set_policy_limit(subject, allowed.union(unmasked));
            if let Subject::Tenant(tenant) = subject {
                handlers.set_audited(tenant, self.policy.audited_mask(subject));
            }
        }
    }
}

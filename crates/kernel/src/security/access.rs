//! Checks a workload's accesses as its tenant, and records denials.

use super::Security;
use super::audit::{Kind, Level, Outcome, TrailEvent, Verb as AuditVerb};
use crate::handlers::DeviceHandlers;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::capability::{CapabilityDenial, CapabilityRequest};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_policy::{Effect, Object, Verb};

impl Security {
    /// Checks that the policy allows the access.
    pub fn check_access(
        &mut self,
        now: Instant,
        subject: Subject,
        verb: Verb,
        object: &Object<'_>,
        workload: &str,
    ) -> Result<(), String> {
        let decision = self.policy.check(subject, verb, object);
        self.policy.count(&decision);
        let event = || {
            let event = TrailEvent::new(Kind::Security, AuditVerb::Use, &object.to_string());
            event.by(subject).text(format_args!("{verb} by {workload}"))
        };
        if !decision.is_allowed() {
            self.record_denial(now, event());
            return Err(format!(
                "denied by the security policy; see security check {subject} {verb} {object} --why"
            ));
        }
        if decision.effect == Effect::Audit {
            self.audit.append(now, event().outcome(Outcome::Allowed));
        }
        Ok(())
    }

    /// Checks that the subject holds the capability, without consuming any of its limits.
    pub fn check_capability(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        request: &CapabilityRequest,
        workload: &str,
    ) -> Result<(), String> {
        self.enforce(handlers);
        let (subject, name) = (request.subject, request.capability.name());
        let why = match handlers.grants().explain(now, request) {
            // These two errors are transient.
            Ok(_) | Err(CapabilityDenial::Concurrency | CapabilityDenial::Bandwidth { .. }) => {
                return Ok(());
            }
            Err(CapabilityDenial::NotHeld) => format!(
                "{subject} does not hold {name}; grant it with cap grant {subject} {name} 1h"
            ),
            Err(denial) => format!("{subject} cannot use {name}: {denial}"),
        };
        let event = TrailEvent::new(Kind::Security, AuditVerb::Use, name).by(subject);
        self.record_denial(now, event.text(format_args!("needed by {workload}")));
        Err(why)
    }

    pub(super) fn record_denial(&mut self, now: Instant, event: TrailEvent) {
        self.gate.denied += 1;
        self.audit
            .append(now, event.level(Level::Warning).outcome(Outcome::Denied));
    }
}

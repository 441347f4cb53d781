//! Security of workloads: their launch, tenants and access checks.
//!
//! Invariant: a temporary tenant inherits no capability or quota from its previous workload.

use super::{Lookup, Security};
use crate::handlers::DeviceHandlers;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use rayos_audit::{Kind, Level, Outcome, TrailEvent, Verb as AuditVerb};
use rayos_base::capability::{CapabilityDenial, CapabilityRequest, CapabilitySet};
use rayos_base::digest::{Digest, Hex};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_policy::{Effect, Object, Verb};
use rayos_tpm::event_log::Measurement;

const DENIED: &str = "the security policy does not allow that tenant to execute file:load; see security check TENANT execute file:load --why";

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
        self.policy.record_decision(&decision);
        let event = || {
            let event = TrailEvent::new(Kind::Security, AuditVerb::Use, &object.to_string());
            event
                .with_subject(subject)
                .with_text(format_args!("{verb} by {workload}"))
        };
        if !decision.is_allowed() {
            self.record_denial(now, event());
            return Err(format!(
                "denied by the security policy; see security check {subject} {verb} {object} --why"
            ));
        }
        if decision.effect == Effect::Audit {
            self.audit
                .append(now, event().with_outcome(Outcome::Allowed));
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
        self.sync_capability_masks(handlers);
        let subject = request.subject;
        let name = request.capability.name();
        let why = match handlers.grants().access_basis(now, request) {
            // Concurrency and bandwidth denials are temporary, so the subject does hold the capability.
            Ok(_) | Err(CapabilityDenial::Concurrency | CapabilityDenial::Bandwidth { .. }) => {
                return Ok(());
            }
            Err(CapabilityDenial::NotHeld) => format!(
                "{subject} does not hold {name}; grant it with cap grant {subject} {name} 1h"
            ),
            Err(denial) => format!("{subject} cannot use {name}: {denial}"),
        };
        let event = TrailEvent::new(Kind::Security, AuditVerb::Use, name).with_subject(subject);
        self.record_denial(now, event.with_text(format_args!("needed by {workload}")));
        Err(why)
    }

    pub(super) fn record_denial(&mut self, now: Instant, event: TrailEvent) {
        self.gate.denied += 1;
        self.audit.append(
            now,
            event
                .with_level(Level::Warning)
                .with_outcome(Outcome::Denied),
        );
    }

    /// Checks that the subject may execute the program, measures the program, and applies the policy's domain
    /// transition to the subject. A workload that cannot be measured does not run.
    pub fn authorize_launch(
        &mut self,
        now: Instant,
        subject: Subject,
        program: &Object<'_>,
        what: fmt::Arguments<'_>,
    ) -> Result<(), &'static str> {
        let event = TrailEvent::new(Kind::Security, AuditVerb::Run, program.name)
            .with_subject(subject)
            .with_text(what);
        let decision = self.policy.check(subject, Verb::Execute, program);
        self.policy.record_decision(&decision);
        if !decision.is_allowed() {
            self.record_denial(now, event);
            return Err(DENIED);
        }
        self.measure_launch(now, subject, program.name, what)?;
        self.policy.transition_on_exec(subject, program);
        Ok(())
    }

    /// Measures a workload that the subject may start.
    fn measure_launch(
        &mut self,
        now: Instant,
        subject: Subject,
        program: &str,
        what: fmt::Arguments<'_>,
    ) -> Result<(), &'static str> {
        let event = TrailEvent::new(Kind::Security, AuditVerb::Run, program).with_subject(subject);
        let measurement = Measurement::for_launch(subject, what);
        if let Err(error) = self.measured.measure(now, measurement) {
            let failed = event.with_level(Level::Error).with_outcome(Outcome::Failed);
            let failed = failed.with_text(format_args!("{}", error.reason()));
            self.audit.append(now, failed);
            return Err(error.reason());
        }
        let allowed = event.with_text(what).with_outcome(Outcome::Allowed);
        self.audit.append(now, allowed);
        Ok(())
    }

    /// Audits the start of a virtual machine. Each image digest is measured only once, to save space in the event log.
    pub fn measure_vm(
        &mut self,
        now: Instant,
        subject: Subject,
        name: &str,
        digest: &Digest,
    ) -> Result<(), &'static str> {
        let what = format_args!("vm={name} sha256={}", Hex(digest));
        if self.programs.contains(digest) {
            let event = TrailEvent::new(Kind::Security, AuditVerb::Run, "vm").with_subject(subject);
            self.audit
                .append(now, event.with_text(what).with_outcome(Outcome::Allowed));
            return Ok(());
        }
        self.measure_launch(now, subject, "vm", what)?;
        self.programs.insert(*digest);
        Ok(())
    }

    /// Measures code before it first becomes part of the kernel. If this fails, the code must not run.
    pub fn measure_program(
        &mut self,
        now: Instant,
        kind: &str,
        code: &Digest,
    ) -> Result<(), &'static str> {
        if self.programs.contains(code) {
            return Ok(());
        }
        let what = format_args!("{kind} sha256={}", Hex(code));
        let measurement = Measurement::for_launch(Subject::KERNEL, what);
        let measured = self.measured.measure(now, measurement);
        measured.map_err(|error| error.reason())?;
        self.programs.insert(*code);
        Ok(())
    }

    /// Allocates a temporary tenant, and gives it the default quotas and these capabilities until it is released.
    pub fn allocate_tenant(
        cx: &mut KernelContext,
        capabilities: CapabilitySet,
    ) -> Result<Tenant, &'static str> {
        let allocated = &mut cx.get_mut::<Self>().allocated_tenants;
        let free = Tenant::all().find(|it| it.is_temporary() && !allocated.contains(it));
        let tenant = free.ok_or("all tenants are in use; remove a pod or a virtual machine")?;
        allocated.insert(tenant);
        reset(cx, tenant, capabilities);
        Ok(tenant)
    }

    /// Frees a temporary tenant and revokes all of its rights.
    pub fn release_tenant(cx: &mut KernelContext, tenant: Tenant) {
        if cx.get_mut::<Self>().allocated_tenants.remove(&tenant) {
            reset(cx, tenant, CapabilitySet::NONE);
        }
    }
}

fn reset(cx: &mut KernelContext, tenant: Tenant, capabilities: CapabilitySet) {
    let now = cx.now();
    let subject = Subject::Tenant(tenant);
    let grants = cx.handlers.grants_mut();
    grants.revoke_all(now, subject);
    let set = grants.set_standing_capabilities(now, Subject::KERNEL, subject, capabilities);
    invariant!(set.is_ok(), "a tenant counts as the last administrator");
    cx.handlers.reset_quotas(tenant, tenant);
    cx.with(|security: &mut Security, cx| security.sync_capability_masks(&mut cx.handlers));
}

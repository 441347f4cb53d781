//! Launches workloads: checks the policy, then measures the workload.

use super::Security;
use super::audit::{Kind, Level, Outcome, TrailEvent, Verb as AuditVerb};
use super::measured::Measurement;
use core::fmt;
use rayos_base::digest::{Digest, Hex};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_policy::{Object, Verb};

const DENIED: &str = "the security policy does not allow that tenant to execute file:load; see security check TENANT execute file:load --why";

impl Security {
    /// Checks whether the subject may execute the program, measures it, and moves the subject
    /// along the domain transition. A workload that cannot be measured does not run.
    pub fn launch(
        &mut self,
        now: Instant,
        subject: Subject,
        program: &Object<'_>,
        what: fmt::Arguments<'_>,
    ) -> Result<(), &'static str> {
        let event = TrailEvent::new(Kind::Security, AuditVerb::Run, program.name)
            .by(subject)
            .text(what);
        let decision = self.policy.check(subject, Verb::Execute, program);
        self.policy.count(&decision);
        if !decision.is_allowed() {
            self.record_denial(now, event);
            return Err(DENIED);
        }
        self.measure_launch(now, subject, program.name, what)?;
        self.policy.execute(subject, program);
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
        let event = TrailEvent::new(Kind::Security, AuditVerb::Run, program).by(subject);
        let measurement = Measurement::launch(subject, what);
        if let Err(error) = self.measured.measure(now, measurement) {
            let failed = event.level(Level::Error).outcome(Outcome::Failed);
            let failed = failed.text(format_args!("{}", error.reason()));
            self.audit.append(now, failed);
            return Err(error.reason());
        }
        let allowed = event.text(what).outcome(Outcome::Allowed);
        self.audit.append(now, allowed);
        Ok(())
    }

    /// Audits the start of a virtual machine. The event log is bounded, so it gets each digest only once.
    pub fn measure_machine(
        &mut self,
        now: Instant,
        subject: Subject,
        name: &str,
        digest: &Digest,
    ) -> Result<(), &'static str> {
        let what = format_args!("vm={name} sha256={}", Hex(digest));
        if self.programs.contains(digest) {
            let event = TrailEvent::new(Kind::Security, AuditVerb::Run, "vm").by(subject);
            self.audit
                .append(now, event.text(what).outcome(Outcome::Allowed));
            return Ok(());
        }
        self.measure_launch(now, subject, "vm", what)?;
        self.programs.insert(*digest);
        Ok(())
    }

    /// Measures code that becomes a part of the kernel, once. If that fails, the code must not run.
    pub fn measure_program(&mut self, now: Instant, code: &Digest) -> Result<(), &'static str> {
        if self.programs.contains(code) {
            return Ok(());
        }
        let what = format_args!("code sha256={}", Hex(code));
        let measurement = Measurement::launch(Subject::KERNEL, what);
        let measured = self.measured.measure(now, measurement);
        measured.map_err(|error| error.reason())?;
        self.programs.insert(*code);
        Ok(())
    }
}

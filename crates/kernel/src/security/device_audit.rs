//! Copies the records of the device handlers into the trail, each once.
//!
//! The handlers count repeated denials in one record. The trail copies such a record when it appears, and adds another
//! entry for the repeats once the record is closed. Limits: the trail tracks as many open records as the handlers keep.
//! Invariant: entries and open records together account for every denial.

use crate::handlers::limits::DEVICE_AUDIT_MAX;
use crate::handlers::{AuditEvent, AuditRecord, DENIAL_MERGE_WINDOW, DeviceHandlers, QuotaKind};
use core::fmt;
use rayos_audit::{AuditTrail, Kind, Level, Outcome, TrailEvent, Verb};
use rayos_base::fixed::Vec;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;

/// How far the records of the device handlers have been copied.
#[derive(Default)]
pub(crate) struct DeviceCursor {
    next: u64,
    open: Vec<OpenRecord, DEVICE_AUDIT_MAX>,
    /// Number of records that were overwritten before they were copied.
    missed: u64,
}

/// A copied record whose repeat count may still increase.
struct OpenRecord {
    number: u64,
    until: Instant,
    copied: u64,
}

/// Converts a record of the device handlers to an event. Records hold only names and numbers, so nothing needs
/// redacting. Returns `None` for a console line, which is audited separately.
fn from_device_record(record: &AuditRecord) -> Option<TrailEvent> {
    let subject = Subject::Tenant(record.tenant);
    let used = |name| {
        TrailEvent::new(Kind::Security, Verb::Use, name)
            .with_subject(subject)
            .with_count(u32::try_from(times(record)).unwrap_or(u32::MAX))
    };
    let denied = |name| {
        used(name)
            .with_level(Level::Warning)
            .with_outcome(Outcome::Denied)
    };

    match &record.event {
        AuditEvent::Denied {
            resource,
            limit,
            requested,
            ..
        } => {
            let event = denied(resource.name());
            let unit = resource.unit();
            Some(match resource.kind() {
                QuotaKind::Rate => event.with_text(format_args!("exceeded {limit} {unit}")),
                QuotaKind::Held | QuotaKind::Bound => {
                    event.with_text(format_args!("requested {requested}, limit {limit} {unit}"))
                }
            })
        }
        AuditEvent::Forbidden {
            capability, reason, ..
        } => Some(denied(capability.name()).with_text(format_args!("{reason}"))),
        AuditEvent::Used { capability, .. } => {
            let event = used(capability.name())
                .with_level(Level::Notice)
                .with_outcome(Outcome::Allowed);
            Some(event.with_text(format_args!("audited by a rule of the policy")))
        }
        AuditEvent::QuotaSet {
            resource,
            before,
            after,
        } => {
            // `subject` is the owner of the quota. The record does not say who changed the quota.
            let limit = |limit| Limit(limit, resource.unit());
            let before = limit(*before);
            let after = limit(*after);
            let event = TrailEvent::new(Kind::System, Verb::SetQuota, resource.name())
                .with_level(Level::Notice)
                .with_text(format_args!("{subject}: changed from {before} to {after}"));
            Some(event)
        }
        AuditEvent::ConsoleLine { .. } => None,
    }
}

struct Limit(Option<u64>, &'static str);

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(limit) => write!(f, "{limit} {}", self.1),
            None => f.write_str("none"),
        }
    }
}

fn times(record: &AuditRecord) -> u64 {
    match record.event {
        AuditEvent::Denied { times, .. }
        | AuditEvent::Forbidden { times, .. }
        | AuditEvent::Used { times, .. } => times,
        _ => 0,
    }
}

impl DeviceCursor {
    /// Copies the records that are new since the last call.
    pub(super) fn copy_records(
        &mut self,
        now: Instant,
        handlers: &DeviceHandlers,
        trail: &mut AuditTrail,
    ) {
        self.close_expired(now, handlers, trail);
        let end = handlers.lost_record_count() + handlers.audit_records().len() as u64;
        if self.next == end {
            return;
        }
        self.missed += handlers.lost_record_count().saturating_sub(self.next);
        let retained = handlers.audit_records().len() as u64;
        let fresh = (end - self.next).min(retained);
        for record in handlers.audit_records().skip((retained - fresh) as usize) {
            let Some(event) = from_device_record(record) else {
                continue;
            };
            trail.seal(now, &event);
            if times(record) > 0 {
                self.watch(record);
            }
        }
        self.next = end;
    }

    /// Closes the records whose merge window has expired, adding an entry for the repeats of each.
    fn close_expired(&mut self, now: Instant, handlers: &DeviceHandlers, trail: &mut AuditTrail) {
        let is_expired = |open: &OpenRecord| now >= open.until;
        while let Some(index) = self.open.iter().position(is_expired) {
            let open = invariant!(some self.open.remove(index), "it was just found");
            if let Some(record) = open.record(handlers)
                && let Some(event) = from_device_record(record)
                && open.uncopied(handlers) > 0
            {
                let uncopied = u32::try_from(open.uncopied(handlers)).unwrap_or(u32::MAX);
                trail.seal(now, &event.with_count(uncopied));
            }
        }
    }

    fn watch(&mut self, record: &AuditRecord) {
        let open = OpenRecord {
            number: record.number,
            until: record.at + DENIAL_MERGE_WINDOW,
            copied: times(record),
        };
        // The list is full only if the handlers have overwritten records. Repeats of this record then go uncounted, and
        // the compliance check reports the missing denials.
        let _ = self.open.push(open);
    }

    /// Returns the number of denials merged into records after those records were copied.
    pub(super) fn uncopied_denials(&self, handlers: &DeviceHandlers) -> u64 {
        let is_denial = |open: &&OpenRecord| {
            let record = open.record(handlers).map(|record| &record.event);
            !matches!(record, Some(AuditEvent::Used { .. }))
        };
        let open = self.open.iter().filter(is_denial);
        open.map(|open| open.uncopied(handlers)).sum()
    }

    pub(crate) const fn missed_count(&self) -> u64 {
        self.missed
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.open.iter().map(|open| open.until).min()
    }
}

impl OpenRecord {
    fn record<'h>(&self, handlers: &'h DeviceHandlers) -> Option<&'h AuditRecord> {
        let index = self.number.checked_sub(handlers.lost_record_count())?;
        handlers.audit_records().nth(index as usize)
    }

    fn uncopied(&self, handlers: &DeviceHandlers) -> u64 {
        let times = self.record(handlers).map_or(0, times);
        times.saturating_sub(self.copied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::{Operation, Resource};
    use rayos_audit::verify;
    use rayos_base::prng::Prng;
    use rayos_base::tenant::Tenant;
    use rayos_base::time::Duration;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    fn tenant(number: usize) -> Tenant {
        Tenant::new(number).expect("there is that tenant")
    }

    #[test]
    fn records_of_devices_are_copied_once_and_every_denial_is_accounted_for() {
        let mut handlers = DeviceHandlers::new();
        let mut trail = AuditTrail::default();
        let mut cursor = DeviceCursor::default();
        let mut random = Prng::new(2);
        let far = Operation::BlockRead {
            sector: 1 << 40,
            sectors: 1,
        };

        let mut denied = 0;
        for step in 0..4000 {
            let now = at(step * 7);
            for _ in 0..random.below(4) {
                let guest = tenant(1 + random.below(7) as usize);
                denied += u64::from(handlers.admit(now, guest, far).is_err());
            }
            if random.one_in(50) {
                handlers.set_quota(now, tenant(2), Resource::BlockReads, Some(step));
            }
            if random.one_in(50) {
                handlers.on_console_line(now, Tenant::KERNEL, "status");
            }

            if random.one_in(3) {
                cursor.copy_records(now, &handlers, &mut trail);
                assert_eq!(
                    trail.operations_denied() + cursor.uncopied_denials(&handlers),
                    denied
                );
            }
            trail.step(now);
        }

        cursor.copy_records(at(100_000), &handlers, &mut trail);
        let entries = || trail.chain().iter().map(|sealed| sealed.entry);
        let times = entries().filter(|entry| entry.outcome == Outcome::Denied);
        assert_eq!(
            times.map(|entry| u64::from(entry.times)).sum::<u64>(),
            denied
        );
        let quotas = entries().filter(|entry| entry.verb == Verb::SetQuota);
        assert!(quotas.count() > 10);
        assert!(entries().all(|entry| entry.verb != Verb::Type));
        assert_eq!(
            (cursor.missed_count(), verify(trail.chain()).is_ok()),
            (0, true)
        );

        let before = trail.counts().operations_denied;
        let head = trail.head();
        cursor.copy_records(at(200_000), &handlers, &mut trail);
        assert_eq!(
            (trail.counts().operations_denied, trail.head()),
            (before, head)
        );
    }

    #[test]
    fn records_overwritten_before_being_copied_are_counted() {
        let mut handlers = DeviceHandlers::new();
        let mut trail = AuditTrail::default();
        let mut cursor = DeviceCursor::default();
        for number in 0..300 {
            handlers.set_quota(at(number), tenant(1), Resource::GpuQueue, Some(number));
        }
        cursor.copy_records(at(300), &handlers, &mut trail);
        assert_eq!((cursor.missed_count(), trail.head().entries), (44, 256));
    }
}

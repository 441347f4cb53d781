//! Copies the records of the device handlers into the trail, each once.
//!
//! The handlers count repeated denials in one record. The trail copies such a record when it appears, and adds another
//! entry for the repeats once the record is closed. Limits: the trail tracks as many open records as the handlers keep.
//! Invariant: entries and open records together account for every denial.

use super::AuditTrail;
use super::entry::{Kind, Level, Outcome, TrailEvent, Verb};
use crate::handlers::limits::DEVICE_AUDIT_MAX;
use crate::handlers::{AuditEvent, AuditRecord, DENIAL_MERGE_WINDOW, DeviceHandlers, QuotaKind};
use core::fmt;
use rayos_base::fixed::Vec;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;

/// How far the records of the device handlers have been copied.
#[derive(Default)]
pub(super) struct DeviceCursor {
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
pub fn from_device_record(record: &AuditRecord) -> Option<TrailEvent> {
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
            let (event, unit) = (denied(resource.name()), resource.unit());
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
            let (before, after) = (limit(*before), limit(*after));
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

impl AuditTrail {
    /// Copies the records that are new since the last call.
    pub fn copy_device_records(&mut self, now: Instant, handlers: &DeviceHandlers) {
        self.close_expired(now, handlers);
        let end = handlers.lost_record_count() + handlers.audit_records().len() as u64;
        if self.devices.next == end {
            return;
        }
        self.devices.missed += handlers
            .lost_record_count()
            .saturating_sub(self.devices.next);
        let retained = handlers.audit_records().len() as u64;
        let fresh = (end - self.devices.next).min(retained);
        for record in handlers.audit_records().skip((retained - fresh) as usize) {
            let Some(event) = from_device_record(record) else {
                continue;
            };
            self.seal(now, &event);
            if times(record) > 0 {
                self.devices.watch(record);
            }
        }
        self.devices.next = end;
    }

    /// Closes the records whose merge window has expired, adding an entry for the repeats of each.
    fn close_expired(&mut self, now: Instant, handlers: &DeviceHandlers) {
        let is_expired = |open: &OpenRecord| now >= open.until;
        while let Some(index) = self.devices.open.iter().position(is_expired) {
            let open = invariant!(some self.devices.open.remove(index), "it was just found");
            if let Some(record) = open.record(handlers)
                && let Some(event) = from_device_record(record)
                && open.uncopied(handlers) > 0
            {
                let uncopied = u32::try_from(open.uncopied(handlers)).unwrap_or(u32::MAX);
                self.seal(now, &event.with_count(uncopied));
            }
        }
    }
}

impl DeviceCursor {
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

    pub(super) const fn missed_count(&self) -> u64 {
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

//! A user's share of the audit trail.
//!
//! A hash chain can lose only its oldest entries, so the trail cannot evict those of a user who floods it. Instead, a
//! user has a share of the recent entries, and beyond it can do nothing that would have to be recorded.
//!
//! Invariant: the commands of readers and operators alone push no entry out of memory before it is `AUDIT_SHARE_WINDOW` old.

use super::Security;
use alloc::vec::Vec;
use rayos_audit::limits::AUDIT_ENTRIES_MAX;
use rayos_audit::{Kind, Level, Outcome, TrailEvent, Verb};
use rayos_base::share::has_share_left;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

/// How long an entry counts towards its user's share. That allows a single user nine entries a second.
pub(super) const AUDIT_SHARE_WINDOW: Duration = Duration::from_secs(600);

impl Security {
    /// Returns whether `subject` may cause another entry. Of a series of refusals, only the first is recorded.
    pub(crate) fn admit_to_trail(&mut self, now: Instant, subject: Subject) -> bool {
        if !self.users.has_quota(subject) {
            return true;
        }
        let user = subject.without_slot();
        let admins = self
            .users
            .subjects()
            .filter(|it| !self.users.has_quota(*it));
        let admins = Vec::from_iter(admins.map(Subject::without_slot));
        let newest_first = || self.audit.chain().iter().rev().map(|it| &it.entry);
        let holders = newest_first()
            .take_while(|it| now.since(it.at) < self.audit_share_window)
            .map(|it| it.subject)
            .filter(|it| matches!(it, Subject::User(_)) && !admins.contains(it));
        if has_share_left(AUDIT_ENTRIES_MAX, holders, &user) {
            return true;
        }
        let latest = newest_first().find(|it| it.subject == user);
        if latest.is_none_or(|it| it.verb != Verb::ShutOut) {
            let event = TrailEvent::new(Kind::Security, Verb::ShutOut, "audit")
                .with_subject(user)
                .with_level(Level::Warning)
                .with_outcome(Outcome::Denied)
                .with_text(format_args!("the user's share of the trail is in use"));
            self.audit.append(now, event);
        }
        false
    }
}

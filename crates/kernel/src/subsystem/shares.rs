//! Who is limited to a share, and whom a share has recently refused.

use super::KernelContext;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::capability::Capability;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::share::{SHARE_WARNING_TIME, refused_share};
use rayos_base::subject::{Subject, UserId};
use rayos_base::time::Instant;

/// The maximum number of refused users that `status` lists.
const REFUSALS_MAX: usize = 16;

/// The latest refusal of a user.
struct ShareRefusal {
    subject: Subject,
    what: Text<64>,
    at: Instant,
}

/// The oldest comes first.
#[derive(Default)]
pub(super) struct ShareRefusals(Vec<ShareRefusal>);

impl KernelContext {
    /// Whether a subject is limited to shares. The kernel, the admins and the users whom they exempt are not.
    pub fn has_quota(&self, subject: Subject) -> bool {
        let standing = self.handlers.grants().standing_capabilities(subject);
        subject != Subject::KERNEL
            && !standing.contains(Capability::Administer)
            && !self
                .user_limits()
                .is_some_and(|it| it.has_unlimited_share(subject))
    }

    /// The user to charge for the space that a command takes. The users of one project are charged as one.
    pub fn charged_user(&self, caller: Subject) -> Option<UserId> {
        let user = caller.user().filter(|_| self.has_quota(caller))?;
        let of_project = self.user_limits().and_then(|it| it.project_account(caller));
        Some(of_project.unwrap_or(user))
    }

    /// Remembers a failed request for `status`, if a share has refused it. The shell reports all commands.
    pub fn on_request_failed(&mut self, subject: Subject, failure: &Failure) {
        let Some(what) = refused_share(&failure.text) else {
            return;
        };
        let refusal = ShareRefusal {
            subject,
            what: Text::truncated(what),
            at: self.now(),
        };
        let refusals = &mut self.share_refusals.0;
        refusals.retain(|it| it.subject != subject);
        if refusals.len() == REFUSALS_MAX {
            refusals.remove(0);
        }
        refusals.push(refusal);
    }

    /// Like `Subsystem::visit_warnings`.
    pub fn visit_share_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        for ShareRefusal { subject, what, at } in &self.share_refusals.0 {
            if self.now().since(*at) < SHARE_WARNING_TIME {
                let text = format_args!("{subject} has no share left of the {what}");
                visit("help user", text);
            }
        }
    }
}

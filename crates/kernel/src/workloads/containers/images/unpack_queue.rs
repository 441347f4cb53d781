//! Decides which images a node unpacks at the same time.
//!
//! Unpacking an image can take minutes, and needs a sandbox. To keep one user from holding up the others, the work is
//! grouped into *shares* (`UnpackShare`): a user's pulls are one share, and the user's container starts are one share
//! for each project. A share normally has one task in the queue at a time. The tasks in the queue run in parallel, and
//! wait for each other only if memory is short.

use crate::subsystem::TaskContext;
use crate::workloads::containers::linux::INIT_MEMORY_BYTES;
use crate::workloads::containers::{Containers, Lookup};
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use rayos_base::subject::UserId;
use rayos_service_spec::project::ProjectName;

/// The free memory that is needed for a share to have a second task in the queue. The second task is admitted only if
/// the share's first task is the only one in the queue.
const SECOND_PLACE_FREE_BYTES: u64 = 4 * INIT_MEMORY_BYTES as u64;

/// Identifies for whom an image is downloaded and unpacked: the pulls of one user, or the container starts of one user
/// in one Compose project.
#[derive(Clone, PartialEq)]
pub(crate) enum UnpackShare {
    Pull(Option<UserId>),
    /// The start of a container, with the owner of its service and its Compose project. The owner alone would not do:
    /// an administrator may own services in many projects. A user of one project could give such a service a huge
    /// image, and so delay the administrator's services in all other projects.
    Start(Option<UserId>, Option<ProjectName>),
    /// The preparation for a failover, with the owner of the image.
    Standby(Option<UserId>),
}

/// A place in the queue. Dropping it leaves the queue.
type Ticket = Rc<UnpackShare>;

/// The tickets of running and waiting tasks, oldest first.
#[derive(Default)]
pub(crate) struct UnpackQueue(Vec<Weak<UnpackShare>>);

impl UnpackQueue {
    fn try_join(&mut self, share: UnpackShare, free_bytes: u64) -> Option<Ticket> {
        self.0.retain(|it| it.strong_count() > 0);
        let has_place = self.tickets().any(|it| *it == share);
        let may_have_second = self.0.len() == 1 && free_bytes >= SECOND_PLACE_FREE_BYTES;
        if has_place && !may_have_second {
            return None;
        }

        let ticket = Rc::new(share);
        self.0.push(Rc::downgrade(&ticket));
        Some(ticket)
    }

    /// Whether the ticket's task may unpack now. The first task always may. Any other task needs enough free memory for
    /// its own sandbox and for those of all tasks ahead of it, because those sandboxes may not have allocated their
    /// memory yet.
    fn may_run(&self, ticket: &Ticket, free_bytes: u64) -> bool {
        let ahead = self.tickets().take_while(|it| !Rc::ptr_eq(it, ticket));
        let ahead_count = ahead.count() as u64;
        ahead_count == 0 || free_bytes >= (ahead_count + 1) * INIT_MEMORY_BYTES as u64
    }

    fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.0.iter().filter_map(Weak::upgrade)
    }
}

impl UnpackShare {
    /// The user whose disk quota the image counts towards.
    pub(crate) const fn user(&self) -> Option<UserId> {
        let (Self::Pull(user) | Self::Start(user, _) | Self::Standby(user)) = self;
        *user
    }

    /// Waits until this share may unpack an image. The turn lasts until the result is dropped.
    pub(crate) async fn wait_for_turn(self, cx: &mut TaskContext) -> Ticket {
        let joined = cx.poll_each_tick(|cx| {
            let free_bytes = cx.memory().free_bytes;
            let queue = &mut cx.get_mut::<Containers>().unpacking;
            queue.try_join(self.clone(), free_bytes)
        });
        let ticket = joined.await;

        cx.poll_each_tick(|cx| {
            let free_bytes = cx.memory().free_bytes;
            let queue = &cx.get::<Containers>().unpacking;
            queue.may_run(&ticket, free_bytes).then_some(())
        })
        .await;
        ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_SANDBOXES: u64 = 2 * INIT_MEMORY_BYTES as u64;

    fn pull(user: &str) -> UnpackShare {
        UnpackShare::Pull(UserId::named(user))
    }

    #[test]
    fn the_pulls_of_a_user_keep_no_other_pull_and_no_start_waiting() {
        for other in [
            pull("other"),
            UnpackShare::Start(UserId::named("greedy"), None),
        ] {
            let mut queue = UnpackQueue::default();
            let attempts = (0..9).filter_map(|_| queue.try_join(pull("greedy"), u64::MAX));
            let greedy = Vec::from_iter(attempts);
            assert_eq!(greedy.len(), 2);

            let ticket = queue.try_join(other, u64::MAX).unwrap();
            assert!(queue.may_run(&ticket, u64::MAX));
        }
    }

    #[test]
    fn the_starts_of_a_project_keep_no_other_start_of_their_owner_waiting() {
        let start = |project| UnpackShare::Start(None, ProjectName::parse(project));
        let mut queue = UnpackQueue::default();
        let _slow = [(); 2].map(|()| queue.try_join(start("shop"), u64::MAX));
        assert!(queue.try_join(start("shop"), u64::MAX).is_none());
        assert!(queue.try_join(start("blog"), u64::MAX).is_some());
    }

    #[test]
    fn users_take_turns_if_memory_is_short() {
        let mut queue = UnpackQueue::default();
        let first = queue.try_join(pull("greedy"), 0).unwrap();
        assert!(queue.may_run(&first, 0));
        assert!(queue.try_join(pull("greedy"), TWO_SANDBOXES).is_none());
        let other = queue.try_join(pull("other"), 0).unwrap();
        assert!(!queue.may_run(&other, TWO_SANDBOXES - 1));
        assert!(queue.may_run(&other, TWO_SANDBOXES));

        drop(first);
        let second = queue.try_join(pull("greedy"), 0).unwrap();
        assert!(queue.may_run(&other, 0));
        assert!(!queue.may_run(&second, 0));
    }
}

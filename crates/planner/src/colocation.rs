//! Services that run on one node, because they share a pod or a volume.
//!
//! A template names only its own pod and volumes, so it keeps its revision when others join or leave.

use super::state::{Plan, Requirements, Rollout};
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SharedResource<'a> {
    Pod(&'a str),
    Volume(&'a str),
}

fn shared_resources(needs: &Requirements) -> impl Iterator<Item = SharedResource<'_>> {
    let volumes = needs.volumes.iter().map(|it| SharedResource::Volume(it));
    volumes.chain(needs.pod.as_deref().map(SharedResource::Pod))
}

pub(crate) struct ColocationGroup<'a>(SortedSet<SharedResource<'a>>);

impl<'a> ColocationGroup<'a> {
    /// The group is transitive. Stopped services and completed jobs count, so that nothing moves when they run again.
    pub(crate) fn of(plan: &'a Plan, needs: &'a Requirements) -> Self {
        Self::among(plan, needs, |_| true)
    }

    /// Like `of`, but other services count only with the replicas that they have.
    pub(crate) fn among(
        plan: &'a Plan,
        needs: &'a Requirements,
        counts: impl Fn(&Rollout) -> bool,
    ) -> Self {
        Self::search(plan, &[needs], &|name, it| {
            counts(it) && !plan.is_dormant(name)
        })
    }

    /// Otherwise a retained service counts only while it is to run, because many are never started again.
    pub(crate) fn with_dormant(plan: &'a Plan, needs: &[&'a Requirements]) -> Self {
        Self::search(plan, needs, &|_, _| true)
    }

    fn search(
        plan: &'a Plan,
        needs: &[&'a Requirements],
        counts: &dyn Fn(&str, &Rollout) -> bool,
    ) -> Self {
        let mut found = SortedSet::new();
        let mut pending = Vec::from_iter(needs.iter().copied().flat_map(shared_resources));
        if pending.is_empty() {
            return Self(found);
        }
        let rollouts = plan.rollouts.iter().filter(|(name, it)| counts(name, it));
        let targets = rollouts.map(|(_, it)| &it.target.needs);
        let mut edges = SortedMap::<_, Vec<_>>::new();
        for other in targets.chain(plan.replicas.iter().map(|it| &it.needs)) {
            for (one, next) in shared_resources(other).zip(shared_resources(other).skip(1)) {
                edges.entry(one).or_default().push(next);
                edges.entry(next).or_default().push(one);
            }
        }
        while let Some(resource) = pending.pop() {
            if found.insert(resource)
                && let Some(neighbours) = edges.get(&resource)
            {
                pending.extend_from_slice(neighbours);
            }
        }
        Self(found)
    }

    pub(crate) fn contains(&self, needs: &Requirements) -> bool {
        shared_resources(needs).any(|it| self.0.contains(&it))
    }
}

//! The table of contexts; a context keeps its index while it exists.

use crate::context::{ContextId, SecurityContext};
use crate::limits::POLICY_CONTEXTS_MAX;
use alloc::vec::Vec;
use rayos_base::fixed::Full;

pub(crate) struct Contexts {
    /// Freed slots are `None` until they are reused.
    slots: Vec<Option<SecurityContext>>,
}

impl Contexts {
    pub(crate) fn new() -> Self {
        Self {
            slots: Vec::with_capacity(POLICY_CONTEXTS_MAX),
        }
    }

    pub(crate) fn slots(&self) -> &[Option<SecurityContext>] {
        &self.slots
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ContextId, &SecurityContext)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, context)| Some((ContextId::at(index), context.as_ref()?)))
    }

    pub(crate) fn get(&self, id: ContextId) -> Option<&SecurityContext> {
        self.slots.get(id.index())?.as_ref()
    }

    pub(crate) fn find(&self, name: &str) -> Option<ContextId> {
        let mut all = self.iter();
        all.find(|(_, context)| context.name == *name)
            .map(|(id, _)| id)
    }

    pub(crate) fn add(&mut self, context: SecurityContext) -> Result<ContextId, Full> {
        let free = self.slots.iter().position(Option::is_none);
        let index = free.unwrap_or(self.slots.len());
        if index == POLICY_CONTEXTS_MAX {
            return Err(Full);
        }
        if index == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[index] = Some(context);
        Ok(ContextId::at(index))
    }

    pub(crate) fn remove(&mut self, id: ContextId) -> Option<SecurityContext> {
        self.slots.get_mut(id.index())?.take()
    }
}

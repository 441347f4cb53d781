//! Lets a migration read and write the state of a wasmi instance.

use rayos_wasi::transit::InstanceState;
use wasmi::{AsContextMut, Instance, Val};

/// A wasmi instance, and the wasmi `Store` that holds the instance's memory and globals.
pub(crate) struct WasmiState<Store> {
    pub instance: Instance,
    pub store: Store,
}

impl<Store: AsContextMut> InstanceState for WasmiState<Store> {
    fn memory(&mut self) -> Option<&mut [u8]> {
        let memory = self.instance.get_memory(&self.store, "memory")?;
        Some(memory.data_mut(self.store.as_context_mut()))
    }

    fn grow(&mut self, pages: u64) -> Option<()> {
        let memory = self.instance.get_memory(&self.store, "memory")?;
        memory.grow(&mut self.store, pages).ok().map(drop)
    }

    fn global(&mut self, name: &str, new: Option<u64>) -> Option<u64> {
        let global = self.instance.get_global(&self.store, name)?;
        let (old, new) = match global.get(&self.store) {
            Val::I32(old) => (old as u64, new.map(|it| Val::I32(it as i32))),
            Val::I64(old) => (old as u64, new.map(|it| Val::I64(it as i64))),
            Val::F32(old) => (
                old.to_bits().into(),
                new.map(|it| f32::from_bits(it as u32).into()),
            ),
            Val::F64(old) => (old.to_bits(), new.map(|it| f64::from_bits(it).into())),
            _ => return None,
        };
        if let Some(new) = new {
            global.set(&mut self.store, new).ok()?;
        }
        Some(old)
    }
}

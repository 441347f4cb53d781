//! Clients of the store are kept apart from the kernel's state.

mod nodes;
mod state;

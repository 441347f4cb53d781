//! How a subsystem reaches the others, checked by the compiler.
//!
//! A running subsystem is taken out of its slot, so looking it up would panic. A subsystem therefore uses only those
//! that precede it in the registry.

use super::Subsystem;

/// A subsystem's position in the registry, which implements this trait.
pub trait Registered: Subsystem {
    const INDEX: usize;
}

/// Declares the subsystems that a module and its children may look up: `uses!(Updates: Storage, Network)`.
///
/// This defines the private trait `Lookup`, which gives `KernelContext` the methods `get`, `get_mut` and `with` for
/// these types and no others. Those after the colon must precede the first one in the registry.
macro_rules! uses {
    ($own:ty $(: $($used:ty),+ $(,)?)?) => {
        #[diagnostic::on_unimplemented(message = "`{Self}` is missing in this subsystem's `uses!`")]
        trait Used: $crate::subsystem::Registered {}

        impl Used for $own {}
        $($(
            impl Used for $used {}

            const _: () = {
                use $crate::subsystem::Registered;
                assert!(
                    <$used as Registered>::INDEX < <$own as Registered>::INDEX,
                    concat!(stringify!($used), " must precede ", stringify!($own), " in the registry"),
                );
            };
        )+)?

        $crate::subsystem::define_lookup!(Used);
    };
}
pub(crate) use uses;

/// Defines the trait `Lookup` for the subsystems that implement `$bound`.
macro_rules! define_lookup {
    ($visibility:vis $bound:ident) => {
        /// Finds subsystems by their types.
        #[allow(dead_code, reason = "few subsystems need all three methods")]
        $visibility trait Lookup {
            fn get<S: $bound>(&self) -> &S;

            fn get_mut<S: $bound>(&mut self) -> &mut S;

            /// Runs `work` with mutable access to both a subsystem and the rest of the context.
            fn with<S: $bound, R>(&mut self, work: impl FnOnce(&mut S, &mut Self) -> R) -> R;
        }

        impl Lookup for $crate::subsystem::KernelContext {
            fn get<S: $bound>(&self) -> &S {
                self.get_undeclared()
            }

            fn get_mut<S: $bound>(&mut self) -> &mut S {
                self.get_undeclared_mut()
            }

            fn with<S: $bound, R>(&mut self, work: impl FnOnce(&mut S, &mut Self) -> R) -> R {
                self.with_undeclared(work)
            }
        }
    };
}
pub(crate) use define_lookup;

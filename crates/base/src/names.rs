//! Macros that map enum variants to the names that users see.

/// Builds the array of names for a constant array whose items have a `const fn name`.
#[macro_export]
macro_rules! names {
    ($all:expr) => {{
        let mut names = [""; $all.len()];
        let mut index = 0;
        while index < names.len() {
            names[index] = $all[index].name();
            index += 1;
        }
        names
    }};
}

/// Defines a fieldless enum whose variants have names, with `ALL`, `NAMES`, `name`, `parse` and `Display`.
///
/// ```
/// rayos_base::named_enum! {
///     #[derive(Clone, Copy, PartialEq, Debug)]
///     enum Duplex {
///         Half => "half",
///         Full => "full",
///     }
/// }
/// assert_eq!(Duplex::parse("full"), Some(Duplex::Full));
/// assert_eq!(Duplex::NAMES, ["half", "full"]);
/// ```
#[macro_export]
macro_rules! named_enum {
    ($(#[$meta:meta])* $vis:vis enum $type:ident {
        $( $(#[$variant_meta:meta])* $variant:ident $(= $value:expr)? => $name:literal, )+
    }) => {
        $(#[$meta])*
        $vis enum $type { $( $(#[$variant_meta])* $variant $(= $value)?, )+ }

        impl $type {
            /// The variants in declaration order.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];
            /// The names of the variants in declaration order.
            pub const NAMES: [&'static str; Self::ALL.len()] = [$($name),+];

            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            #[inline]
            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|it| it.name() == name)
            }
        }

        impl core::fmt::Display for $type {
            #[inline]
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.pad(self.name())
            }
        }
    };
}

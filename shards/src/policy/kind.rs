//! A macro for the enums that list the policies. Each policy has one name, which the configuration and the benchmarks
//! use, and which is declared together with its variant.

/// Declares an enum whose variants have names. They are listed in declaration order.
macro_rules! named_kinds {
    (
        $(#[$meta:meta])*
        pub enum $kinds:ident { $($(#[$doc:meta])* $kind:ident = $name:literal,)* }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $kinds { $($(#[$doc])* $kind,)* }

        impl $kinds {
            pub const ALL: &'static [$kinds] = &[$($kinds::$kind),*];
            /// The names, in the order of [`Self::ALL`].
            pub const NAMES: &'static [&'static str] = &[$($name),*];

            /// The name in the configuration.
            pub const fn name(self) -> &'static str {
                match self { $($kinds::$kind => $name),* }
            }

            /// Looks a policy up by its name.
            pub fn named(name: &str) -> Option<$kinds> {
                $kinds::ALL.iter().copied().find(|kind| kind.name() == name)
            }
        }

        impl std::fmt::Display for $kinds {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str(self.name())
            }
        }
    };
}

pub(crate) use named_kinds;

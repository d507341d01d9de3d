//! Every setting, declared once. From each entry of a `section!`, the macro makes the row that drives the file, the
//! environment, the flags and the reference; a constant such as `cache::data_bytes`, by which rules refer to the
//! setting; and a field with the code that reads it.
//!
//! An entry is `name: Type = key(kind, default, help);`.
//! - `name | name_file` adds a key that names a file with the value.
//! - Without `: Type`, the setting has no field. Computed fields and rules read it by its constant, and the compiler
//!   warns if nothing does.

use nilas_base::MIB;

use crate::key::{Key, key};
use crate::kind::Kind;

/// Declares a section, in one of three forms:
/// - `struct Config from section(settings, ..) { entries }` defines a struct, and the function `section` that reads it.
/// - `section(settings, ..) -> Settings { entries }` reads the fields of a struct that a lower crate defines.
/// - `section { entries }` makes only the rows and constants.
///
/// The function's first parameter is a `Settings` or an `Item`. A `computed` block gives the struct's other fields.
macro_rules! section {
    (
        $(#[$attribute:meta])*
        struct $config:ident from $section:ident $parameters:tt {
            $($name:ident $(| $file:ident)? $(: $type:ty)? = $key:expr;)*
        }
        $(computed { $($(#[$doc:meta])* $field:ident: $field_type:ty = $value:expr;)* })?
    ) => {
        $(#[$attribute])*
        pub struct $config {
            $($(pub $name: $type,)?)*
            $($($(#[$doc])* pub $field: $field_type,)*)?
        }

        section! {
            $section $parameters -> $config { $($name $(| $file)? $(: $type)? = $key;)* }
            $(computed { $($field = $value;)* })?
        }
    };
    (
        $section:ident($source:ident: $source_type:ty $(, $parameter:ident: $parameter_type:ty)*) -> $config:ident {
            $($name:ident $(| $file:ident)? $(: $type:ty)? = $key:expr;)*
        }
        $(computed { $($field:ident = $value:expr;)* })?
    ) => {
        pub(crate) fn $section($source: $source_type $(, $parameter: $parameter_type)*) -> $config {
            $config {
                $($($name: $source.read::<$type>($section::$name),)?)*
                $($($field: $value,)*)?
            }
        }

        section! { $section { $($name $(| $file)? = $key;)* } }
    };
    ($(#[$attribute:meta])* $section:ident { $($name:ident $(| $file:ident)? = $key:expr;)* }) => {
        $(#[$attribute])*
        #[allow(non_upper_case_globals)]
        pub(crate) mod $section {
            use super::*;
            use crate::key::{Key, KeyIndex};

            const SECTION: &str = stringify!($section);

            pub(crate) const ROWS: &[Key] = &[$(
                $key.named(SECTION, stringify!($name)),
                $($key.value_file().named(SECTION, stringify!($file)),)?
            )*];

            /// Numbers the rows.
            #[allow(non_camel_case_types, dead_code, clippy::enum_variant_names)]
            enum Row { $($name, $($file,)?)* }

            $(pub(crate) const $name: KeyIndex =
                KeyIndex { section: crate::table::Section::$section as u8, row: Row::$name as u8 };)*
        }
    };
}

macro_rules! order {
    ($($section:ident)*) => {
        /// Numbers the sections.
        #[allow(non_camel_case_types)]
        enum Section { $($section),* }

        /// The rows of each section, in the order in which they are shown.
        pub(crate) static SECTIONS: &[&[Key]] = &[$($section::ROWS),*];
    };
}

mod catalogs;
mod clients;
mod durable;
mod lakehouse;
mod listeners;
mod origins;
mod stores;
mod telemetry;

pub(crate) use catalogs::*;
pub(crate) use clients::*;
pub use durable::*;
pub use lakehouse::*;
pub use listeners::*;
pub(crate) use origins::*;
pub use stores::*;
pub use telemetry::*;

order! {
    server tls origin buckets bucket_group credentials catalog auth cache tables heat warm share disk cluster
    write_back limits prices monitoring access_log tracing log wal block query search platform
}

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;
/// A budget in bytes: what a machine can have.
const BUDGET: Kind = Kind::Size { min: MIB, max: 1 << 50 };
/// A time that must pass before something is given up.
const TIMEOUT: Kind = Kind::Duration { min_ns: SECOND / 100, max_ns: DAY };

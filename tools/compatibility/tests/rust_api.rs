//! Programs written against a release still compile. Each recording imports every public path of its release, calls every
//! function, builds every struct and matches every enum. An error here is a break: undo it, and leave the recording as it is.
#![allow(
    warnings,
    let_underscore_lock,
    clippy::all,
    reason = "the recordings are generated, and never run"
)]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

fn any<T>() -> T {
    unreachable!("the recordings are only compiled")
}

macro_rules! compiles {
    ($($code:tt)*) => {
        const _: () = {
            async fn check() { $($code)* }
        };
    };
}

macro_rules! implements {
    ($type:ty: $($traits:tt)*) => {{
        fn check<Checked: $($traits)*>() {}
        check::<$type>();
    }};
}

mod release_0_1_0 {
    use super::*;
    include!("../../end_to_end/released/0.1.0/rust_api.txt");
}

mod release_28b3ed13 {
    use super::*;
    include!("../../end_to_end/released/28b3ed13/rust_api.txt");
}

mod release_fbc96630 {
    use super::*;
    include!("../../end_to_end/released/fbc96630/rust_api.txt");
}

mod release_f44778d4 {
    use super::*;
    include!("../../end_to_end/released/f44778d4/rust_api.txt");
}

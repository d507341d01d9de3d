//! Compiles the init process of sandboxes, which `sandbox/init.rs` embeds.
//! It is linked without a C library, so it runs in any image and the build needs no static one.

use std::path::PathBuf;

const SOURCE: &str = "src/sandbox/init.c";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let output = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it")).join("init");
    let mut command = cc::Build::new().inherit_rustflags(false).get_compiler().to_command();
    // These follow CFLAGS, and turn off whatever needs a runtime.
    command.args([
        "-Os",
        "-ffreestanding",
        "-fno-stack-protector",
        "-fno-sanitize=all",
        "-fno-lto",
    ]);
    command.args(["-static", "-nostdlib", "-s", SOURCE, "-o"]).arg(output);
    assert!(command.status().is_ok_and(|status| status.success()), "{command:?} failed");
}

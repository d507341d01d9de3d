//! Records the commit, the profile and the features for the versions of the three servers.
//! Only release builds ask git, so that a commit never invalidates a development build. `BUILD_COMMIT` overrides it.

use std::env;
use std::path::Path;
use std::process::Command;

/// What the program is built from, relative to its package; a change in these marks the commit as dirty.
const SOURCES: &[&str] = &[
    "src",
    "Cargo.toml",
    "migrations",
    // Only the node finds these beside its package.
    "../block",
    "../cache",
    "../durable",
    "../tables",
    "../wal",
    "../write_back",
    // Only the lakehouse's servers find these.
    "../catalog",
    "../http",
    "../launcher",
    "../search",
    // Shared by all three.
    "../../sdk",
    "../../base/src",
    "../../ec/src",
    "../../engine/catalog_client",
    "../../engine/config",
    "../../engine/dashboard",
    "../../engine/origin",
    "../../engine/service",
    "../../iceberg/src",
    "../../net/src",
    "../../shards/src",
    "../../Cargo.toml",
    "../../Cargo.lock",
];

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let profile = variable("PROFILE").expect("cargo sets it");
    let commit = variable("BUILD_COMMIT").or_else(|| (profile == "release").then(head)?);
    let commit = commit.as_deref().unwrap_or("unknown");
    // Cargo calls every profile that inherits from `release` by that name. OUT_DIR is PROFILE/build/PACKAGE/out.
    let output = variable("OUT_DIR").unwrap_or_default();
    let folder = Path::new(&output).ancestors().nth(3);
    let is_profiling = folder.is_some_and(|it| it.ends_with("profiling"));
    let profile = if is_profiling { "profiling" } else { &profile };
    let optional = variable("CARGO_CFG_FEATURE").map(|it| format!(",{it}")).unwrap_or_default();
    let features = format!("io_uring,epoll,tls,s3,azure,gcs{optional}");
    println!("cargo::rustc-env=BUILD_DETAILS=commit {commit}; {profile}; features {features}");
}

fn head() -> Option<String> {
    // An unpacked archive may lie inside an unrelated repository.
    Path::new("../../.git").exists().then_some(())?;
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let references = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
    let watched = references.iter().flatten().map(String::as_str).chain(SOURCES.iter().copied());
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    let changes = git(&[&["status", "--porcelain", "--"][..], SOURCES].concat())?;
    Some(if changes.is_empty() { commit } else { format!("{commit}-dirty") })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--no-optional-locks").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

//! `nilas-server`, on the same files that its rivals serve: a local-directory origin where every
//! object is warm before a figure is taken, an origin that speaks S3 where none is.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Launch, ORIGIN_REQUESTS, Server, free_address, server_folder};
use crate::error::{Doing, Error, Result};
use crate::request::{Access, Credential};

/// The profile of `cargo perf`, and its folder in `target/`.
pub(crate) const PROFILING: &str = "profiling";

/// What the node is to be.
#[derive(Clone, Debug)]
pub(crate) struct NodePlan {
    /// The program; built from this checkout when there is none.
    pub binary: Option<PathBuf>,
    /// What it stands before.
    pub origin: NodeOrigin,
    /// The cores it may use.
    pub cores: Vec<usize>,
    /// Shards.
    pub shards: usize,
    /// `auto`, `io_uring` or `epoll`.
    pub ring: String,
    /// Memory for data, such as `1GiB`.
    pub data_bytes: String,
    /// Further flags.
    pub flags: Vec<String>,
    /// Further sections of its configuration.
    pub config: String,
}

/// The node's origin.
#[derive(Clone, Debug)]
pub(crate) enum NodeOrigin {
    /// A folder whose folders are buckets.
    Folder(PathBuf),
    /// What speaks S3 there; it may ignore the signatures.
    S3(SocketAddr),
}

/// Starts the node by `plan`, and waits until it is ready.
pub(crate) fn start_node(plan: &NodePlan) -> Result<Server> {
    start_node_at(plan, free_address()?, Credential::for_measurement(), false)
}

/// The same at `address`, for clients that have `credential`.
pub(crate) fn start_node_at(
    plan: &NodePlan,
    address: SocketAddr,
    credential: Credential,
    is_tls: bool,
) -> Result<Server> {
    let mut plan = plan.clone();
    if is_tls {
        plan.flags.extend(crate::tls::node_flags());
    }
    let mut node = launch_node_at(&plan, address, credential)?;
    node.wait_for_metric(ORIGIN_REQUESTS)?;
    node.tls = is_tls.then(crate::tls::TlsPeer::of_node).transpose()?;
    Ok(node)
}

/// Starts it, and waits only until it listens.
pub(crate) fn launch_node(plan: &NodePlan) -> Result<Server> {
    launch_node_at(plan, free_address()?, Credential::for_measurement())
}

fn launch_node_at(plan: &NodePlan, address: SocketAddr, credential: Credential) -> Result<Server> {
    let binary = match &plan.binary {
        Some(binary) => binary.clone(),
        None => build_node()?,
    };
    let version = node_version(&binary)?;
    let folder = server_folder()?;
    let mut admin = address;
    while admin == address {
        admin = free_address()?;
    }
    let config = folder.path().join("nilas.toml");
    let text = node_config(plan, address, admin, &credential);
    // It has the secret key.
    let file = File::options().write(true).create_new(true).mode(0o600).open(&config);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .doing("writing the node's configuration")?;
    let mut command = Command::new(binary);
    // No variable of this terminal may configure what is measured.
    command.env_clear().arg("--config").arg(&config).args(&plan.flags);
    let access = Access::Signed(credential);
    let admin = Some(admin);
    let launch = Launch { name: "nilas", version, address, access, admin, command, folder };
    Server::launch(launch, &plan.cores)
}

/// Starts the same node with TLS, under another name.
pub(crate) fn start_tls_node(plan: &NodePlan, name: &'static str) -> Result<Server> {
    Ok(start_node_at(plan, free_address()?, Credential::for_measurement(), true)?.named(name))
}

fn node_config(
    plan: &NodePlan,
    address: SocketAddr,
    admin: SocketAddr,
    credential: &Credential,
) -> String {
    let NodePlan { ring, shards, data_bytes, config, .. } = plan;
    let origin = origin_config(&plan.origin);
    let Credential { access_key, secret_key, .. } = credential;
    format!(
        "[server]
listen = \"{address}\"
admin = \"{admin}\"
shards = {shards}
ring = \"{ring}\"

[origin]
{origin}
[[credentials]]
access_key = \"{access_key}\"
secret_key = \"{secret_key}\"

[cache]
mutable_ttl = \"1h\"
data_bytes = \"{data_bytes}\"
{config}"
    )
}

fn origin_config(origin: &NodeOrigin) -> String {
    let Credential { access_key, secret_key, .. } = Credential::for_measurement();
    match origin {
        NodeOrigin::Folder(root) => {
            format!("kind = \"local\"\npath = \"{}\"\n", root.display())
        }
        NodeOrigin::S3(address) => format!(
            "kind = \"s3\"
endpoint = \"http://{address}\"
access_key = \"{access_key}\"
secret_key = \"{secret_key}\"
"
        ),
    }
}

/// Builds the node, and returns its path.
pub(crate) fn build_node() -> Result<PathBuf> {
    build_with_cache("nilas-server")
}

/// Builds a program that contains the cache. The harness contains it too, so under `cargo perf` the program gets the
/// harness's profile and features, and the cache is compiled once. Any other build of the harness measures a release build.
pub(crate) fn build_with_cache(binary: &str) -> Result<PathBuf> {
    let profile = if is_profiling_build() { PROFILING } else { "release" };
    run_cargo(profile, "--workspace", binary)
}

/// Builds a package's binary with `profile`, and returns its path.
pub(crate) fn build(profile: &str, package: &str, binary: &str) -> Result<PathBuf> {
    run_cargo(profile, &format!("--package={package}"), binary)
}

/// Whether this program was built by `cargo perf`.
pub(crate) fn is_profiling_build() -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    program.parent().is_some_and(|folder| folder.ends_with(PROFILING))
}

fn run_cargo(profile: &str, packages: &str, binary: &str) -> Result<PathBuf> {
    let status = nilas_base::source_tree::cargo()
        .args(["build", "--profile", profile, packages, "--bin", binary])
        .status()
        .doing(format!("building {binary}"))?;
    if !status.success() {
        return Err(failed(&format!("the build of {binary} failed")));
    }
    let program = std::env::current_exe().doing("finding this program")?;
    let target = program.parent().and_then(Path::parent);
    Ok(target.ok_or_else(|| failed("no build folder"))?.join(profile).join(binary))
}

fn node_version(binary: &Path) -> Result<String> {
    let output = Command::new(binary)
        .arg("--version")
        .output()
        .map_err(|error| failed(&format!("cannot be run ({error})")))?;
    let said = String::from_utf8_lossy(&output.stdout);
    Ok(said
        .lines()
        .next()
        .and_then(|line| line.split_once(' '))
        .map_or("unknown", |it| it.1)
        .to_owned())
}

fn failed(cause: &str) -> Error {
    Error::Server { server: "nilas".to_owned(), cause: cause.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(origin: NodeOrigin) -> String {
        let plan = NodePlan {
            binary: None,
            origin,
            cores: vec![0, 1],
            shards: 2,
            ring: "io_uring".to_owned(),
            data_bytes: "3GiB".to_owned(),
            flags: Vec::new(),
            config: String::new(),
        };
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        node_config(&plan, address(9000), address(9001), &Credential::for_measurement())
    }

    #[test]
    fn the_node_is_told_its_plan() {
        let config = config(NodeOrigin::Folder("/files".into()));
        assert!(config.contains("listen = \"127.0.0.1:9000\"\nadmin = \"127.0.0.1:9001\"\n"));
        assert!(config.contains("shards = 2\nring = \"io_uring\"\n"));
        assert!(config.contains("kind = \"local\"\npath = \"/files\"\n\n[[credentials]]\n"));
        assert!(config.contains("data_bytes = \"3GiB\"\n"));
    }

    #[test]
    fn an_origin_that_speaks_s3_is_named_by_its_address() {
        let config = config(NodeOrigin::S3(SocketAddr::from(([127, 0, 0, 1], 80))));
        assert!(config.contains("kind = \"s3\"\nendpoint = \"http://127.0.0.1:80\"\n"));
    }
}

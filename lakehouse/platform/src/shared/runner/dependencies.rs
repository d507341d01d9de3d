//! Installs `requirements.txt` and `package.json`. Packages run their own code while they install, so that happens in
//! a sandbox which reaches package servers, but has neither the lake's ports, credentials nor the deployment's secrets.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nilas_launcher::sandbox::{Mount, Spec};
use serde_json::Value;

use super::cache::{CODE, INSIDE, PACKAGES};
use super::{Program, installer_ports};
use crate::shared::harness::{self, Assignment, Failure};
use crate::shared::logs::Kind;
use crate::shared::record::Record;

/// An installation gets the deployment's own limits where those are higher.
const INSTALL_TIME: Duration = Duration::from_secs(15 * 60);
const INSTALL_MEMORY_BYTES: u64 = 2 << 30;
const INSTALL_CPU: f64 = 2.0;
/// The platform's variables that installers get, by the start of their names in upper case.
const PASSED_PREFIXES: [&str; 5] = ["PIP_", "NPM_CONFIG_", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];
/// Those that name a file of certificates, which the sandbox then needs too.
const CERTIFICATE_VARIABLES: [&str; 4] =
    ["PIP_CERT", "NPM_CONFIG_CAFILE", "SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"];
const PORTS_HINT: &str =
    " (if it could not connect to a port other than 80 and 443, add that server to grants.hosts)";

pub(super) struct Installer {
    file: &'static str,
    /// Its name on the `PATH`.
    pub(super) program: &'static str,
    arguments: String,
}

/// Installs what the code in the new cache entry `root` asks for.
pub(super) async fn install(program: &Program<'_>, root: &Path) -> Result<(), Failure> {
    let runner = &program.context.runner;
    for installer in installers(&root.join(CODE)) {
        let path = match installer.program {
            "npm" => runner.runtimes().await.npm()?,
            _ => runner.runtimes().await.python()?.into(),
        };
        let mount = Mount::writable(root, INSIDE);
        let directory = program.launcher().await?.path_of(&mount).join(CODE);
        let mut spec = Spec::default();
        spec.mounts.push(mount);
        runner.add_system(&mut spec).await;
        let (platform, record) = (&program.context.platform, &program.deployed.record);
        installer_ports::confine(platform, record, &root.join(CODE), &mut spec);
        let assignment = Assignment { program: path, directory, ..Assignment::default() };
        installer.run(program, spec, assignment).await?;
    }
    Ok(())
}

/// Those that the files in `code` ask for.
pub(super) fn installers(code: &Path) -> Vec<Installer> {
    let mut installers = Vec::new();
    let file = "requirements.txt";
    if code.join(file).is_file() {
        // pip would report conflicts with the machine's own packages as errors.
        let arguments = format!(
            "-m pip install --no-input --no-cache-dir --disable-pip-version-check \
             --no-warn-conflicts --progress-bar off --target ../{PACKAGES} -r {file}"
        );
        installers.push(Installer { file, program: "python3", arguments });
    }
    let file = "package.json";
    if fs::read(code.join(file)).is_ok_and(|manifest| needs_npm(&manifest)) {
        let verb = if code.join("package-lock.json").is_file() { "ci" } else { "install" };
        let arguments = format!("{verb} --omit=dev --no-audit --no-fund --no-update-notifier");
        installers.push(Installer { file, program: "npm", arguments });
    }
    installers
}

/// Many manifests only set `"type": "module"`. One that is not plain JSON is left for npm to judge.
fn needs_npm(manifest: &[u8]) -> bool {
    let Ok(manifest) = serde_json::from_slice::<Value>(manifest) else { return true };
    let sections = ["dependencies", "optionalDependencies", "peerDependencies", "workspaces"];
    sections.iter().any(|section| manifest.get(section).is_some())
}

impl Installer {
    /// `spec` has the code and the network, and `assignment` the paths.
    pub(super) async fn run(
        &self,
        program: &Program<'_>,
        mut spec: Spec,
        assignment: Assignment,
    ) -> Result<(), Failure> {
        let (file, record) = (self.file, &program.deployed.record);
        program.log.write(Kind::Log, format!("installing {file}")).await;
        spec.memory_bytes = record.memory_bytes.max(INSTALL_MEMORY_BYTES);
        spec.cpu = record.cpu.max(INSTALL_CPU);
        let environment = passed_variables(&mut spec);
        let assignment = Assignment {
            version: harness::VERSION,
            arguments: self.arguments.split(' ').map(str::to_owned).collect(),
            secrets: environment.values().filter_map(|url| user_and_password(url)).collect(),
            environment,
            ..assignment
        };
        let hint = if spec.open_ports.is_empty() { "" } else { PORTS_HINT };
        let result = program.supervise(spec, &assignment, time_max(record)).await.map(drop);
        result.map_err(|it| {
            Failure::retryable(format!("installing {file} failed: {}{hint}", it.message))
        })
    }
}

/// How long one installer may take.
pub(super) fn time_max(record: &Record) -> Duration {
    record.timeout().max(INSTALL_TIME)
}

pub(super) fn passed_variables(spec: &mut Spec) -> BTreeMap<String, String> {
    // A rootless sandbox looks like root to pip. Unlike the flag, the variable suits old versions too.
    let mut passed = BTreeMap::from([("PIP_ROOT_USER_ACTION".to_owned(), "ignore".to_owned())]);
    for (name, value) in std::env::vars_os() {
        let (Ok(name), Ok(value)) = (name.into_string(), value.into_string()) else { continue };
        let upper = name.to_ascii_uppercase();
        if CERTIFICATE_VARIABLES.contains(&&*upper) {
            passed.extend(super::access::share_file(spec, &value).map(|path| (name, path)));
        } else if PASSED_PREFIXES.iter().any(|prefix| upper.starts_with(prefix)) {
            passed.insert(name, value);
        }
    }
    passed
}

fn user_and_password(url: &str) -> Option<String> {
    Some(url.split_once("://")?.1.split_once('@')?.0.to_owned())
}

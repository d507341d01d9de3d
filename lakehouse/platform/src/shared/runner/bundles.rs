//! The code cache for Pods. An entry is a folder in the bucket with one version of a deployment, as a [`Bundle`].
//!
//! Each installer runs once, in a Pod of its own that reads one bundle and writes the next. So a run neither waits for
//! a package index nor needs access to one. A Pod's credentials cover only that folder.
//!
//! Packages that depend only on their [`Manifests`] have an entry of their own, which later versions use too.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::TryStreamExt;
use jiff::Timestamp;
use nilas_launcher::kubernetes::{Options, Role, START_TIME_MAX};
use nilas_launcher::{Spec, Usage};
use nilas_service::access::{Mode, PrefixGrant};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::cache::{self, CODE, INSIDE, LAYOUT_VERSION, SDK_DIGEST};
use super::dependencies::{self, Installer};
use super::manifests::Manifests;
use super::{Program, access, runtimes};
use crate::shared::harness::{Assignment, Failure};
use crate::shared::platform::Platform;
use crate::shared::pods::{self, Bundle};
use crate::shared::record::Placement;

/// How long a Pod has credentials to download its bundle, after the longest start.
const DOWNLOAD_TIME_MAX: Duration = Duration::from_secs(600);
const FOLDER: &str = "_nilas/bundles";

/// Makes a Pod start with the program's code in [`INSIDE`], and builds the entries that are missing.
pub(super) async fn add_to(program: &Program<'_>, spec: &mut Spec) -> Result<(), Failure> {
    let name = code_entry(&program.context.platform, &program.deployed.code);
    let mut bundle = find(program, &name).await?;
    if bundle.is_none() {
        let _lock = program.context.runner.bundles.acquire(&name, 1).await;
        if find(program, &name).await?.is_none() {
            build(program, &name, &spec.pod).await?;
        }
        bundle = find(program, &name).await?;
    }
    let missing = || Failure::retryable("the code for the Pod was deleted while it was prepared");
    start_with(&bundle.ok_or_else(missing)?, spec);
    Ok(())
}

fn with_image(platform: &Platform, digest: Sha256) -> Sha256 {
    let image = platform.settings.kubernetes_image.as_deref().unwrap_or_default();
    digest.chain_update(image).chain_update(std::env::consts::ARCH)
}

fn code_entry(platform: &Platform, code: &str) -> String {
    let digest = with_image(platform, SDK_DIGEST.clone().chain_update(code));
    format!("v{LAYOUT_VERSION}-{}", hex::encode(digest.finalize()))
}

/// The object that names the entry with another entry's packages, or is empty. No Pod can write it.
fn pointer(platform: &Platform, entry: &str) -> Path {
    platform.storage.path(FOLDER).join(format!("{entry}.packages"))
}

async fn read_pointer(platform: &Platform, entry: &str) -> object_store::Result<Option<String>> {
    match platform.storage.store().get(&pointer(platform, entry)).await {
        Ok(found) => Ok(Some(String::from_utf8_lossy(&found.bytes().await?).into_owned())),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// What a Pod downloads, if all of it is there.
async fn find(program: &Program<'_>, name: &str) -> Result<Option<Bundle>, Failure> {
    let packages = read_pointer(&program.context.platform, name).await.map_err(unavailable)?;
    let Some(packages) = packages else { return Ok(None) };
    let mut found = None;
    for name in [packages.as_str(), name] {
        if name.is_empty() {
            continue;
        }
        let entry = Entry::new(program, name);
        if !entry.is_complete().await? {
            return Ok(None);
        }
        let bundle = entry.bundle(0, Mode::ReadOnly, DOWNLOAD_TIME_MAX)?;
        found = Some(Bundle { packages: found.map(Box::new), ..bundle });
    }
    Ok(found)
}

/// `owner` is the Pod that waits for it. The installers' Pods are left over whenever that one would be.
async fn build(program: &Program<'_>, name: &str, owner: &Options) -> Result<(), Failure> {
    let platform = &program.context.platform;
    let directory = cache::create(&program.context.runner.cache)?;
    let staging = tempfile::tempdir_in(&directory)?;
    cache::unpack(program, staging.path()).await?;
    let mut installers = dependencies::installers(&staging.path().join(CODE));
    let mut packages = String::new();
    if let Some(manifests) = Manifests::read(&staging.path().join(CODE)) {
        let key = manifests.key(&program.deployed.record.name, with_image(platform, Sha256::new()));
        packages = format!("v{LAYOUT_VERSION}-{key}");
        let entry = Entry::new(program, &packages);
        if !entry.is_complete().await? {
            let without_code = tempfile::tempdir_in(&directory)?;
            manifests.write(&without_code.path().join(CODE))?;
            entry.build(without_code, &installers, owner).await?;
        }
        installers.clear();
    }
    Entry::new(program, name).build(staging, &installers, owner).await?;
    platform
        .storage
        .store()
        .put(&pointer(platform, name), packages.into())
        .await
        .map_err(unavailable)?;
    Ok(())
}

fn start_with(bundle: &Bundle, spec: &mut Spec) {
    spec.environment.insert(Bundle::VARIABLE.into(), json!(bundle).to_string());
    runtimes::set_locale(spec);
}

/// Deletes the entries from before `cutoff` that none of the `kept` archives uses. A run builds what it misses.
pub(crate) async fn remove_unused_bundles(
    platform: &Platform,
    kept: &BTreeSet<String>,
    cutoff: Timestamp,
) -> object_store::Result<()> {
    let (store, folder) = (platform.storage.store(), platform.storage.path(FOLDER));
    let mut old: Vec<ObjectMeta> = store.list(Some(&folder)).try_collect().await?;
    old.retain(|it| it.last_modified.timestamp() < cutoff.as_second());
    for code in kept {
        if old.is_empty() {
            break;
        }
        let name = code_entry(platform, code);
        let packages = read_pointer(platform, &name).await?.filter(|it| !it.is_empty());
        for used in packages.into_iter().chain([name]) {
            old.retain(|it| !it.location.as_ref().contains(&used));
        }
    }
    for object in old {
        store.delete(&object.location).await?;
    }
    Ok(())
}

struct Entry<'a> {
    program: &'a Program<'a>,
    folder: Path,
}

impl<'a> Entry<'a> {
    fn new(program: &'a Program<'a>, name: &str) -> Self {
        Entry { program, folder: program.context.platform.storage.path(FOLDER).join(name) }
    }

    /// A bundle is named by the number of installers that have yet to run on it.
    fn object(&self, installers_left: usize) -> Path {
        self.folder.clone().join(format!("{installers_left}.tar"))
    }

    async fn is_complete(&self) -> Result<bool, Failure> {
        match self.program.context.platform.storage.store().head(&self.object(0)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }

    async fn build(
        &self,
        staging: TempDir,
        installers: &[Installer],
        owner: &Options,
    ) -> Result<(), Failure> {
        let context = self.program.context;
        let packing = tokio::task::spawn_blocking(move || Bundle::pack(staging.path(), Vec::new()));
        let tar = packing.await.map_err(io::Error::from)??;
        let first = self.object(installers.len());
        context.platform.storage.store().put(&first, tar.into()).await.map_err(unavailable)?;
        for (index, installer) in installers.iter().enumerate() {
            self.install(installer, installers.len() - index, owner).await?;
        }
        Ok(())
    }

    async fn install(
        &self,
        installer: &Installer,
        installers_left: usize,
        owner: &Options,
    ) -> Result<(), Failure> {
        let record = &self.program.deployed.record;
        let mut spec = Spec {
            name: format!("install/{}/{}", record.name, uuid::Uuid::new_v4()),
            pod: owner.clone(),
            ..Spec::default()
        };
        spec.pod.role = Role::Install;
        spec.pod.has_public_egress = true;
        // Its limits are high, and it must fit wherever the deployment does.
        spec.pod.requests = Some(Usage { memory_bytes: record.memory_bytes, cpu: record.cpu });
        access::share_certificates(&mut spec);
        start_with(&self.bundle(installers_left, Mode::ReadOnly, DOWNLOAD_TIME_MAX)?, &mut spec);
        let time_max = dependencies::time_max(record);
        let assignment = Assignment {
            program: installer.program.into(),
            directory: [INSIDE, CODE].iter().collect(),
            upload: Some(self.bundle(installers_left - 1, Mode::ReadWrite, time_max)?),
            ..Assignment::default()
        };
        installer.run(self.program, spec, assignment).await
    }

    fn bundle(
        &self,
        installers_left: usize,
        mode: Mode,
        time: Duration,
    ) -> Result<Bundle, Failure> {
        let Program { context, deployed, .. } = self.program;
        let platform = &context.platform;
        let bucket = platform.storage.bucket();
        let grant = PrefixGrant::new(bucket, format!("{}/", self.folder), mode);
        let subject = format!("bundle/{}", deployed.record.name);
        let key = access::issue(context, vec![grant], &subject, START_TIME_MAX + time)?;
        Ok(Bundle {
            endpoint: pods::endpoint(platform, Placement::Kubernetes, &platform.config.query.node),
            bucket: bucket.to_owned(),
            key: self.object(installers_left).to_string(),
            access_key: key.access_key,
            secret_key: key.secret_key,
            session_token: key.session_token.unwrap_or_default(),
            packages: None,
        })
    }
}

fn unavailable(error: object_store::Error) -> Failure {
    Failure::outage(format!("cannot prepare the code for a Pod: {error}"))
}

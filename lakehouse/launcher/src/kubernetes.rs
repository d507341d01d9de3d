//! Runs a command or an image as one Pod. Retries and scaling stay with the caller, so a Pod is never restarted.
//!
//! - A Pod's name derives from [`Spec::name`], and no Pod is deleted by force. The API server frees a name only once
//!   the kubelet has stopped its container, so two instances with one name never run together.
//! - The Pod is created before the Secrets that it owns. It cannot start without them, and they cannot outlive it.
//! - Unlike a sandbox, a Pod outlives a killed process. Its labels let [`Launcher::list`] find it again.

mod api;
mod creation;
mod handle;
mod logs;
mod manifest;
mod parent;
mod pod;
mod secrets;
mod status;

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};

use self::api::{Api, text};
pub(crate) use self::handle::Handle;
use self::manifest::{DEPLOYMENT_LABEL, INSTALLATION_LABEL, PROCESS_LABEL, RUN_LABEL};
pub use self::parent::run_parent;
pub(crate) use self::pod::Pod;
use crate::{Spec, Usage};

/// Where the Nilas image has the program that launches Pods.
pub(crate) const PROGRAM: &str = "/usr/local/bin/nilas-platform";
/// The argument with which that program must call [`run_parent`].
pub const PARENT_COMMAND: &str = "pod";
/// How long a Pod may take to start. It is enough for an autoscaler to add a node.
pub const START_TIME_MAX: Duration = Duration::from_secs(300);

/// What all Pods of a launcher share.
pub struct Settings {
    /// The namespace of all objects.
    pub namespace: String,
    /// Separates the objects of several installations in one namespace. It must be a valid label value.
    pub installation: String,
    /// The Nilas image, for a [`Spec`] without an image.
    pub image: Option<String>,
    /// The Pods' `runtimeClassName`.
    pub runtime_class: Option<String>,
    /// The size of a new claim.
    pub claim_bytes: u64,
}

/// What a Pod is for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// An attempt at a job.
    #[default]
    Run,
    /// The installation of dependencies.
    Install,
    /// An instance of a container.
    Replica,
    /// A Postgres server.
    Database,
}

/// Takes a message for the user.
pub type Notify = Arc<dyn Fn(&str) + Send + Sync>;

/// The part of a [`Spec`] that only Pods have.
#[derive(Clone, Default)]
pub struct Options {
    /// What the Pod is for.
    pub role: Role,
    /// The name of its deployment or database.
    pub deployment: String,
    /// The job and generation for which it runs.
    pub run: Option<(i64, i64)>,
    /// Whether the network policy should let it reach public addresses.
    pub has_public_egress: bool,
    /// What it reserves, if less than its limits.
    pub requests: Option<Usage>,
    /// The kubelet kills it after this time, even if nothing else does.
    pub lifetime: Option<Duration>,
    /// How long it waits for a node, a quota or the API server, if less than [`START_TIME_MAX`].
    pub wait_max: Option<Duration>,
    /// Receives a warning when the start is delayed or a new claim is created.
    pub warn: Option<Notify>,
}

/// A Pod of this installation.
pub struct Listed {
    /// [`Options::run`].
    pub run: Option<(i64, i64)>,
    /// Whether this launcher started it, and so also deletes it.
    pub is_own: bool,
    name: String,
    uid: String,
}

/// Starts Pods in one namespace.
#[derive(Clone)]
pub struct Launcher {
    api: Api,
    settings: Arc<Settings>,
    /// Random, and shared by clones.
    process: Arc<str>,
}

impl Launcher {
    /// Finds the cluster through `KUBECONFIG` or the service account. It sends no request.
    pub fn new(settings: Settings) -> BoxFuture<'static, io::Result<Launcher>> {
        Box::pin(async move {
            let api = Api::new(&settings.namespace).await?;
            Ok(Launcher { api, settings: Arc::new(settings), process: random_id().into() })
        })
    }

    /// Returns once the container has started, or with the cluster's reason why it cannot.
    /// An earlier Pod with the same name is stopped first. It is cancel safe.
    pub fn start(&self, spec: Spec) -> BoxFuture<'_, io::Result<Pod>> {
        Box::pin(Pod::start(self, spec))
    }

    /// The Pods of one deployment, or all.
    pub async fn list(&self, deployment: Option<&str>) -> io::Result<Vec<Listed>> {
        let mut path =
            format!("pods?labelSelector={INSTALLATION_LABEL}%3D{}", self.settings.installation);
        if let Some(deployment) = deployment {
            path += &format!(",{DEPLOYMENT_LABEL}%3D{}", manifest::label_value(deployment));
        }
        let list = self.api.get(&path).await?;
        Ok(api::items(&list["items"]).map(|pod| self.listed(&pod["metadata"])).collect())
    }

    fn listed(&self, metadata: &Value) -> Listed {
        let labels = &metadata["labels"];
        let run = text(&labels[RUN_LABEL]).split_once('.');
        Listed {
            run: run.and_then(|(job, generation)| job.parse().ok().zip(generation.parse().ok())),
            is_own: text(&labels[PROCESS_LABEL]) == &*self.process,
            name: text(&metadata["name"]).to_owned(),
            uid: text(&metadata["uid"]).to_owned(),
        }
    }

    /// Begins to delete a Pod, with its own grace period.
    pub async fn delete(&self, pod: &Listed) -> io::Result<()> {
        Ok(self.api.delete_pod(&pod.name, &pod.uid, None).await?)
    }

    /// Deletes the claim of the instance with this [`Spec::name`], if it has one.
    pub async fn remove_volume(&self, name: &str) -> io::Result<()> {
        let claim = manifest::object_name(&self.settings.installation, name);
        Ok(self.api.delete(&format!("persistentvolumeclaims/{claim}"), &json!({})).await?)
    }
}

/// 16 hexadecimal digits that are unique, but not secret.
fn random_id() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

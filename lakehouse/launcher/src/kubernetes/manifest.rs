//! Turns a [`Spec`] into a Pod that meets the `restricted` Pod Security Standard, with its Secrets and its claim.
//! Every variable is in a Secret, so whoever may only read Pods sees no credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::parent::{INPUT, SCRATCH, WORKDIR};
use super::secrets::Secrets;
use super::{Launcher, PARENT_COMMAND, PROGRAM, Role, Settings};
use crate::images::architecture;
use crate::{Spec, Usage, VOLUME_VARIABLE};

pub(super) const CONTAINER: &str = "main";
pub(super) const INSTALLATION_LABEL: &str = "nilas/installation";
pub(super) const DEPLOYMENT_LABEL: &str = "nilas/deployment";
pub(super) const PROCESS_LABEL: &str = "nilas/process";
pub(super) const RUN_LABEL: &str = "nilas/run";
pub(super) const START_LABEL: &str = "nilas/start";
/// The user of the Nilas image.
const NILAS_USER: u32 = 10001;
/// Replaces root, and users that an image gives only by name.
const NOBODY: u32 = 65534;
/// With the prefix and the hash, a name then fits a host name of 63 characters.
const READABLE_BYTES_MAX: usize = 40;

pub(super) struct Manifests {
    pub pod: Value,
    pub secrets: Vec<Value>,
    /// It has the Pod's name.
    pub claim: Option<Value>,
    /// An empty ConfigMap that stands for the platform as the controller of all its Pods.
    pub controller: Value,
}

impl Manifests {
    pub(super) fn new(launcher: &Launcher, spec: &Spec, start_id: &str) -> io::Result<Manifests> {
        assert!(!spec.name.is_empty(), "Pods without a name would replace each other");
        let settings = &*launcher.settings;
        let name = object_name(&settings.installation, &spec.name);
        let mut labels = json!({
            "app.kubernetes.io/managed-by": "nilas-platform",
            "nilas/role": spec.pod.role.label(),
            INSTALLATION_LABEL: settings.installation,
            DEPLOYMENT_LABEL: label_value(&spec.pod.deployment),
        });
        let claim = spec.volume.is_some().then(|| {
            let resources = json!({"requests": {"storage": settings.claim_bytes.to_string()}});
            json!({
                "metadata": {"name": name, "labels": labels},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": resources},
            })
        });
        labels[PROCESS_LABEL] = json!(*launcher.process);
        labels[START_LABEL] = json!(start_id);
        labels["nilas/egress"] = json!(egress(spec));
        if let Some((job, generation)) = spec.pod.run {
            labels[RUN_LABEL] = json!(format!("{job}.{generation}"));
        }
        let mut secrets = Secrets::new(format!("{name}-{start_id}"));
        let mut container = container(settings, spec, &mut secrets)?;
        let Volumes { volumes, mounts } = Volumes::new(spec, &name, &mut secrets)?;
        container["volumeMounts"] = json!(mounts);
        let controller = json!({"metadata": {
            "name": object_name(&settings.installation, "pods"),
            "labels": {INSTALLATION_LABEL: settings.installation},
        }});
        // Without this, the cluster autoscaler keeps the node of a Pod that has an `emptyDir` or an unknown controller.
        let is_stateless = spec.pod.role == Role::Replica && spec.home.is_none();
        let evictable = json!({"cluster-autoscaler.kubernetes.io/safe-to-evict": "true"});
        let pod = json!({
            "metadata": {"name": name, "labels": labels, "annotations": is_stateless.then_some(evictable)},
            "spec": {
                "containers": [container],
                "volumes": volumes,
                "restartPolicy": "Never",
                "activeDeadlineSeconds": spec.pod.lifetime.map(|it| it.as_secs()),
                "terminationGracePeriodSeconds": spec.pod.role.grace_seconds(),
                "runtimeClassName": settings.runtime_class,
                // Images are pinned, and packages and data directories are made, for one architecture.
                "nodeSelector": {"kubernetes.io/os": "linux", "kubernetes.io/arch": architecture()},
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                // As process 1, a program without a handler would ignore SIGTERM.
                "shareProcessNamespace": spec.image.is_some(),
                "securityContext": security_context(spec),
            },
        });
        Ok(Manifests { pod, secrets: secrets.manifests(&labels), claim, controller })
    }
}

impl Role {
    fn label(self) -> &'static str {
        match self {
            Role::Run => "run",
            Role::Install => "install",
            Role::Replica => "replica",
            Role::Database => "database",
        }
    }

    /// It applies when something else deletes the Pod, such as the drain of its node.
    fn grace_seconds(self) -> u64 {
        match self {
            Role::Run | Role::Install => 1,
            Role::Replica => 30,
            Role::Database => 120,
        }
    }
}

/// The chart's network policies select by this.
fn egress(spec: &Spec) -> &'static str {
    match (spec.has_host_network, spec.pod.has_public_egress) {
        (true, _) => "all",
        (false, true) => "public",
        (false, false) => "nilas",
    }
}

fn security_context(spec: &Spec) -> Value {
    let user = match &spec.image {
        Some(image) => image.user.filter(|user| *user != 0).unwrap_or(NOBODY),
        None => NILAS_USER,
    };
    let low_ports = json!([{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]);
    json!({
        "runAsNonRoot": true,
        "runAsUser": user,
        "runAsGroup": user,
        "fsGroup": user,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
        "sysctls": spec.ports.values().any(|port| *port < 1024).then_some(low_ports),
    })
}

fn container(settings: &Settings, spec: &Spec, secrets: &mut Secrets) -> io::Result<Value> {
    let mut variables = BTreeMap::new();
    let mut command = spec.command.clone();
    let image = match &spec.image {
        Some(image) => image.pinned().ok_or("a Pod needs an image in a registry"),
        None => {
            variables.insert("HOME".to_owned(), "/tmp".to_owned());
            let workdir = spec.workdir.as_deref().unwrap_or(Path::new(WORKDIR)).to_string_lossy();
            command.splice(..0, [PROGRAM, PARENT_COMMAND, &workdir].map(str::to_owned));
            settings.image.clone().ok_or("this Pod needs an image; set platform.kubernetes_image")
        }
    };
    variables.extend(spec.environment.clone());
    variables.extend(spec.ports.iter().map(|(name, port)| (name.clone(), port.to_string())));
    if let Some(volume) = &spec.volume {
        variables.insert(VOLUME_VARIABLE.to_owned(), volume.display().to_string());
    }
    let env: Value = variables.iter().map(|(name, it)| secrets.variable(name, it)).collect();
    // The kubelet would replace `$(NAME)` and `$$`.
    let command: Value = command.iter().map(|word| word.replace('$', "$$")).collect();
    Ok(json!({
        "name": CONTAINER,
        "image": image.map_err(io::Error::other)?,
        "command": command,
        "env": env,
        "resources": Resources::of(spec).manifest(),
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
        },
    }))
}

#[derive(Default)]
struct Volumes {
    volumes: Vec<Value>,
    mounts: Vec<Value>,
}

impl Volumes {
    fn new(spec: &Spec, claim: &str, secrets: &mut Secrets) -> io::Result<Volumes> {
        let mut volumes = Volumes::default();
        // The runtime's own `/dev/shm` has 64 MB, which one parallel query of Postgres can exceed.
        let mut in_memory = BTreeSet::from(["/tmp", "/dev/shm"].map(Path::new));
        in_memory.extend(spec.writable.iter().map(|path| path.as_path()));
        if let Some(path) = &spec.volume {
            in_memory.remove(path.as_path());
            volumes.add(path, json!({"persistentVolumeClaim": {"claimName": claim}}), None);
        }
        for path in in_memory {
            volumes.add(path, json!({"emptyDir": {"medium": "Memory"}}), None);
        }
        if spec.image.is_none() {
            volumes.add(Path::new(SCRATCH), json!({"emptyDir": {}}), None);
        }
        if !spec.input.is_empty() {
            let sources = secrets.parts(&spec.input);
            volumes.add(Path::new(INPUT), json!({"projected": {"sources": sources}}), None);
        }
        // Only text files, such as certificates, can be mounted.
        let files: BTreeMap<_, _> = spec.mounts.iter().map(|it| (&it.target, &it.source)).collect();
        for (target, source) in files {
            let file = secrets.file("file", &String::from_utf8_lossy(&fs::read(source)?));
            volumes.add(target, json!({"projected": {"sources": [file]}}), Some("file"));
        }
        Ok(volumes)
    }

    fn add(&mut self, target: &Path, mut volume: Value, sub_path: Option<&str>) {
        let (name, target) = (format!("volume-{}", self.volumes.len()), target.to_string_lossy());
        self.mounts.push(json!({"name": name, "mountPath": target, "subPath": sub_path}));
        volume["name"] = json!(name);
        self.volumes.push(volume);
    }
}

#[derive(Clone, Copy)]
pub(super) struct Resources {
    pub limits: Usage,
    /// By default, the limits.
    pub requests: Option<Usage>,
}

impl Resources {
    pub(super) fn of(spec: &Spec) -> Resources {
        let limits = Usage { memory_bytes: spec.memory_bytes, cpu: spec.cpu };
        Resources { limits, requests: spec.pod.requests }
    }

    /// A resize may not change a Pod's QoS class. A CPU request just below the limit keeps it `Burstable`.
    pub(super) fn manifest(&self) -> Value {
        let millicores = |usage: Usage| (usage.cpu * 1000.0).round() as u64;
        let requests = self.requests.unwrap_or(self.limits);
        let (memory_max, cpu_max) = (self.limits.memory_bytes, millicores(self.limits).max(2));
        let (memory, cpu) = (requests.memory_bytes, millicores(requests).clamp(1, cpu_max - 1));
        json!({
            "limits": {"memory": memory_max.to_string(), "cpu": format!("{cpu_max}m")},
            "requests": {"memory": memory.min(memory_max).to_string(), "cpu": format!("{cpu}m")},
        })
    }
}

/// The name of a Pod and its claim. Existing claims are found by it, so it must never change.
pub(super) fn object_name(installation: &str, name: &str) -> String {
    let digest = Sha256::digest(format!("{installation}/{name}"));
    let hash: String = digest[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    let valid = |it: char| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' };
    let readable: String = name.chars().map(valid).take(READABLE_BYTES_MAX).collect();
    format!("nilas-{readable}-{hash}")
}

/// Unlike a deployment's name, a label must end with a letter or a digit.
pub(super) fn label_value(deployment: &str) -> &str {
    deployment.trim_matches(['-', '_'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_claims_do_not_change() {
        assert_eq!(object_name("0123", "my_App"), "nilas-my-app-93c99fc5f490411a");
    }
}

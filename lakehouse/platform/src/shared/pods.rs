//! The placement `kubernetes`: its settings, its launcher, and the first process of a Pod in the Nilas image.

mod bundle;
mod installation;
pub(crate) mod leftovers;

use std::io::{self, Write};
use std::net::IpAddr;
use std::process::ExitCode;
use std::sync::Arc;

use axum::BoxError;
use http::Uri;
use nilas_launcher::kubernetes::{self, Launcher, Options, Role, Settings};
use tokio::sync::{Notify, OnceCell};

pub(crate) use self::bundle::Bundle;
use crate::shared::Context;
use crate::shared::platform::Platform;
use crate::shared::record::{Kind, Placement, Record};
use crate::shared::runner::{INSIDE, search_path};

const NO_NAMESPACE: &str =
    "the placement kubernetes needs a cluster; set platform.kubernetes_namespace";

#[derive(Default)]
pub(crate) struct Pods {
    /// Made at its first use, since that needs the bucket.
    launcher: OnceCell<Launcher>,
    /// Notified when a job's lease has expired, which may leave a Pod without an owner.
    pub lease_expired: Notify,
}

pub(crate) async fn launcher(context: &Context) -> Result<&Launcher, String> {
    let settings = &context.platform.settings;
    let create = || async {
        let launcher = Launcher::new(Settings {
            namespace: settings.kubernetes_namespace.clone().ok_or(NO_NAMESPACE)?,
            installation: installation::id(&context.platform).await?,
            image: settings.kubernetes_image.clone(),
            runtime_class: settings.kubernetes_runtime_class.clone(),
            claim_bytes: settings.kubernetes_claim_size,
        });
        launcher.await.map_err(|error| error.to_string())
    };
    Box::pin(context.pods.launcher.get_or_try_init(create)).await
}

/// What the Pods of a record have in common. `warn` writes to its log.
pub(crate) fn options(record: &Record, warn: impl Fn(&str) + Send + Sync + 'static) -> Options {
    let role = match record.kind {
        Kind::Worker => Role::Run,
        Kind::Container => Role::Replica,
        Kind::Database => Role::Database,
    };
    Options {
        role,
        deployment: record.name.clone(),
        has_public_egress: !record.grants.hosts.is_empty(),
        warn: Some(Arc::new(warn)),
        ..Options::default()
    }
}

/// How a program reaches the server that this process reaches at `url`. To a Pod, this machine is `platform.host`.
pub(crate) fn endpoint(platform: &Platform, placement: Placement, url: &str) -> String {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|it| it.is_loopback());
    if placement == Placement::Local || !is_loopback {
        return url.to_owned();
    }
    url.replacen(host, &platform.advertised(platform.settings.listen).0, 1)
}

/// `nilas-platform pod`: unpacks the Pod's code, if it has any, and runs its command.
pub(crate) fn main() -> ExitCode {
    let run = || -> Result<ExitCode, BoxError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut path = None;
        if let Some(bundle) = Bundle::from_variable()? {
            runtime.block_on(bundle.download())?;
            path = std::env::var("PATH").ok().map(|it| search_path(INSIDE.as_ref(), &it));
        }
        Ok(runtime.block_on(kubernetes::run_parent(Bundle::VARIABLE, path))?)
    };
    run().unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "{error}");
        ExitCode::FAILURE
    })
}

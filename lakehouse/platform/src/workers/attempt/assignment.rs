//! Derives from a record the sandbox of one attempt, and the assignment for its harness.

use std::collections::BTreeMap;
use std::time::Duration;

use nilas_launcher::{Spec, kubernetes};
use nilas_service::access::{Mode, bearer_string};
use serde_json::json;

use super::keys::DirectWrites;
use super::{Attempt, outputs};
use crate::shared::harness::{self, Assignment, Failure};
use crate::shared::record::Placement;
use crate::shared::runner::{Access, Code, credentials, file_grants, table_modes};

/// Credentials are issued before the sandbox starts, and the timeout counts from after that.
const START_ALLOWANCE: Duration = Duration::from_secs(5);

/// Completes `spec`, which has the code already.
pub(super) async fn build(
    attempt: &Attempt<'_>,
    code: &Code,
    writes: DirectWrites,
    spec: &mut Spec,
) -> Result<Assignment, Failure> {
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let mut lifetime = record.timeout() + START_ALLOWANCE;
    if record.placement == Placement::Kubernetes {
        lifetime += kubernetes::START_TIME_MAX;
    }
    let files = file_grants(workers, record)?;
    let mut key =
        credentials(workers, table_modes(record), files, attempt.subject, lifetime).await?;
    // The harness keeps the right to commit the outputs.
    let token = bearer_string(&key);
    if matches!(writes, DirectWrites::Refused(_)) {
        let modes = table_modes(record).into_keys().map(|name| (name, Mode::ReadOnly)).collect();
        let files = file_grants(workers, record)?;
        key = credentials(workers, modes, files, attempt.subject, lifetime).await?;
    }
    let mut access = Access::new(workers, record, &key, attempt.proxy).await?;
    access.confine(record, spec);
    access.set_aws_key(&key);
    let outputs: BTreeMap<_, _> =
        record.outputs.iter().map(|(name, it)| (name, &it.table)).collect();
    access.set("NILAS_RUN_ID", attempt.run_id.to_string());
    access.set("NILAS_ATTEMPT", attempt.number.to_string());
    access.set("NILAS_TIMEOUT_MS", record.timeout_ms.to_string());
    access.set("NILAS_OUTPUTS", json!(outputs).to_string());
    let modes: BTreeMap<_, _> = record.outputs.iter().map(|(name, it)| (name, it.mode)).collect();
    access.set("NILAS_OUTPUT_MODES", json!(modes).to_string());
    let outputs = outputs::destinations(attempt)?;
    let reported = outputs.iter().filter(|it| it.1.reports_keys);
    let keys = BTreeMap::from_iter(reported.map(|(name, it)| (name, &it.options.merge_key)));
    access.set("NILAS_OUTPUT_KEYS", json!(keys).to_string());
    access.set("NILAS_KEY_PREFIX", attempt.key_prefix());
    access.set("PYTHONPATH", &code.python_path);
    // With a fixed seed, Python's sets have the same order in each attempt.
    access.variables.entry("PYTHONHASHSEED".to_owned()).or_insert_with(|| "0".to_owned());
    let (program, arguments) = code.worker_command();
    let output_bytes_max = workers.platform.config.query.upload_bytes;
    Ok(Assignment {
        version: harness::VERSION,
        program,
        arguments,
        directory: code.directory(),
        environment: access.variables,
        secrets: access.secrets,
        event: attempt.event.to_owned(),
        outputs,
        transaction_url: format!("{}/v1/transaction", access.sql_url),
        transaction_key: outputs::transaction_key(attempt),
        token,
        output_bytes_max,
        // An output that this limit cuts short is still too large, so it is never committed.
        file_bytes_max: Some(record.memory_bytes.max(output_bytes_max + 1)),
        upload: None,
    })
}

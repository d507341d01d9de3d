//! What `nilas retry` and `nilas cancel` act on: one run, or those of a deployment that match a filter.
//! A deployment's name starts with a letter, so it cannot be taken for a run's number.

use clap::Args;
use nilas_base::counted;
use serde_json::{Value, json};

use super::api::{Api, deployment_path, report};
use crate::exit::{Exit, Failure, Report};

#[derive(Args)]
pub(super) struct Selection {
    /// The run, or the name of a deployment
    id: String,
    /// The state of the deployment's runs [default: failed to retry; waiting or running to cancel]
    #[arg(long, value_parser = ["waiting", "running", "failed", "cancelled"])]
    state: Option<String>,
    /// Only the deployment's runs from this one on
    #[arg(long, value_name = "ID")]
    from: Option<u64>,
    /// Only the deployment's runs that a backfill has queued
    #[arg(long)]
    backfill: bool,
}

impl Selection {
    /// The run, unless a deployment is named.
    pub(super) fn single(&self) -> Result<Option<u64>, Failure> {
        let id = self.id.parse().ok();
        if id.is_some() && (self.state.is_some() || self.from.is_some() || self.backfill) {
            return Err(Exit::InvalidInput.because(
                "--state, --from and --backfill need a deployment's name in place of the run",
            ));
        }
        Ok(id)
    }

    pub(super) async fn retry(
        &self,
        api: &Api,
        force: bool,
        json: bool,
    ) -> Result<Report, Failure> {
        let mut filter = self.filter();
        filter["force"] = force.into();
        let done = api.post(&format!("{}/retry", deployment_path(&self.id)), &filter).await?;
        Ok(report(&done, json, format!("Queued {} again.", runs(&done))))
    }

    pub(super) async fn cancel(&self, api: &Api, json: bool) -> Result<Report, Failure> {
        let done =
            api.post(&format!("{}/cancel", deployment_path(&self.id)), &self.filter()).await?;
        Ok(report(&done, json, format!("Cancelled {}.", runs(&done))))
    }

    fn filter(&self) -> Value {
        json!({"state": self.state, "from": self.from, "backfill": self.backfill})
    }
}

fn runs(response: &Value) -> impl std::fmt::Display {
    counted(response["runs"].as_u64().unwrap_or_default(), "run")
}

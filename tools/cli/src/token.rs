//! `nilas token`: prints a node's generated admin token, for clients such as curl that cannot ask for it themselves.

use clap::Args;
use serde_json::json;

use crate::admin::{AdminPort, default_url};
use crate::exit::{Exit, Failure, Report};
use crate::output::json_text;

#[derive(Args)]
pub(crate) struct GeneratedTokenArguments {
    /// The node's admin port [env: NILAS_ADMIN_ENDPOINT]
    #[arg(long, value_name = "URL", default_value = default_url())]
    admin: String,
}

impl GeneratedTokenArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let port = AdminPort::new(&self.admin, None, None)?;
        let Ok(Some((_, token))) = port.generated_token().await else {
            return Err(Exit::Denied.because(format!(
                "no node at {} gives out a token; if it has server.admin_token, use that. Otherwise \
                 check that it runs, and run this beside it, as its user or as root",
                port.host()
            )));
        };
        let token = token.expose();
        Ok(if json { json_text(&json!({"token": token})) } else { token.to_owned() }.into())
    }
}

//! The read-only key of `nilas connect --read-only`. A lake gets it on first use, and keeps it until it is revoked.

use nilas_config::{ClientCredential, read_credentials_file};
use nilas_service::access::Mode;

use super::acceptance::is_accepted_soon;
use super::{CredentialsFile, NewItem};
use crate::cli::block_on;
use crate::exit::{Exit, Failure};
use crate::output;
use crate::up::probe::Key;
use crate::up::variables::variable;

const ACCESS_KEY: &str = "NILASUPREADONLY";

/// `is_local` says whether the settings are for the lake of `nilas env`.
pub(crate) fn read_only_key(is_local: bool) -> Result<Key, Failure> {
    let Some(path) = variable("NILAS_CREDENTIALS_FILE").filter(|_| is_local) else {
        return Err(Exit::InvalidInput.because(
            "--read-only needs the variables of `nilas env`, and no --endpoint or --platform; for \
             another node, make a key with `nilas credential create --mode read_only`",
        ));
    };
    let file = CredentialsFile::new(path);
    let stored = || {
        let all = read_credentials_file(file.path(), &mut Vec::new()).unwrap_or_default();
        all.into_iter().find(|it| it.access_key == ACCESS_KEY)
    };
    let credential = match stored() {
        Some(credential) if credential.scope.mode == Mode::ReadOnly => credential,
        Some(_) => {
            return Err(Exit::InvalidInput.because(format!(
                "the key {ACCESS_KEY} can write; remove it with `nilas credential revoke {ACCESS_KEY}`"
            )));
        }
        // Another command may have been first.
        None => create(&file).or_else(|failure| stored().ok_or(failure))?,
    };
    let secret_key = credential.secret_key.expose().to_owned();
    Ok(Key { access_key: credential.access_key, secret_key })
}

fn create(file: &CredentialsFile) -> Result<ClientCredential, Failure> {
    let (access_key, mode) = (Some(ACCESS_KEY.to_owned()), Some("read_only".to_owned()));
    let mut created = file.create(&NewItem { access_key, mode, ..NewItem::default() })?;
    let platform = variable("NILAS_PLATFORM_ENDPOINT").unwrap_or_default();
    let s3 = variable("AWS_ENDPOINT_URL").unwrap_or_default();
    if !block_on(async { Ok(is_accepted_soon(&platform, &s3, &created.value).await) })? {
        created.warnings.push("the key works once the lake runs".to_owned());
    }
    created.warnings.iter().for_each(|warning| output::warn(&format!("nilas: {warning}")));
    Ok(created.value)
}

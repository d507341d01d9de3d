//! Reads `cluster.secret_file`: the secret in use on one line, and during a rotation another on a second line.
//! Errors never quote the file.

use nilas_base::Secret;
use nilas_net::tls::SECRET_BYTES_MIN;

use crate::credential::read_file;
use crate::placeholder::is_placeholder;
use crate::table::cluster;
use crate::{ConfigError, Settings, Value};

/// The content of `cluster.secret_file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSecrets {
    /// The secret that this node presents.
    pub in_use: Secret,
    /// A second secret that it accepts from others.
    pub also_accepted: Option<Secret>,
}

/// `None` if no file is configured, or after an error.
pub(crate) fn read(settings: &Settings, errors: &mut Vec<ConfigError>) -> Option<ClusterSecrets> {
    let setting = settings.setting(cluster::secret_file)?;
    let Value::Path(path) = &setting.value else { return None };
    let place = format!("cluster.secret_file ({})", setting.source);
    let error = match read_file(path).map(|text| parse(&text)) {
        Ok(Ok(secrets)) => return Some(secrets),
        Ok(Err(problem)) => ConfigError::Conflict {
            problem: format!("{place} names {}, {problem}", path.display()),
            cure: "write one secret, such as the output of `openssl rand -hex 32`, on one line; \
                   a second line is for another secret during a rotation"
                .to_owned(),
        },
        Err(cause) => ConfigError::Conflict {
            problem: format!("{place} cannot be read: {cause}"),
            cure: "name a text file that the node's user can read and that holds the same secret \
                   on all nodes, such as the output of `openssl rand -hex 32`"
                .to_owned(),
        },
    };
    errors.push(error);
    None
}

/// The error is a relative clause about the file.
fn parse(text: &str) -> Result<ClusterSecrets, String> {
    let lines = text.split(['\n', '\r']).map(str::trim).zip(1..);
    let lines: Vec<(&str, usize)> = lines.filter(|(line, _)| !line.is_empty()).collect();
    if lines.len() > 2 {
        return Err(format!("which has {} lines instead of one or two", lines.len()));
    }
    let mut secrets = lines.into_iter().map(|(line, number)| match problem(line) {
        Some(problem) => Err(format!("whose line {number} {problem}")),
        None => Ok(Secret::new(line)),
    });
    let in_use = secrets.next().ok_or("which is empty")??;
    Ok(ClusterSecrets { in_use, also_accepted: secrets.next().transpose()? })
}

/// A comment or a placeholder would be a secret that anyone can guess.
fn problem(line: &str) -> Option<String> {
    if line.starts_with("# ") {
        Some("is a comment, which this file cannot have".to_owned())
    } else if is_placeholder(line) {
        Some("looks like a variable reference, but Nilas does not expand variables".to_owned())
    } else {
        (line.len() < SECRET_BYTES_MIN).then(|| format!("is shorter than {SECRET_BYTES_MIN} bytes"))
    }
}

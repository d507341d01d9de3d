//! `nilas get`: streams one response to a file or to standard output. A regular file is replaced
//! only once the download is complete.

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use hyper::Method;
use hyper::header::{HeaderValue, RANGE};
use nilas_base::Clock;
use nilas_origin::OriginAnswer;

use super::client::request;
use super::{EndpointArguments, Location, Transfer, header, parse_object};
use crate::exit::{Exit, Failure, Report, interruption};
use crate::output;
use crate::progress::Progress;

#[derive(Args)]
pub(crate) struct GetArguments {
    /// s3://BUCKET/KEY
    #[arg(value_parser = parse_object)]
    object: Location,
    /// A file, a directory, or - [default: standard output]
    destination: Option<PathBuf>,
    /// Only these bytes: FIRST-LAST (inclusive), FIRST-, or -COUNT from the end
    #[arg(long, allow_hyphen_values = true, value_parser = parse_range)]
    range: Option<HeaderValue>,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl GetArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let path = self.path()?;
        if json && path.is_none() {
            return Err(Exit::InvalidInput
                .because("--json needs a destination file; /dev/null discards the data"));
        }
        let (client, clock) = (self.endpoint.client()?, Clock::system());
        let mut request = request(Method::GET, &self.object, &[]);
        request.headers.extend(self.range.clone().map(|range| (RANGE, range)));
        let start = clock.now();
        let response = client.send(request).await?;
        if self.range.is_some() && response.status != 206 && response.length != Some(0) {
            return Err(Exit::Failed.because("the endpoint ignored --range"));
        }
        let Some(path) = path else {
            return self.print(response).await.map(|_| String::new().into());
        };
        let transfer = save(response, &path).await?;
        Ok(transfer.report("downloaded", &self.object, clock.now().since(start), json))
    }

    /// The file to write; `None` for standard output.
    fn path(&self) -> Result<Option<PathBuf>, Failure> {
        // Saving to these would replace the file that standard output appends to.
        let stdout = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].map(Path::new);
        match self.destination.as_deref().filter(|path| !stdout.contains(path)) {
            Some(directory) if directory.is_dir() => {
                match Path::new(&self.object.key).file_name() {
                    Some(name) => Ok(Some(directory.join(name))),
                    None => Err(Exit::InvalidInput
                        .because("the key has no file name; name a destination file")),
                }
            }
            Some(path) if path.to_string_lossy().ends_with('/') => {
                Err(Exit::InvalidInput.because(format!("there is no directory {}", path.display())))
            }
            path => Ok(path.map(Path::to_owned)),
        }
    }

    async fn print(&self, response: OriginAnswer) -> Result<Transfer, Failure> {
        let is_guarded = self.destination.is_none() && io::stdout().is_terminal();
        let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
        // No progress bar: it would mix with the data, or with what the pipe's reader prints.
        copy(response, false, |bytes| match is_guarded && bytes.iter().any(is_binary) {
            true => Err(Exit::InvalidInput
                .because("the object is binary; name a destination file, or - to print it anyway")),
            false => output::write(bytes),
        })
        .await
    }
}

async fn save(response: OriginAnswer, path: &Path) -> Result<Transfer, Failure> {
    let failed =
        |error: io::Error| Failure::from(format!("cannot write {}: {error}", path.display()));
    let existing = fs::metadata(path).ok();
    // A rename would replace a device or a pipe.
    if existing.as_ref().is_some_and(|it| !it.is_file()) {
        let mut file = File::create(path).map_err(failed)?;
        return copy(response, true, |bytes| file.write_all(bytes).map_err(failed)).await;
    }
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let interrupted = interruption();
    let mut file = tempfile::Builder::new()
        .prefix(".nilas-get-")
        .permissions(existing.as_ref().map_or(Permissions::from_mode(0o666), |it| it.permissions()))
        .tempfile_in(target.parent().unwrap_or(Path::new(".")))
        .map_err(|error| failed(error.kind().into()))?;
    if let Some(old) = &existing {
        // Only root can give a file away, and some filesystems have no modes.
        let _ = fchown(file.as_file(), Some(old.uid()), Some(old.gid()));
        let _ = file.as_file().set_permissions(Permissions::from_mode(old.mode() & 0o777));
    }
    let transfer = tokio::select! {
        copied = copy(response, true, |bytes| file.write_all(bytes).map_err(failed)) => copied?,
        failure = interrupted => return Err(failure),
    };
    file.persist(target).map_err(|it| failed(it.error))?;
    Ok(transfer)
}

async fn copy(
    mut response: OriginAnswer,
    shows_progress: bool,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Transfer, Failure> {
    let mut progress = shows_progress.then(|| Progress::on_terminal(response.length.unwrap_or(0)));
    let mut bytes = 0;
    while let Some(chunk) = response.body.next().await.transpose()? {
        write(&chunk)?;
        bytes += chunk.len() as u64;
        if let Some(progress) = &mut progress {
            progress.tell(bytes);
        }
    }
    Ok(Transfer { bytes, etag: header(&response.headers, "etag") })
}

/// Checked here, because S3 answers an invalid range with the whole object.
fn parse_range(text: &str) -> Result<HeaderValue, &'static str> {
    let expected = "expected FIRST-LAST, FIRST- or -COUNT, such as 0-1023";
    let (first, last) = text.trim_start_matches("bytes=").split_once('-').ok_or(expected)?;
    let range = match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => format!("bytes={first}-{last}"),
        (Ok(first), _) if last.is_empty() => format!("bytes={first}-"),
        (_, Ok(count @ 1..)) if first.is_empty() => format!("bytes=-{count}"),
        _ => return Err(expected),
    };
    Ok(range.parse().expect("digits are a valid header value"))
}
